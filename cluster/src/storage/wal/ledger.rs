//! Tracks each shard's on-disk state and which segments hold live entries.
//!
//! The writer and recovery both apply every change in log order, so they derive the same state.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use thiserror::Error;

use super::change::Change;
use crate::types::ShardId;

/// The state on disk, without the entries themselves.
#[derive(Default)]
pub(super) struct Ledger {
    shards: BTreeMap<ShardId, Written>,
    /// Oldest first; the last one is being written.
    segments: VecDeque<SegmentUsage>,
}

/// The on-disk state of one shard.
#[derive(Default)]
pub(super) struct Written {
    /// Indexes of the entries.
    pub(super) entries: Range<u64>,
    /// The caller's metadata for the last purged entry; `None` if the log was never purged.
    pub(super) purged: Option<Vec<u8>>,
    pub(super) vote: Option<Vec<u8>>,
    pub(super) committed: Option<Vec<u8>>,
}

struct SegmentUsage {
    sequence: u64,
    /// Per shard, a range that covers its entries in this segment. Some may have been rewritten to
    /// a later segment.
    spans: BTreeMap<ShardId, Range<u64>>,
}

/// A change is inconsistent with earlier ones, so part of the WAL is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("shard {shard}: {what}")]
pub(super) struct SequenceError {
    shard: ShardId,
    what: &'static str,
}

impl Ledger {
    /// Starts a new active segment.
    pub(super) fn begin(&mut self, sequence: u64) {
        self.segments.push_back(SegmentUsage { sequence, spans: BTreeMap::new() });
    }

    /// The number of retained segments, including the active one.
    pub(super) fn held(&self) -> usize {
        self.segments.len()
    }

    /// The sequence of the oldest retained segment.
    pub(super) fn oldest(&self) -> u64 {
        self.segments.front().map_or(0, |held| held.sequence)
    }

    /// The shards that have state.
    pub(super) fn shards(&self) -> impl Iterator<Item = (ShardId, &Written)> {
        self.shards.iter().map(|(shard, written)| (*shard, written))
    }

    /// Records a change written to the active segment.
    pub(super) fn note(
        &mut self,
        shard: ShardId,
        change: &Change<'_>,
    ) -> Result<(), SequenceError> {
        let disorder = |what| SequenceError { shard, what };
        if let Change::Range { start, end } = *change {
            return self.note_range(shard, start..end).map_err(disorder);
        }
        if let Change::End = change {
            return Ok(());
        }
        let written = self.shards.entry(shard).or_default();
        match *change {
            Change::Entry { index, .. } => {
                written.append(index).map_err(disorder)?;
                self.place(shard, index);
            }
            Change::Moved { index, .. } => {
                if !written.entries.contains(&index) {
                    return Err(disorder("rewritten entry is outside the log's index range"));
                }
                let first = written.entries.start;
                self.displace(shard, index, first);
                self.place(shard, index);
            }
            Change::Truncate { end } => {
                written.truncate(end).map_err(disorder)?;
                self.cut(shard, end);
            }
            Change::Purge { upto, mark } => written.purge(upto, mark).map_err(disorder)?,
            Change::Forget => {
                let vote = written.vote.take();
                *written = Written { vote, ..Written::default() };
                self.cut(shard, 0);
            }
            Change::Vote(vote) => replace(&mut written.vote, vote),
            Change::Committed(committed) => replace(&mut written.committed, committed),
            Change::Range { .. } | Change::End => unreachable!("handled above"),
        }
        Ok(())
    }

    /// Appends the frames that start a new segment. They repeat each shard's state, so that older
    /// segments are needed only for their entries.
    pub(super) fn push_state(&self, out: &mut Vec<u8>) {
        for (&shard, written) in &self.shards {
            let Range { start, end } = written.entries;
            Change::Range { start, end }.push(out, shard);
            if let Some(mark) = &written.purged {
                let upto = start.checked_sub(1).expect("a purged entry precedes the first one");
                Change::Purge { upto, mark }.push(out, shard);
            }
            if let Some(vote) = &written.vote {
                Change::Vote(vote).push(out, shard);
            }
            if let Some(committed) = &written.committed {
                Change::Committed(committed).push(out, shard);
            }
        }
    }

