//! Caches the leader and progress of remotely led groups.

use std::cmp::Ordering;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::{ShardPosition, Timestamp};
use tokio::sync::{Notify, watch};

use super::outage::Availability;
use super::read_index::ReadIndexes;
use super::route::Failures;
use crate::clock;
use crate::raft::Leadership;
use crate::types::NodeId;

/// How long a leader stays cached after its last confirmation or first hint. Covers one election.
const LEADER_TTL: Duration = Duration::from_secs(2);

/// The cached state of one group.
#[derive(Default)]
pub(super) struct LeaderCache {
    pub(super) seen: HighWaterMark,
    pub(super) known: ReadIndexes,
    leader: Mutex<Option<LeaderEntry>>,
    /// Wakes waiters in FIFO order when the leader entry changes.
    news: Notify,
    members: watch::Sender<Option<Members>>,
    pub(super) failures: Mutex<Failures>,
    pub(super) availability: Mutex<Availability>,
}

/// A group's members as of `moment`, reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    pub(super) nodes: Vec<NodeId>,
    pub(super) moment: Instant,
}

/// A leader and the time of its quorum confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderEntry {
    pub(super) by: Leadership,
    pub(super) moment: Instant,
    /// Whether the shard is closed for a restore.
    pub(super) filling: bool,
    /// Whether it has since responded that it is not the leader.
    pub(super) refused: bool,
}

impl LeaderEntry {
    fn leads(&self, now: Instant) -> bool {
        !self.refused && now.saturating_duration_since(self.moment) <= LEADER_TTL
    }
}

/// The highest position seen for a shard: the epoch in the top byte, then the index. A restore
/// starts a new log, so the epoch takes precedence.
#[derive(Default)]
pub(super) struct HighWaterMark(AtomicU64);

impl HighWaterMark {
    const INDEX_BITS: u32 = 56;

    pub(super) fn observe(&self, position: ShardPosition) {
        let observed = u64::from(position.epoch) << Self::INDEX_BITS | position.index;
        self.0.fetch_max(observed, Relaxed);
    }

    /// The position, with `time` as the estimate of the leader's clock.
    pub(super) fn shard_position(&self, time: Timestamp) -> ShardPosition {
        let observed = self.0.load(Relaxed);
        let index = observed & ((1 << Self::INDEX_BITS) - 1);
        ShardPosition { epoch: (observed >> Self::INDEX_BITS) as u8, index, time }
    }
}

impl LeaderCache {
    /// Records a leader's report. The later leadership wins unless it has expired, because a
    /// recreated group restarts its terms.
    pub(super) fn observe_leader(&self, led: LeaderEntry, now: Instant) {
        self.take(led, |known| match led.by.cmp(&known.by) {
            Ordering::Greater => true,
            Ordering::Equal => led.moment > known.moment,
            Ordering::Less => !known.leads(now),
        });
    }

    /// Records a replica's hint, but only of a later leadership: the replica may be partitioned.
    pub(super) fn observe_hint(&self, by: Leadership, moment: Instant) {
        let led = LeaderEntry { by, moment, filling: self.is_filling(), refused: false };
        self.take(led, |known| by > known.by);
    }

    fn take(&self, led: LeaderEntry, is_news: impl Fn(&LeaderEntry) -> bool) {
        let mut known = self.lock();
        if known.as_ref().is_none_or(is_news) {
            *known = Some(led);
            drop(known);
            self.news.notify_waiters();
        }
    }

    /// Records a leader's membership report.
    pub(super) fn observe_members(&self, members: Members) {
        self.members.send_if_modified(|known| {
            let newer = known.as_ref().is_none_or(|known| known.moment < members.moment);
            if newer {
                *known = Some(members);
            }
            newer
        });
    }

    /// Waits for a leader's membership report as of `since` or later.
    pub(super) async fn members_since(&self, since: Instant) -> Vec<NodeId> {
        let mut observed = self.members.subscribe();
        let late = |members: &Option<Members>| {
            members.as_ref().is_some_and(|members| members.moment >= since)
        };
        let nodes = match observed.wait_for(late).await {
            Ok(members) => members.as_ref().map(|members| members.nodes.clone()),
            Err(_) => None,
        };
        nodes.expect("the sender lives as long as this does")
    }

