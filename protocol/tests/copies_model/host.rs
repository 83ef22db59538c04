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
    /// Sidelines a second process, and stops the cluster on that one's account of its own grants.
    V0_10,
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
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The empty entry of a new leader.
    Election,
    /// The grant of the key that the client retries.
    Payment,
    /// The grant of any other key.
    Traffic,
}

/// A start that some nodes have not verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct UnverifiedStart {
    pub(crate) absent: [bool; NODES],
    /// The applied grants at the earliest such start.
    pub(crate) grants: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    pub(crate) issued: [Serial; NODES],
    pub(crate) witnessed: [Serial; NODES],
    /// The round that the last rollback has started.
    pub(crate) floor: u16,
    pub(crate) is_sidelined: bool,
    pub(crate) diverged_from: Option<usize>,
    pub(crate) log: Vec<Entry>,
    /// How many entries of the log are applied.
    pub(crate) applied: usize,
    /// The hosts with which it has last formed a quorum.
    pub(crate) quorum: u8,
    pub(crate) unverified: Option<UnverifiedStart>,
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
    /// Whether it has stopped waiting for its witnesses.
    pub(crate) is_open: bool,
    /// The nodes that have stored one of its numbers.
    pub(crate) verified_by: [bool; NODES],
    /// It has the checksums from this index up to the applied one.
    pub(crate) oldest_checksum: usize,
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
        self.log.iter().any(|entry| entry.kind == Kind::Payment)
    }

    pub(crate) fn grants(&self) -> usize {
        self.log[..self.applied].iter().filter(|entry| entry.kind != Kind::Election).count()
    }

    /// Takes over a leader's log, and applies it.
    pub(crate) fn follow(&mut self, log: &[Entry]) {
        log.clone_into(&mut self.log);
        self.applied = log.len();
    }

    pub(crate) fn has_forked_from(&self, other: &Self) -> bool {
        self.log.iter().zip(&other.log).any(|(own, theirs)| own != theirs)
    }

    /// Sidelines the directory if `peer` has `witnessed` a number that it has not issued.
    pub(crate) fn check(&mut self, peer: usize, witnessed: Serial) {
        if witnessed > self.issued[peer].max(Serial { round: self.floor, time: 0 }) {
            self.sideline(witnessed.round);
        }
    }

    pub(crate) fn sideline(&mut self, round: u16) {
        self.floor = self.floor.max(round) + 1;
        self.is_sidelined = true;
    }

    pub(crate) fn issue(&mut self, peer: usize, time: u16) {
        self.issued[peer] = Serial { round: self.issued[peer].round.max(self.floor), time };
    }
}

impl Host {
    /// Ends the wait for witnesses, and keeps the account of those that are absent.
    pub(crate) fn open(&mut self, own: usize) {
        let Some(process) = &mut self.process else { return };
        let is_starting = !std::mem::replace(&mut process.is_open, true);
        let disk = &mut self.disk;
        if is_starting && !disk.is_sidelined && self.release >= Release::V0_10 {
            let none = UnverifiedStart { absent: [false; NODES], grants: disk.grants() };
            disk.unverified.get_or_insert(none).absent = std::array::from_fn(|peer| peer != own);
        }

        let Some(start) = &mut disk.unverified else { return };
        for (is_absent, has_verified) in start.absent.iter_mut().zip(process.verified_by) {
            *is_absent &= !has_verified;
        }
        disk.unverified.take_if(|start| !start.absent.contains(&true));
    }
}

impl Process {
    pub(crate) fn is_rejected(&self) -> bool {
        self.rejected_by.contains(&true)
    }
}