    /// Releases the oldest segment if it is inactive and has no live entries. Returns its sequence.
    pub(super) fn release(&mut self) -> Option<u64> {
        let (oldest, newer) = (self.segments.front()?, self.segments.len() - 1);
        if newer == 0 || self.live_in(oldest).next().is_some() {
            return None;
        }
        self.segments.pop_front().map(|held| held.sequence)
    }

    /// Ranges that cover the live entries of the oldest segment.
    pub(super) fn pinning(&self) -> impl Iterator<Item = (ShardId, Range<u64>)> {
        self.segments.front().into_iter().flat_map(|oldest| self.live_in(oldest))
    }

    fn live_in<'a>(
        &'a self,
        held: &'a SegmentUsage,
    ) -> impl Iterator<Item = (ShardId, Range<u64>)> + use<'a> {
        held.spans.iter().filter_map(|(shard, span)| {
            let entries = &self.shards.get(shard)?.entries;
            let live = span.start.max(entries.start)..span.end.min(entries.end);
            (!live.is_empty()).then_some((*shard, live))
        })
    }

    /// Checks the range at the start of a segment against the preceding segments. The oldest
    /// segment's range is accepted as is.
    fn note_range(&mut self, shard: ShardId, entries: Range<u64>) -> Result<(), &'static str> {
        if entries.start > entries.end {
            return Err("segment declares an inverted index range");
        }
        match self.shards.get(&shard) {
            Some(written) if written.entries == entries => Ok(()),
            None if self.segments.len() == 1 => {
                self.shards.insert(shard, Written { entries, ..Written::default() });
                Ok(())
            }
            _ => Err("segment's index range does not match the previous segment"),
        }
    }

    /// Records that the entry's latest copy is in the active segment.
    fn place(&mut self, shard: ShardId, index: u64) {
        let held = self.segments.back_mut().expect("a segment is begun before it is written");
        let span = held.spans.entry(shard).or_insert(index..index + 1);
        *span = span.start.min(index)..span.end.max(index + 1);
    }

    /// Removes a rewritten entry from each older span in which it is the first live entry.
    fn displace(&mut self, shard: ShardId, index: u64, first: u64) {
        let older = self.segments.len().saturating_sub(1);
        for held in self.segments.iter_mut().take(older) {
            if let Some(span) = held.spans.get_mut(&shard)
                && span.contains(&index)
                && index == span.start.max(first)
            {
                span.start = index + 1;
            }
        }
    }

    /// Removes truncated entries from all spans, so that reusing their indexes pins no old segment.
    fn cut(&mut self, shard: ShardId, end: u64) {
        for held in &mut self.segments {
            if let Some(span) = held.spans.get_mut(&shard) {
                span.end = span.end.min(end);
                if span.is_empty() {
                    held.spans.remove(&shard);
                }
            }
        }
    }
}

impl Written {
    fn append(&mut self, index: u64) -> Result<(), &'static str> {
        if self.entries.is_empty() && self.purged.is_none() {
            self.entries = index..index;
        }
        if index != self.entries.end || index == u64::MAX {
            return Err("entry index is not consecutive");
        }
        self.entries.end += 1;
        Ok(())
    }

    fn truncate(&mut self, end: u64) -> Result<(), &'static str> {
        if end < self.entries.start || end > self.entries.end {
            return Err("truncation is outside the log's index range");
        }
        self.entries.end = end;
        Ok(())
    }

    fn purge(&mut self, upto: u64, mark: &[u8]) -> Result<(), &'static str> {
        match upto.checked_add(1) {
            Some(start) if start >= self.entries.start => {
                self.entries = start..self.entries.end.max(start);
                replace(&mut self.purged, mark);
                Ok(())
            }
            _ => Err("purge index precedes the start of the log"),
        }
    }
}

/// Overwrites `kept`, reusing its allocation: commit positions change with every group.
fn replace(kept: &mut Option<Vec<u8>>, bytes: &[u8]) {
    let kept = kept.get_or_insert_default();
    kept.clear();
    kept.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests;
