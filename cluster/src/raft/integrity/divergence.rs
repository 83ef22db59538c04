//! Finds replicas that disagree on committed state, without reading any record.
//!
//! Suppose that nodes 2 and 3 are both restored from snapshots while node 1, which has the newer
//! state, is down. They elect a leader and commit new entries. When node 1 returns, its entry 90
//! and their entry 90 hold different claims. Raft assumes that this cannot happen.
//!
//! Records are determined by the log, so two checks on a replica's history are enough:
//!
//! - A follower checks whether the entries that a leader sends [contradict](contradicts) the
//!   entries that it has applied.
//! - Peers compare [`Checksums`] of their state machines' counters, such as the number of grants,
//!   at the same log index. This also finds equal entries that had different results, for example
//!   because one replica had lost a record.
//!
//! If the logs differ, both replicas stop, because each may hold keys that the other lacks. If the
//! same log had different results, the replicas are in a [dispute](super::dispute).

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::dispute::Verdict;
use crate::raft::types::LogId;
use crate::types::NodeId;

/// How many checksums a replica keeps, and so how many entries apart two replicas can be and still
/// be compared.
const HISTORY: usize = 2048;

/// The most *empty* entries, which hold no command, that an idle cluster of clones is assumed to
/// have added to its log. Each of its elections adds one.
const EMPTY_ENTRIES_MAX: u64 = 16;
/// The most terms by which the elections of an idle cluster of clones are assumed to have advanced.
const TERMS_MAX: u64 = 64;

/// A checksum of a state machine after the entry at `index`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Checksum {
    index: u64,
    value: u64,
}

/// A checksum that identifies the log at the index of a [`Checksum`]. It covers the entry's leader
/// and the shard time, and depends on no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogChecksum(u64);

/// How a peer's state relates to this replica's at the same index.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The logs are the same. The verdict says whether the states are too.
    SameLog(Verdict),
    /// The states differ, and either the logs differ too or the peer's release sends no checksum of
    /// its log.
    Forked,
}

/// How the log of a clone relates to this replica's log. See [`forks`](super::forks).
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogRelation {
    /// This replica has all of the clone's entries, or lacks only empty entries beyond its own end.
    Shared,
    /// The clone has entries that differ from this replica's, but all of them are empty.
    ForkedWithoutWrites,
    /// The clone has entries that differ from this replica's, and they cannot be explained by
    /// elections alone.
    ForkedWithWrites,
    /// The clone's log ends at this index, which this replica has not reached.
    Ahead(u64),
    /// The logs cannot be compared. This replica's checksums do not reach back far enough, or the
    /// clone has sent no checksum of its log.
    Forgotten,
}

/// The state after one entry.
#[derive(Clone, Copy, Debug)]
struct Applied {
    checksum: Checksum,
    /// The term and the node ID of the leader that proposed the entry.
    leader: [u64; 2],
    /// The shard time after the entry.
    time_ms: u64,
}

/// A replica's most recent checksums, in index order. They are kept only in memory.
#[derive(Debug, Default)]
pub(in crate::raft) struct Checksums(Mutex<VecDeque<Applied>>);

fn mix(seed: u64, word: &u64) -> u64 {
    xxh3_64_with_seed(&word.to_le_bytes(), seed)
}

impl LogChecksum {
    /// `leader` is a term and a node ID, and `time_ms` is the shard time.
    fn of(leader: [u64; 2], time_ms: u64) -> Self {
        Self(leader.iter().chain([&time_ms]).fold(0, mix))
    }
}

impl Applied {
    fn log(&self) -> LogChecksum {
        LogChecksum::of(self.leader, self.time_ms)
    }

    /// Whether appending only empty entries after this entry can result in the checksum `log`.
    ///
    /// An empty entry changes the leader, but not the shard time. So this tries each of the
    /// `voters` as the leader, in this term and in each of the next [`TERMS_MAX`] terms.
    fn leads_to(&self, log: LogChecksum, voters: &[NodeId]) -> bool {
        let [term, _] = self.leader;
        (term..=term.saturating_add(TERMS_MAX)).any(|term| {
            voters.iter().any(|voter| LogChecksum::of([term, voter.0], self.time_ms) == log)
        })
    }
}

