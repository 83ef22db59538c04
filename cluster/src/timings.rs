//! The timings that depend on each other, and what counts as distant.
//!
//! The compiler checks their relations at the end of this file. A timing that concerns only one
//! module stays there.

use std::time::Duration;

use protocol::Millis;
use protocol::execution::{BACKOFF_MAX, CLAIM_TIMEOUT, ELECTION_TIMEOUT};
use protocol::lease::{FORGET_WAIT, LEASE_MIN, MAX_CLOCK_SKEW};

// Distance.

/// A shorter round trip is not worth saving. The nodes of one region are closer than this.
pub(crate) const NEARBY: Duration = Duration::from_millis(10);

/// What load can add to every round trip between nearby nodes.
pub(crate) const LOAD_MAX: Duration = Duration::from_millis(50);

/// No healthy link has so long a round trip. A response that takes longer makes its leader suspect.
pub(crate) const SLOW_LINK: Duration = Duration::from_millis(400);

/// Whether a peer is distant. `round_trip` must contain no load, so it is either the shortest of
/// many samples or comes from [`without_load`].
pub(crate) fn is_distant(round_trip: Duration) -> bool {
    round_trip >= NEARBY
}

/// The `recent` round trip to a peer, or zero if the peer has been nearby and load explains it.
pub(crate) fn without_load(recent: Duration, shortest: Duration) -> Duration {
    if is_distant(shortest) || recent >= LOAD_MAX { recent } else { Duration::ZERO }
}

// Leaders.

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(400);

/// The range of a follower's election timeout. A leader's lease is the longest one.
pub(crate) const ELECTION_MIN: Duration = Duration::from_millis(500);
pub(crate) const ELECTION_MAX: Duration = Duration::from_millis(900);

/// The interval at which each process polls every node.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The maximum age of a read index, and so the timeout of a poll.
pub(crate) const AGE_MAX: Duration = Duration::from_millis(1500);

/// How long a node's report of its links counts.
pub(crate) const ROW_TTL: Duration = Duration::from_secs(3);

// Silence.

/// How often the backlog and the loss of a distant link are sampled.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A connection is replaced after this silence and two round trips, if the other lane works.
pub(crate) const LANE_SILENCE_MIN: Duration = Duration::from_millis(500);

/// Appends to a peer pause after this silence. Otherwise a leader that can send but not receive
/// would keep extending its lease and block elections.
pub(crate) const APPEND_SILENCE_MAX: Duration = Duration::from_millis(600);

/// A peer that has not responded for this long, beyond its round trip, is unreachable.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(700);

/// The requests on a full or lossy link are given up only after this silence.
pub(crate) const STRAINED_SILENCE_MAX: Duration = Duration::from_millis(1400);

/// The interval between liveness checks. The dialer pings at the same rate, so both sides receive
/// data in every interval.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// The connection is closed after this many checks without activity. With TCP's retransmission
/// backoff alone, recovering from a one-minute partition could take another minute.
pub(crate) const SILENT_TICKS_MAX: u32 = 3;

// Queues.

/// A link whose data waits this long is full.
pub(crate) const BACKLOG_MIN: Duration = Duration::from_millis(200);

/// The queue that a limited path aims at, and the one at which a path is limited.
pub(crate) const QUEUE_TARGET: Duration = Duration::from_millis(400);
pub(crate) const QUEUE_MAX: Duration = Duration::from_millis(500);

/// The delay at which a path within a region is limited. Large responses also queue there for a
/// busy processor, and a healthy cluster must refuse nothing that it can serve in time.
pub(crate) const NEARBY_DELAY_MAX: Duration = Duration::from_millis(1800);

/// A throttled disk takes longer for a larger batch, so its queue hides in its sync time. No more
/// than this counts as the delay of an empty path.
pub(crate) const EMPTY_MAX: Duration = Duration::from_millis(2200);

/// A path owes nothing once it has had no completion for this long.
pub(crate) const RETRIED_WITHIN: Duration = Duration::from_secs(4);

/// Durations cannot be compared in a constant.
pub(crate) const fn ms(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

const _: () = {
    assert!(ms(NEARBY) < ms(LOAD_MAX) && ms(LOAD_MAX) < ms(BACKLOG_MIN), "load is no backlog");

    assert!(ms(HEARTBEAT) < ms(ELECTION_MIN), "an election needs a missed heartbeat");
    assert!(ms(SLOW_LINK) <= ms(HEARTBEAT), "a heartbeat is answered before the next");
    assert!(ms(HEARTBEAT) + ms(SLOW_LINK) < ms(ELECTION_MAX), "a lease is renewed in time");
    assert!(2 * ms(ELECTION_MAX) < CLAIM_TIMEOUT.get(), "a claim outlasts an election");

    assert!(2 * ms(POLL_INTERVAL) + ms(SLOW_LINK) < ms(AGE_MAX), "one late poll is harmless");
    assert!(2 * ms(AGE_MAX) <= ms(ROW_TTL), "a row survives being relayed");

    // The entry that forgets a record is stamped before it is applied.
    let applied_within = Millis::new(500);
    assert!(
        ms(AGE_MAX) + 2 * MAX_CLOCK_SKEW.get() + applied_within.get() <= FORGET_WAIT.get(),
        "no replica replays a forgotten record"
    );

    assert!(2 * ms(PROBE_INTERVAL) <= ms(LANE_SILENCE_MIN), "one lost ping is no silence");
    assert!(ms(SLOW_LINK) < ms(APPEND_SILENCE_MAX), "distance is no silence");
    assert!(ms(APPEND_SILENCE_MAX) < ms(ELECTION_MAX), "a deaf leader loses its lease");
    assert!(ms(SILENCE_MAX) + ms(SLOW_LINK) < ms(STRAINED_SILENCE_MAX), "strain adds patience");
    assert!(ms(STRAINED_SILENCE_MAX) < CLAIM_TIMEOUT.get(), "a claim has time for a detour");
    assert!(
        ms(STRAINED_SILENCE_MAX) < SILENT_TICKS_MAX as u64 * ms(TICK),
        "requests leave a silent link before its connection ends"
    );

    assert!(ms(BACKLOG_MIN) < ms(QUEUE_TARGET), "a limited path still shows its bottleneck");
    assert!(ms(QUEUE_TARGET) < ms(QUEUE_MAX), "a limit shortens the queue");
    assert!(4 * ms(QUEUE_TARGET) < LEASE_MIN.get(), "two writes take under half of any lease");
    assert!(ms(NEARBY_DELAY_MAX) < CLAIM_TIMEOUT.get(), "refusals begin before timeouts");
    assert!(ms(EMPTY_MAX) + ms(QUEUE_MAX) < ELECTION_TIMEOUT.get(), "also on a slow disk");
    assert!(BACKOFF_MAX.get() < ms(RETRIED_WITHIN), "a completion that backs off is still owed");
};
