//! One machine: its disk, and the process that runs on it.

/// The three nodes of the cluster, by index.
pub(crate) const NODES: usize = 3;

/// The nodes where they run now, and then the former hosts of the second and the third.
pub(crate) const HOSTS: usize = 5;

pub(crate) type HostId = usize;

/// The node whose data directory `host` has.
pub(crate) fn node(host: HostId) -> usize {
    if is_copy(host) { host - 2 } else { host }
}

pub(crate) fn is_copy(host: HostId) -> bool {
    host >= NODES
}

/// The rule for copies that a process follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Release {
    /// Tells no processes apart, so every report counts.
    V0_8,
    /// Rejects a second process, in memory and without a report.
    V0_9,
    Current,
}

/// A serial number. A later exchange has a higher `time`, and a rollback starts a new `round`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Serial {
    pub(crate) round: u16,
    pub(crate) time: u16,
}

/// A committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) time: u16,
    /// One bit for each host that has acknowledged it.
    pub(crate) quorum: u8,
    /// Otherwise it is the empty entry of a new leader.
    pub(crate) is_payment: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    pub(crate) issued: [Serial; NODES],
    pub(crate) witnessed: [Serial; NODES],
    /// The round that the last rollback has started.
    pub(crate) floor: u16,
    pub(crate) is_fenced: bool,
    pub(crate) diverged_from: Option<usize>,
    pub(crate) log: Vec<Entry>,
    /// The nodes that have not verified this directory since it started without the payment.
    pub(crate) unverified_by: [bool; NODES],
}

/// The process that a node has accepted for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Seat {
    pub(crate) host: HostId,
    /// Whether its numbers count.
    pub(crate) is_witnessed: bool,
    pub(crate) on_probation_since: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Process {
    pub(crate) started: u16,
    pub(crate) seats: [Option<Seat>; NODES],
    pub(crate) rejected_by: [bool; HOSTS],
    /// Whether it is older than the first peer that rejected it. Only 0.9.0 reads this.
    pub(crate) was_senior: bool,
    /// The processes that it has examined.
    pub(crate) examined: [bool; HOSTS],
    /// Whether it has found a second cluster, and so stops all of its peers.
    pub(crate) has_found_fork: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    pub(crate) release: Release,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
}

impl Disk {
    pub(crate) fn has_payment(&self) -> bool {
        self.log.iter().any(|entry| entry.is_payment)
    }

    /// Whether another node than `own` has yet to verify this directory.
    pub(crate) fn is_unverified(&self, own: usize) -> bool {
        (0..NODES).any(|peer| peer != own && self.unverified_by[peer])
    }

    pub(crate) fn has_forked_from(&self, other: &Self) -> bool {
        self.log.iter().zip(&other.log).any(|(own, theirs)| own != theirs)
    }

    /// Fences the directory if `peer` has `witnessed` a number that it has not issued.
    pub(crate) fn check(&mut self, peer: usize, witnessed: Serial) {
        if witnessed > self.issued[peer].max(Serial { round: self.floor, time: 0 }) {
            self.fence(witnessed.round);
        }
    }

    pub(crate) fn fence(&mut self, round: u16) {
        self.floor = self.floor.max(round) + 1;
        self.is_fenced = true;
    }

    pub(crate) fn issue(&mut self, peer: usize, time: u16) {
        self.issued[peer] = Serial { round: self.issued[peer].round.max(self.floor), time };
    }
}

impl Process {
    pub(crate) fn is_rejected(&self) -> bool {
        self.rejected_by.contains(&true)
    }
}