    pub(super) fn leader(&self, now: Instant) -> Option<NodeId> {
        self.lock().filter(|led| led.leads(now)).map(|led| led.by.node)
    }

    /// The latest leadership that any node has named, however long ago.
    pub(super) fn latest(&self) -> Option<Leadership> {
        self.lock().map(|led| led.by)
    }

    pub(super) fn is_filling(&self) -> bool {
        self.lock().is_some_and(|led| led.filling)
    }

    /// Records that `leader` refused a request at `now`.
    pub(super) fn forget(&self, leader: NodeId, now: Instant) {
        if let Some(led) = self.lock().as_mut().filter(|led| led.by.node == leader) {
            (led.refused, led.moment) = (true, now);
        }
    }

    /// Resolves when the known leader differs from `leader`.
    pub(super) async fn leader_changed(&self, leader: Option<NodeId>) {
        loop {
            let news = self.news.notified();
            tokio::pin!(news);
            // Register before checking, to avoid a lost wakeup.
            news.as_mut().enable();
            if self.leader(clock::now()).is_some_and(|known| Some(known) != leader) {
                return;
            }
            news.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<LeaderEntry>> {
        self.leader.lock().expect("nothing panics while it holds the leader")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_of_an_earlier_epoch_is_ignored() {
        let (seen, time) = (HighWaterMark::default(), Timestamp::from_millis(5));
        let at = |epoch, index| ShardPosition { epoch, index, time };
        assert_eq!(seen.shard_position(time), at(0, 0));
        for (observed, known) in [
            (at(0, 900), at(0, 900)),
            (at(1, 7), at(1, 7)),
            (at(0, 901), at(1, 7)),
            (at(1, 8), at(1, 8)),
        ] {
            seen.observe(observed);
            assert_eq!(seen.shard_position(time), known);
        }
    }

    #[test]
    fn cached_leader_is_the_latest_elected_and_expires() {
        let (shard, begin) = (LeaderCache::default(), Instant::now());
        let at = |ms: u64| begin + Duration::from_millis(ms);
        let by = |term, node| Leadership { term, node: NodeId(node) };
        let led = |term, node, ms| LeaderEntry {
            by: by(term, node),
            moment: at(ms),
            filling: false,
            refused: false,
        };
        assert_eq!(shard.leader(at(0)), None);
        shard.observe_leader(led(1, 1, 100), at(100));
        assert_eq!(shard.leader(at(2100)), Some(NodeId(1)));
        assert_eq!(shard.leader(at(2101)), None);
        // A stale hint from a replica in the same partition.
        shard.observe_hint(by(1, 1), at(2101));
        assert_eq!(shard.leader(at(2101)), None);
        shard.observe_hint(by(2, 2), at(2200));
        assert_eq!(shard.leader(at(2200)), Some(NodeId(2)));
        shard.observe_leader(led(1, 1, 2300), at(2300));
        assert_eq!(shard.leader(at(2300)), Some(NodeId(2)));
        // A recreated group restarts its terms.
        shard.observe_leader(led(1, 3, 5000), at(5000));
        assert_eq!(shard.leader(at(5000)), Some(NodeId(3)));
    }

    #[test]
    fn refusing_leader_is_skipped_until_it_reports_leading_again() {
        let (shard, begin) = (LeaderCache::default(), Instant::now());
        let at = |ms: u64| begin + Duration::from_millis(ms);
        let by = Leadership { term: 3, node: NodeId(1) };
        let led = |ms| LeaderEntry { by, moment: at(ms), filling: false, refused: false };
        shard.observe_leader(led(100), at(100));
        shard.forget(NodeId(2), at(150));
        assert_eq!(shard.leader(at(150)), Some(NodeId(1)));
        shard.forget(NodeId(1), at(200));
        assert_eq!(shard.leader(at(200)), None);
        // Neither an older report nor a hint restores it.
        shard.observe_leader(led(190), at(210));
        shard.observe_hint(by, at(220));
        assert_eq!(shard.leader(at(220)), None);
        shard.observe_leader(led(230), at(300));
        assert_eq!(shard.leader(at(300)), Some(NodeId(1)));
    }
}
