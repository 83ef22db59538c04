//! Decides whether this node's wall clock may timestamp log entries, and estimates peer clocks.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use protocol::lease::MAX_CLOCK_SKEW;
use protocol::{Millis, Timestamp};

use super::Clock;
use super::offsets::{ClockFault, ClockSample, ClockStatus, Offsets, PingRound};
use crate::metric_names::{CLOCK_JUMPS, CLOCK_OFFSET, node_label};
use crate::types::NodeId;

/// The maximum gap for two clock reads to count as simultaneous. Far above the cost of a read and
/// far below the allowed skew.
const TOGETHER: Duration = Duration::from_millis(1);

/// The number of attempts at a simultaneous read. The last is used regardless.
const READINGS_MAX: u32 = 4;

/// Checks this node's wall clock against its peers and its own boot-time clock.
///
/// The transport supplies samples. Leaders get timestamps from the guard, and followers use it to
/// validate them. A single-node cluster always trusts its clock, and a jump only logs a warning.
pub(crate) struct ClockGuard {
    clock: Arc<dyn Clock>,
    own: NodeId,
    state: Mutex<State>,
}

struct State {
    /// The nodes whose samples are accepted.
    known: Vec<NodeId>,
    offsets: Offsets,
    trusted: bool,
}

/// The clock status reported to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    /// How far the wall clock is ahead of the cluster median, in milliseconds; `None` without
    /// samples from a majority.
    pub(crate) offset_ms: Option<i64>,
    /// Why the wall clock is untrusted, if it is.
    pub(crate) distrust: Option<ClockFault>,
}

impl ClockGuard {
    /// Creates the guard of node `own`. Only the clocks of `members` count towards the median.
    pub(crate) fn new(clock: Arc<dyn Clock>, own: NodeId, members: Vec<NodeId>) -> Self {
        let others = members.iter().filter(|member| **member != own).count();
        let state = State { known: members, offsets: Offsets::new(others + 1), trusted: false };
        Self { clock, own, state: Mutex::new(state) }
    }

    /// Updates the membership. `joining` nodes are sampled but not counted, so that their samples
    /// are ready as soon as they become members.
    pub(crate) fn follow(&self, members: Vec<NodeId>, joining: Vec<NodeId>) {
        let others = members.iter().filter(|member| **member != self.own).count();
        let mut state = self.lock();
        state.known = members;
        state.known.extend(&joining);
        let State { known, offsets, .. } = &mut *state;
        offsets.follow(others + 1, joining, |peer| known.contains(&peer));
    }

    /// The wall clock, trusted or not, for display and for reporting to peers.
    pub(crate) fn wall(&self) -> Timestamp {
        self.clock.wall()
    }

    /// Monotonic time since an arbitrary origin, including time spent suspended.
    pub(crate) fn boot(&self) -> Duration {
        self.clock.boot()
    }

    /// Records a sample of a peer's clock.
    pub(crate) fn sample(&self, peer: NodeId, round: PingRound) {
        let mut state = self.lock();
        let now = self.read();
        if peer == self.own || !state.known.contains(&peer) {
            return;
        }
        // Detect any jump first, so that it does not discard this newer sample.
        self.judge(&mut state, now);
        state.offsets.sample(peer, round);
        let standing = self.judge(&mut state, now);
        drop(state);
        if let Some(offset_us) = standing.offset_us {
            let node = node_label(self.own);
            metrics::gauge!(CLOCK_OFFSET, "node" => node).set(offset_us as f64 / 1e6);
        }
    }

    /// The timestamp for a new log entry.
    ///
    /// # Errors
    /// If the wall clock is not trusted.
    pub(crate) fn stamp(&self) -> Result<Timestamp, ClockFault> {
        // Read under the lock: samples that are judged out of order would repeat a clock jump.
        let mut state = self.lock();
        let now = self.read();
        self.judge(&mut state, now).trust.map(|()| now.wall)
    }

    /// Whether the wall clock is known to be within the allowed skew of the cluster median.
    pub(crate) fn trusted(&self) -> bool {
        self.stamp().is_ok()
    }

    /// Estimates `peer`'s wall clock. Falls back to the local clock if there is no sample.
    pub(crate) fn estimate(&self, peer: NodeId) -> Timestamp {
        let now = self.read();
        let known = self.lock().offsets.estimate(peer, now.boot);
        known.unwrap_or(now.wall)
    }

    /// The one-way latency to a peer: half the shortest recent round trip, or `Duration::MAX` if
    /// there is no sample.
    pub(crate) fn distance(&self, peer: NodeId) -> Duration {
        let now = self.read();
        self.lock().offsets.distance(peer, now.boot).unwrap_or(Duration::MAX)
    }

    /// How far a leader's timestamp is ahead of the local clock, if by more than two trusted clocks
    /// can differ. Such an entry must be rejected.
    pub(crate) fn too_far_ahead(&self, stamp: Timestamp) -> Option<Millis> {
        let ahead = stamp.since(self.clock.wall());
        (ahead > MAX_CLOCK_SKEW.times(2)).then_some(ahead)
    }

    /// The clock status reported to operators.
    pub(crate) fn reading(&self) -> Reading {
        let standing = self.judge(&mut self.lock(), self.read());
        Reading {
            offset_ms: standing.offset_us.map(|offset_us| offset_us / 1000),
            distrust: standing.trust.err(),
        }
    }

