//! Estimates peer clock offsets and evaluates the local clock. Pure: time is passed in.
//!
//! Peer clocks are stored as offsets from the local *boot-time* clock, which never jumps or stops.
//! A jump of the local wall clock therefore shows immediately as an offset from every peer.
//!
//! **Median.** A clock is trusted if it is provably within [`MAX_CLOCK_SKEW`] of the median of
//! *all* clocks in the cluster. Samples have error bounds and some are missing, so a node computes
//! the interval that must contain the median and checks its worst-case distance from it. With every
//! sample, the interval narrows to the median. With a bare majority it spans all the samples, which
//! must then agree closely. Any two leaders are thus within twice the skew of each other, even if
//! they sampled different majorities.
//!
//! **Replica groups.** A shard must work while it has its own majority, whatever other nodes are
//! down. While no majority of the cluster is sampled, the same rule is therefore applied to the
//! replicas of each shard, which bounds the difference between that shard's leaders.
//!
//! **Expiry.** Samples expire after [`FRESH_FOR`], because peer clocks may have been adjusted. An
//! isolated node keeps trusting its clock until then. Expiry costs no availability: the node cannot
//! commit without a majority anyway, and an entry that commits later keeps its original timestamp.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::Timestamp;
use protocol::lease::MAX_CLOCK_SKEW;
use thiserror::Error;

use crate::types::NodeId;

/// How long a peer's clock counts after its last sample. This covers ten missed pings and is well
/// above the time needed to reconnect.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(10);

/// The growth of a sample's error with age: two clocks slewed in opposite directions at NTP's
/// maximum rate of 500 ppm.
const DRIFT_PER_MILLE: i64 = 1;

/// Wall clocks are read in whole milliseconds, so any reading may be this much too low.
const RESOLUTION_US: i64 = 1000;

/// About 36,000 years: above any real clock value, yet small enough that adding or subtracting a
/// few such spans cannot overflow.
const SPAN_US_MAX: i64 = i64::MAX / 8;

const SKEW_US: i64 = MAX_CLOCK_SKEW.get() as i64 * 1000;

/// Both clocks of this node, read together.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockSample {
    pub(super) wall: Timestamp,
    pub(super) boot: Duration,
}

/// A ping round trip, as measured by the sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PingRound {
    /// The boot time when the ping was sent.
    pub(crate) sent_at: Duration,
    /// The peer's wall clock when it responded.
    pub(crate) wall: Timestamp,
    /// The boot time when the response arrived.
    pub(crate) received_at: Duration,
}

/// Why a clock is not trusted to timestamp log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum ClockFault {
    /// Fewer than a majority of clocks have recent samples.
    #[error("only {responding} of the {needed} clocks required for a majority have recent samples")]
    Unconfirmed {
        /// The number of sampled clocks, including the local one.
        responding: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// The clock is, or may be, too far from the cluster's median.
    #[error("wall clock is {offset_ms} ms off the cluster's median")]
    Off {
        /// The offset in milliseconds; positive if the local clock is ahead.
        offset_ms: i64,
    },
    /// The node has restarted, and has neither adopted nor begun an era of cluster time.
    #[error("cluster time has not resumed since the restart")]
    NotResumed,
    /// The process's cluster time is, or may be, too far from the median.
    #[error("cluster time is {offset_ms} ms off the cluster's median")]
    Misaligned {
        /// The offset in milliseconds; positive if this process is ahead.
        offset_ms: i64,
    },
}

/// The state of the local wall clock relative to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockStatus {
    /// How far it is ahead of the median, in microseconds; `None` without a majority.
    pub(super) offset_us: Option<i64>,
    pub(super) trust: Result<(), ClockFault>,
}

/// The best sample of each peer's clock.
#[derive(Debug)]
pub(super) struct Offsets {
    members: usize,
    /// Nodes that are sampled but do not count towards the median.
    listeners: Vec<NodeId>,
    /// The replica groups, each without this process.
    groups: Vec<Vec<NodeId>>,
    peers: BTreeMap<NodeId, PeerClock>,
    last_base_us: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct PeerClock {
    best: Sample,
    /// When the latest answered ping was sent. Its arrival would not do: a ping that is in flight
    /// while the local clocks jump is too vague to contradict `best`, and must not keep it fresh.
    pinged_at: Duration,
}

/// An estimate of a peer's clock by Cristian's algorithm: the peer read its clock at the midpoint
/// of the round trip, plus or minus half the round trip.
#[derive(Clone, Copy, Debug)]
struct Sample {
    base_us: i64,
    half_us: i64,
    taken: Duration,
}

impl Offsets {
    /// `members` is the cluster size, including this node.
    pub(super) fn new(members: usize) -> Self {
        let (listeners, groups) = (Vec::new(), Vec::new());
        Self { members, listeners, groups, peers: BTreeMap::new(), last_base_us: None }
    }

