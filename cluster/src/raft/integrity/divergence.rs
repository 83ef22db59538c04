//! Finds replicas that disagree on committed state, without reading any record.
//!
//! Records are a function of the log, so two checks on the history cover them: a follower compares
//! what a leader sends with what it has applied, and peers compare checksums of the state machine's
//! counters at the same log index. The second also finds equal entries that were decided
//! differently, for example because a record was missing.
//!
//! Different logs stop both replicas, because each may hold keys that the other lacks. Different
//! results of the same log are a [dispute](super::dispute).

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::dispute::Verdict;
use crate::raft::types::LogId;
use crate::types::NodeId;

/// How many entries apart two replicas can be and still be compared.
const HISTORY: usize = 2048;

/// How many entries without a command, and how many terms, an idle second cluster is assumed to
/// have at most. Each of its elections adds one of both.
const EMPTY_ENTRIES_MAX: u64 = 16;
const TERMS_MAX: u64 = 64;

/// A checksum of a state machine after the entry at `index`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Checksum {
    index: u64,
    value: u64,
}

/// A checksum of the log at the same index. It does not depend on any record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogChecksum(u64);

/// How a peer's state relates to this replica's at the same index.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    SameLog(Verdict),
    /// The states differ, and so do the logs or the peer's release does not say.
    Forked,
}

/// How the log of a copy relates to this replica's.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogRelation {
    /// This replica has all of its entries, or lacks only empty ones at the end.
    Shared,
    /// It has entries of its own, but all are empty.
    ForkedWithoutWrites,
    ForkedWithWrites,
    /// It ends at this index, which this replica has not reached.
    Ahead(u64),
    /// It ends before the checksums that this replica has kept.
    Forgotten,
}

/// The state after one entry.
#[derive(Clone, Copy, Debug)]
struct Applied {
    checksum: Checksum,
    leader: [u64; 2],
    time_ms: u64,
}

/// A replica's most recent checksums, in index order.
#[derive(Debug, Default)]
pub(in crate::raft) struct Checksums(Mutex<VecDeque<Applied>>);

fn mix(seed: u64, word: &u64) -> u64 {
    xxh3_64_with_seed(&word.to_le_bytes(), seed)
}

impl LogChecksum {
    /// `leader` is a term and a node.
    fn of(leader: [u64; 2], time_ms: u64) -> Self {
        Self(leader.iter().chain([&time_ms]).fold(0, mix))
    }
}

impl Applied {
    fn log(&self) -> LogChecksum {
        LogChecksum::of(self.leader, self.time_ms)
    }

    /// Whether `log` can result from empty entries after this one. Those change only the leader.
    fn leads_to(&self, log: LogChecksum, voters: &[NodeId]) -> bool {
        let [term, _] = self.leader;
        (term..=term.saturating_add(TERMS_MAX)).any(|term| {
            voters.iter().any(|voter| LogChecksum::of([term, voter.0], self.time_ms) == log)
        })
    }
}

impl Checksums {
    /// Records the state after `applied`. The `counters` are part of the wire format: every release
    /// must pass the same ones in the same order. `time_ms` is the shard time, which tells apart
    /// logs whose entries have the same IDs.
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

    /// Compares a peer's checksums; `None` if this replica has none at their index.
    pub(super) fn compare(&self, theirs: Checksum, log: Option<LogChecksum>) -> Option<Comparison> {
        let history = self.lock();
        let at = history.binary_search_by_key(&theirs.index, |own| own.checksum.index).ok()?;
        let own = history[at];
        let verdict = Verdict { index: theirs.index, agrees: own.checksum.value == theirs.value };
        let same_log = verdict.agrees || log == Some(own.log());
        Some(if same_log { Comparison::SameLog(verdict) } else { Comparison::Forked })
    }

    /// Classifies the log of a copy, whose leaders were among `voters`.
    ///
    /// Near the oldest checksum, a copy's last write may be an earlier entry of this log. That
    /// doubt counts against the copy, unless it `has_self_report` of its own to raise the alert.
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

        // The entries after which the copy may have added only empty ones.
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
            // Releases before 0.3.0 send no checksum of the log.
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

/// Whether no log can hold both entries. Within a log, leaders never decrease as the index grows.
pub(in crate::raft) fn contradicts(a: LogId, b: LogId) -> bool {
    (a.index <= b.index && a.leader_id > b.leader_id)
        || (b.index <= a.index && b.leader_id > a.leader_id)
}