impl Checksums {
    /// Records the state after the entry `applied`.
    ///
    /// The `counters` are part of the wire format: every release must pass the same counters in the
    /// same order. `time_ms` is the shard time, which tells two logs apart even if their entries
    /// have the same IDs.
    pub(in crate::raft) fn record(&self, applied: LogId, time_ms: u64, counters: &[u64]) {
        let leader = [applied.leader_id.term, applied.leader_id.node_id];
        let value = leader.iter().chain(counters).fold(0, mix);
        let mut history = self.lock();
        if history.len() == HISTORY {
            history.pop_front();
        }
        let checksum = Checksum { index: applied.index, value };
        history.push_back(Applied { checksum, leader, time_ms });
    }

    pub(super) fn latest(&self) -> Option<(Checksum, LogChecksum)> {
        self.lock().back().map(|applied| (applied.checksum, applied.log()))
    }

    /// Compares a peer's checksums with this replica's. `None` if this replica has no checksum at
    /// the peer's index.
    pub(super) fn compare(&self, theirs: Checksum, log: Option<LogChecksum>) -> Option<Comparison> {
        let history = self.lock();
        let at = history.binary_search_by_key(&theirs.index, |own| own.checksum.index).ok()?;
        let own = history[at];
        let verdict = Verdict { index: theirs.index, agrees: own.checksum.value == theirs.value };
        let same_log = verdict.agrees || log == Some(own.log());
        Some(if same_log { Comparison::SameLog(verdict) } else { Comparison::Forked })
    }

    /// Classifies the log of a clone by its latest checksums, `theirs` and `log`. The clone's
    /// leaders were among `voters`.
    ///
    /// Suppose that this replica's checksums begin at index 100, and the clone's entry 101 differs
    /// from the one here. The clone may have served requests. It may also have only held elections
    /// since entry 99, which this replica can no longer check. If the clone `has_self_report`, its
    /// report can raise the alert, so the result is [`LogRelation::Forgotten`]. Otherwise the doubt
    /// counts against the clone, and the result is [`LogRelation::ForkedWithWrites`].
    pub(super) fn relation(
        &self,
        theirs: Checksum,
        log: Option<LogChecksum>,
        voters: &[NodeId],
        has_self_report: bool,
    ) -> LogRelation {
        let comparison = self.compare(theirs, log);
        if matches!(comparison, Some(Comparison::SameLog(_))) {
            return LogRelation::Shared;
        }

        // The indexes at which the clone's last write can be, if only empty entries followed it.
        let origins = theirs.index.saturating_sub(EMPTY_ENTRIES_MAX)..=theirs.index;
        let needed = if has_self_report { *origins.start() } else { theirs.index };
        let history = self.lock();
        let is_ahead = history.back().is_none_or(|last| last.checksum.index < theirs.index);
        let reaches_back = history.front().is_some_and(|first| first.checksum.index <= needed);
        let known = history.iter().filter(|own| origins.contains(&own.checksum.index));
        let known = Vec::from_iter(known.copied());
        drop(history);

        let is_idle = log.is_some_and(|log| known.iter().any(|own| own.leads_to(log, voters)));
        match (is_idle, is_ahead) {
            (true, true) => LogRelation::Shared,
            (true, false) => LogRelation::ForkedWithoutWrites,
            // The oldest format of a report has no checksum of the log.
            _ if !reaches_back || log.is_none() => LogRelation::Forgotten,
            (false, true) => LogRelation::Ahead(theirs.index),
            (false, false) if comparison.is_some() => LogRelation::ForkedWithWrites,
            (false, false) => LogRelation::Forgotten,
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Applied>> {
        self.0.lock().expect("no holder panics")
    }
}

/// Whether no single log can hold both entries. Within a log, the leader ID never decreases as the
/// index grows. For example, term 3 at index 4 contradicts term 2 at index 5.
pub(in crate::raft) fn contradicts(a: LogId, b: LogId) -> bool {
    (a.index <= b.index && a.leader_id > b.leader_id)
        || (b.index <= a.index && b.leader_id > a.leader_id)
}