    /// Sets the replica groups, each without this process.
    pub(super) fn set_groups(&mut self, groups: Vec<Vec<NodeId>>) {
        self.groups = groups;
    }

    pub(super) fn groups(&self) -> &[Vec<NodeId>] {
        &self.groups
    }

    /// Sets the cluster size, which excludes `listeners`, and drops the samples of unknown nodes.
    pub(super) fn follow(
        &mut self,
        members: usize,
        listeners: Vec<NodeId>,
        is_known: impl Fn(NodeId) -> bool,
    ) {
        self.members = members;
        self.listeners = listeners;
        self.peers.retain(|peer, _| is_known(*peer));
    }

    /// The number of clocks in a majority.
    pub(super) fn majority(&self) -> usize {
        self.members / 2 + 1
    }

    /// Returns how far the wall clock has jumped since the last call, in microseconds, if that
    /// exceeds the allowed skew. A jump discards all samples, because the machine may have been
    /// paused without its clocks advancing.
    pub(super) fn look(&mut self, now: ClockSample) -> Option<i64> {
        let base_us = base_us(now.wall, now.boot);
        let last_base_us = self.last_base_us.replace(base_us)?;
        let jump_us = base_us - last_base_us;
        if jump_us.abs() <= SKEW_US {
            return None;
        }
        self.peers.clear();
        Some(jump_us)
    }

    /// Records a sample if it is at least as precise as the stored one, whose error grows with age.
    /// A sample that contradicts the stored one always wins, since the peer's clock was adjusted.
    pub(super) fn sample(&mut self, peer: NodeId, round: PingRound) {
        let half = round.received_at.saturating_sub(round.sent_at) / 2;
        let sample = Sample {
            base_us: base_us(round.wall, round.sent_at + half),
            half_us: micros(half).saturating_add(RESOLUTION_US),
            taken: round.received_at,
        };
        let pinged_at = round.sent_at;
        let known = self.peers.entry(peer).or_insert(PeerClock { best: sample, pinged_at });
        known.pinged_at = known.pinged_at.max(pinged_at);
        let kept_half_us = known.best.half_at(round.received_at);
        let apart_us = (sample.base_us - known.best.base_us).abs();
        let contradicts = apart_us > kept_half_us.saturating_add(sample.half_us);
        if contradicts || sample.half_us <= kept_half_us {
            known.best = sample;
        }
    }

    /// Estimates the peer's wall clock at `boot`; `None` without a sample.
    pub(super) fn estimate(&self, peer: NodeId, boot: Duration) -> Option<Timestamp> {
        let base_us = self.peers.get(&peer)?.best.base_us;
        let wall_us = u64::try_from(base_us.saturating_add(micros(boot))).unwrap_or(0);
        Some(Timestamp::from_millis(wall_us / 1000))
    }

    /// Half the round trip of the peer's best sample, plus a penalty for its age.
    pub(super) fn distance(&self, peer: NodeId, boot: Duration) -> Option<Duration> {
        let half_us = self.peers.get(&peer)?.best.half_at(boot);
        Some(Duration::from_micros(half_us.unsigned_abs()))
    }

    /// How far the local clock is ahead of the median of the peers alone, in microseconds.
    pub(super) fn offset_from_peers(&self, now: ClockSample) -> Option<i64> {
        let mut bases: Vec<_> = self.counted(now).map(|peer| peer.best.base_us).collect();
        let peers = self.members - 1;
        let (low_us, high_us) =
            (bases.len() > peers / 2).then(|| median_range(&mut bases, peers))?;
        Some(base_us(now.wall, now.boot) - low_us.midpoint(high_us))
    }

    /// How far the median is ahead of the local clock at most, in microseconds. The missing clocks
    /// may all be ahead, so the estimate of [`Self::status`] can be far too low. Without a
    /// majority, the latest clock that was ever sampled takes the median's place.
    pub(super) fn median_ahead_max_us(&self, now: ClockSample, counts_own: bool) -> Option<i64> {
        let own_us = base_us(now.wall, now.boot);
        let own = counts_own.then_some(own_us);
        let members = self.members - usize::from(!counts_own);

        let mut bases = Vec::from_iter(self.counted(now).map(|peer| peer.best.base_us).chain(own));
        let latest_us = if bases.len() > members / 2 {
            median_range(&mut bases, members).1
        } else {
            self.peers.values().map(|peer| peer.best.base_us).chain(own).max()?
        };
        Some(latest_us - own_us)
    }

    /// The clocks that count towards the median and have recent samples.
    fn counted(&self, now: ClockSample) -> impl Iterator<Item = &PeerClock> {
        let counted = self.peers.iter().filter(|(peer, _)| !self.listeners.contains(peer));
        counted.map(|(_, clock)| clock).filter(move |peer| peer.is_fresh(now))
    }

