//! All that one process learns about the log of another, and what it can conclude from that.

use super::host::{Disk, Entry, Host, Kind, Release};

/// How many elections an idle second cluster is assumed to have at most.
const EMPTY_ENTRIES_MAX: usize = 2;

/// Stands for the hashes of a state. Its entries can only be compared for equality.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checksum {
    index: usize,
    last: Option<Entry>,
    /// Stands for the shard time, which an election does not change.
    last_write: Option<Entry>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    /// Of the last applied entry.
    pub(crate) checksum: Checksum,
    /// Whether the sender has stopped because of the receiver.
    pub(crate) has_diverged: bool,
    /// Whether it is sidelined, and has applied a grant since a start that a peer has not verified.
    /// Releases before 0.10.0 keep no account.
    pub(crate) account: Option<bool>,
}

/// The same cases as in `cluster/src/raft/integrity/divergence.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogRelation {
    Shared,
    ForkedWithoutWrites,
    ForkedWithWrites,
    Ahead(usize),
    Forgotten,
}

impl Disk {
    fn checksum_at(&self, index: usize) -> Checksum {
        let entries = &self.log[..index];
        let last_write = entries.iter().rfind(|entry| entry.kind != Kind::Election).copied();
        Checksum { index, last: entries.last().copied(), last_write }
    }
}

impl Host {
    /// The report of this running host for the node `to`.
    pub(crate) fn report(&self, to: usize) -> Report {
        let disk = &self.disk;
        let has_granted = disk.unverified.is_some_and(|start| start.grants != disk.grants());
        let has_found_fork = self.process.as_ref().unwrap().has_found_fork;
        Report {
            checksum: disk.checksum_at(disk.applied),
            has_diverged: disk.diverged_from == Some(to) || has_found_fork,
            account: (self.release >= Release::V0_10).then_some(disk.is_sidelined && has_granted),
        }
    }

    fn oldest_checksum(&self) -> usize {
        self.process.as_ref().unwrap().oldest_checksum
    }

    fn known_checksum(&self, index: usize) -> Option<Checksum> {
        let is_known = (self.oldest_checksum()..=self.disk.applied).contains(&index);
        is_known.then(|| self.disk.checksum_at(index))
    }

    /// Whether `report` says or shows that the two logs differ.
    pub(crate) fn sees_other_log(&self, report: Report) -> bool {
        let own = self.known_checksum(report.checksum.index);
        report.has_diverged || own.is_some_and(|own| own != report.checksum)
    }

    pub(crate) fn relation(&self, report: Report) -> LogRelation {
        let theirs = report.checksum;
        if self.known_checksum(theirs.index) == Some(theirs) {
            return LogRelation::Shared;
        }

        let earliest_origin = theirs.index.saturating_sub(EMPTY_ENTRIES_MAX);
        let needed = if report.account.is_some() { earliest_origin } else { theirs.index };
        let is_ahead = self.disk.applied < theirs.index;
        let is_idle = (earliest_origin..=theirs.index)
            .filter_map(|index| self.known_checksum(index))
            .any(|own| own.last_write == theirs.last_write);

        match (is_idle, is_ahead) {
            (true, true) => LogRelation::Shared,
            (true, false) => LogRelation::ForkedWithoutWrites,
            _ if self.oldest_checksum() > needed => LogRelation::Forgotten,
            (false, true) => LogRelation::Ahead(theirs.index),
            (false, false) => LogRelation::ForkedWithWrites,
        }
    }
}
