//! The bounded queue between the threads that log and the one that writes.

use std::collections::VecDeque;

/// Lines are joined up to this size, within which a write to a shared pipe stays in one piece.
const BATCH_BYTES: usize = 4096;

/// Decides which lines are dropped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Access,
    Event,
    /// An admin's action, or an outcome that the audit log could not store.
    Audit,
    /// What the command itself prints when it starts or fails. No request can cause such a line.
    Command,
}

impl Rank {
    /// The backlog at which lines are dropped. Each rank has space that no lower one can take.
    fn backlog_max(self) -> usize {
        match self {
            Self::Access => 4 << 20,
            Self::Event => 6 << 20,
            Self::Audit => 16 << 20,
            Self::Command => usize::MAX,
        }
    }
}

/// Lines in the order in which they were logged.
#[derive(Default)]
pub(super) struct Queue {
    lines: VecDeque<(Rank, String)>,
    bytes: usize,
}

impl Queue {
    /// Adds a line, and returns whether there was space for it.
    pub(super) fn push(&mut self, rank: Rank, line: String) -> bool {
        let has_space = self.bytes < rank.backlog_max();
        if has_space {
            self.bytes += line.len();
            self.lines.push_back((rank, line));
        }
        has_space
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Takes the lines for one write.
    pub(super) fn take_batch(&mut self) -> String {
        let mut batch = String::new();
        while let Some((_, line)) = self.lines.front()
            && (batch.is_empty() || batch.len() + line.len() <= BATCH_BYTES)
        {
            batch.push_str(line);
            self.lines.pop_front();
        }
        self.bytes -= batch.len();
        batch
    }

    /// Drops the oldest access lines, and then events, until at most `bytes_max` are left. Returns
    /// how many it has dropped.
    pub(super) fn shorten(&mut self, bytes_max: usize) -> usize {
        let before = self.lines.len();
        for dispensable in [Rank::Access, Rank::Event] {
            self.lines.retain(|(rank, line)| {
                let is_dropped = *rank == dispensable && self.bytes > bytes_max;
                if is_dropped {
                    self.bytes -= line.len();
                }
                !is_dropped
            });
        }
        before - self.lines.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_leaves_space_for_higher_ranks() {
        let mut queue = Queue::default();
        let accepted = [Rank::Access, Rank::Event, Rank::Audit]
            .map(|rank| (0..20).filter(|_| queue.push(rank, "x".repeat(1 << 20))).count());
        assert_eq!(accepted, [4, 2, 10]);
        assert!(queue.push(Rank::Command, "fatal".to_owned()));
    }

    #[test]
    fn shortening_keeps_the_latest_events_and_every_higher_rank_in_order() {
        let mut queue = Queue::default();
        let ranks = [Rank::Audit, Rank::Event, Rank::Event, Rank::Access, Rank::Command];
        for (number, rank) in ranks.into_iter().enumerate() {
            queue.push(rank, number.to_string());
        }
        assert_eq!(queue.shorten(3), 2);
        assert_eq!(queue.take_batch(), "024");
    }
}