    /// Whether a majority of the cluster's clocks have recent samples.
    pub(super) fn has_majority(&self, now: ClockSample) -> bool {
        self.counted(now).count() + 1 >= self.majority()
    }

    /// The fault of a clock that needs a majority of the cluster and lacks it.
    pub(super) fn unconfirmed(&self, now: ClockSample) -> ClockFault {
        ClockFault::Unconfirmed {
            responding: self.counted(now).count() + 1,
            needed: self.majority(),
        }
    }

    /// Evaluates the local clock against the cluster or, failing a majority, a replica group.
    pub(super) fn status(&self, now: ClockSample) -> ClockStatus {
        let in_cluster = Self::status_among(now, self.counted(now), self.members);
        if in_cluster.offset_us.is_some() {
            return in_cluster;
        }
        let in_groups = self.groups.iter().map(|group| self.status_in(now, group));
        let mut sampled = in_groups.filter(|status| status.offset_us.is_some());
        let trusted = sampled.clone().find(|status| status.trust.is_ok());
        trusted.or_else(|| sampled.next()).unwrap_or(in_cluster)
    }

    /// Evaluates the local clock against one replica group.
    pub(super) fn status_in(&self, now: ClockSample, group: &[NodeId]) -> ClockStatus {
        let peers = group.iter().filter_map(|peer| self.peers.get(peer));
        Self::status_among(now, peers.filter(|peer| peer.is_fresh(now)), group.len() + 1)
    }

    /// `members` counts the local clock, `peers`, and the clocks without a recent sample.
    fn status_among<'a>(
        now: ClockSample,
        peers: impl Iterator<Item = &'a PeerClock>,
        members: usize,
    ) -> ClockStatus {
        let own_us = base_us(now.wall, now.boot);
        let mut clocks = Vec::with_capacity(members);
        clocks.push((own_us, 0));
        clocks.extend(peers.map(|peer| (peer.best.base_us, peer.best.half_at(now.boot))));
        let (responding, needed) = (clocks.len(), members / 2 + 1);
        if responding < needed {
            let trust = Err(ClockFault::Unconfirmed { responding, needed });
            return ClockStatus { offset_us: None, trust };
        }
        let mut samples = Vec::with_capacity(responding);
        let mut median = |bound: fn(i64, i64) -> i64| {
            samples.clear();
            samples.extend(clocks.iter().map(|(base_us, half_us)| bound(*base_us, *half_us)));
            median_range(&mut samples, members)
        };
        let (low_us, high_us) = (median(i64::saturating_sub).0, median(i64::saturating_add).1);
        let (middle_low_us, middle_high_us) = median(|base_us, _| base_us);
        // Report the best estimate, but base trust on the worst case.
        let offset_us = own_us - middle_low_us.midpoint(middle_high_us);
        let farthest_us = (own_us - low_us).max(high_us - own_us);
        let off = ClockFault::Off { offset_ms: offset_us / 1000 };
        let trust = if farthest_us <= SKEW_US { Ok(()) } else { Err(off) };
        ClockStatus { offset_us: Some(offset_us), trust }
    }
}

impl PeerClock {
    fn is_fresh(&self, now: ClockSample) -> bool {
        now.boot <= self.pinged_at + FRESH_FOR
    }
}

impl Sample {
    /// The sample's error bound at `boot`.
    fn half_at(&self, boot: Duration) -> i64 {
        let age_us = micros(boot.saturating_sub(self.taken));
        self.half_us.saturating_add(age_us / 1000 * DRIFT_PER_MILLE)
    }
}

/// Bounds the median of `members` clocks, given the values of a majority in `samples`.
fn median_range(samples: &mut [i64], members: usize) -> (i64, i64) {
    assert!(samples.len() > members / 2, "a majority was sampled");
    samples.sort_unstable();
    // The missing clocks may all be lower or all higher, which shifts the median by that many
    // ranks. Ranks start at 1, and an even count has two middle ranks.
    let missing = members.saturating_sub(samples.len());
    let (lower_middle, upper_middle) = (members.div_ceil(2), members / 2 + 1);
    (samples[lower_middle - missing - 1], samples[upper_middle - 1])
}

/// The offset of a wall time from the boot-time clock, in microseconds.
fn base_us(wall: Timestamp, boot: Duration) -> i64 {
    micros(Duration::from_millis(wall.as_millis())) - micros(boot)
}

/// Converts to microseconds, saturating at [`SPAN_US_MAX`].
fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).map_or(SPAN_US_MAX, |micros| micros.min(SPAN_US_MAX))
}

#[cfg(test)]
mod tests;