    fn judge(&self, state: &mut State, now: ClockSample) -> ClockStatus {
        if let Some(jump_us) = state.offsets.look(now) {
            metrics::counter!(CLOCK_JUMPS).increment(1);
            tracing::warn!(
                jump_ms = jump_us / 1000,
                "wall clock jumped relative to the boot-time clock"
            );
        }
        let standing = state.offsets.standing(now);
        if state.trusted != standing.trust.is_ok() {
            state.trusted = standing.trust.is_ok();
            match standing.trust {
                Ok(()) => tracing::info!("wall clock is trusted"),
                Err(reason) => tracing::warn!(%reason, "wall clock is not trusted"),
            }
        }
        standing
    }

    /// Reads both clocks, retrying if preempted in between, which would look like a clock jump.
    fn read(&self) -> ClockSample {
        let mut before = self.clock.boot();
        for attempt in 1.. {
            let wall = self.clock.wall();
            let after = self.clock.boot();
            if after.saturating_sub(before) <= TOGETHER || attempt == READINGS_MAX {
                return ClockSample { wall, boot: before };
            }
            before = after;
        }
        unreachable!("the last attempt returns")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the clock's state")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SimulatedClock;

    const OWN: NodeId = NodeId(1);

    fn guard(clock: &SimulatedClock, members: u64) -> ClockGuard {
        let members = (1..=members).map(NodeId).collect();
        ClockGuard::new(Arc::new(clock.clone()), OWN, members)
    }

    /// A zero-latency sample of `clock`.
    fn ask(guard: &ClockGuard, clock: &SimulatedClock) -> PingRound {
        let boot = guard.boot();
        PingRound { asked: boot, wall: clock.wall(), heard: boot }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_of_one_believes_its_clock_and_a_jump_of_it() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 1);
        assert_eq!(guard.stamp(), Ok(clock.wall()));
        clock.jump_to(3_600_000);
        assert_eq!(guard.stamp(), Ok(clock.wall()));
        assert_eq!(guard.reading(), Reading { offset_ms: Some(0), distrust: None });
    }

    #[tokio::test(start_paused = true)]
    async fn stamps_stop_at_a_jump_and_return_when_peers_confirm_the_clock() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        assert!(!guard.trusted(), "nobody was heard yet");
        guard.sample(NodeId(2), ask(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Ok(clock.wall()));

        clock.jump_to(2_000);
        assert_eq!(guard.stamp(), Err(ClockFault::Unconfirmed { heard: 1, needed: 2 }));
        guard.sample(NodeId(2), ask(&guard, &clock.beside(0)));
        guard.sample(NodeId(3), ask(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Err(ClockFault::Off { offset_ms: 2_000 }));

        clock.jump_to(0);
        assert!(!guard.trusted(), "a second jump, back to the true time, needs confirming too");
        guard.sample(NodeId(2), ask(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Ok(clock.wall()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_reveals_a_jump_still_counts_as_heard_after_it() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        guard.sample(NodeId(2), ask(&guard, &clock.beside(0)));
        clock.jump_to(-9_000);
        let peers = clock.beside(-9_000);
        guard.sample(NodeId(3), ask(&guard, &peers));
        assert!(guard.trusted(), "node 3 was heard after the jump and agrees");
    }

    #[tokio::test(start_paused = true)]
    async fn estimates_follow_the_peer_and_fall_back_on_the_own_clock() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        let peer = clock.beside(-300);
        assert_eq!(guard.estimate(NodeId(2)), clock.wall());
        guard.sample(NodeId(2), ask(&guard, &peer));
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(guard.estimate(NodeId(2)), peer.wall());
        assert_eq!(guard.estimate(OWN), clock.wall());
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_have_no_say_in_what_time_it_is() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        guard.sample(NodeId(9), ask(&guard, &clock.beside(0)));
        guard.sample(OWN, ask(&guard, &clock.beside(0)));
        assert_eq!(guard.stamp(), Err(ClockFault::Unconfirmed { heard: 1, needed: 2 }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stamp_more_than_twice_the_skew_ahead_is_too_far_ahead() {
        let clock = SimulatedClock::new(0);
        let guard = guard(&clock, 3);
        let bound = MAX_CLOCK_SKEW.times(2);
        assert_eq!(guard.too_far_ahead(clock.wall().plus(bound)), None);
        let over = bound.plus(Millis::new(1));
        assert_eq!(guard.too_far_ahead(clock.wall().plus(over)), Some(over));
        assert_eq!(guard.too_far_ahead(Timestamp::ZERO), None);
    }

    /// Pauses once, for a second, between the wall clock and boot-time clock reads.
    struct Sleepy {
        inner: SimulatedClock,
        sleeps: std::sync::atomic::AtomicBool,
        slept_ms: std::sync::atomic::AtomicU64,
    }

    impl Clock for Sleepy {
        fn wall(&self) -> Timestamp {
            use std::sync::atomic::Ordering::SeqCst;
            let wall = self.inner.wall().plus(Millis::new(self.slept_ms.load(SeqCst)));
            if self.sleeps.swap(false, SeqCst) {
                self.slept_ms.fetch_add(1000, SeqCst);
            }
            wall
        }

        fn boot(&self) -> Duration {
            let slept_ms = self.slept_ms.load(std::sync::atomic::Ordering::SeqCst);
            self.inner.boot() + Duration::from_millis(slept_ms)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn falling_asleep_between_two_readings_is_not_a_jump() {
        let clock = Arc::new(Sleepy {
            inner: SimulatedClock::new(0),
            sleeps: false.into(),
            slept_ms: 0.into(),
        });
        let guard = ClockGuard::new(clock.clone(), OWN, vec![OWN, NodeId(2), NodeId(3)]);
        let boot = guard.boot();
        guard.sample(NodeId(2), PingRound { asked: boot, wall: clock.wall(), heard: boot });
        assert!(guard.trusted());
        clock.sleeps.store(true, std::sync::atomic::Ordering::SeqCst);
        assert!(guard.trusted());
    }
}
