//! Notices that one of a link's two connections has stopped delivering.
//!
//! A firewall or one of several parallel routes can drop a single TCP flow. The peer then still
//! responds in the other lane, so nothing goes around the link. A new connection has a new port,
//! and usually works.
//!
//! A full or lossy link also silences a connection for a while. The watch therefore counts only
//! the probes that the other lane answers without a queue, and waits longer after slow pings.

use std::collections::VecDeque;
use std::time::Duration;

use crate::timings::{LANE_SILENCE_MIN, LOAD_MAX, PROBE_INTERVAL};

/// How many probes show what is usual for the link.
const HISTORY: usize = 32;

/// What a connection has done since the last probe.
#[derive(Clone, Copy)]
pub(super) struct Probe {
    pub(super) was_heard: bool,
    /// That of its last answered ping.
    pub(super) round_trip: Duration,
}

/// Watches one lane. It counts probes, so that a pause of this process does not pass for silence.
#[derive(Default)]
pub(super) struct LaneWatch {
    /// The round trips of both lanes.
    recent: VecDeque<[Duration; 2]>,
    missed: u32,
}

impl LaneWatch {
    /// Takes the next probe of both lanes, and returns whether to replace the watched connection.
    pub(super) fn is_dead(&mut self, watched: Probe, other: Probe) -> bool {
        self.recent.truncate(HISTORY - 1);
        self.recent.push_front([watched.round_trip, other.round_trip]);

        // A new connection has no round trip yet.
        let round_trips = || self.recent.iter().flatten().copied().filter(|it| !it.is_zero());
        let shortest = round_trips().min().unwrap_or_default();
        let longest = round_trips().max().unwrap_or_default();

        if watched.was_heard {
            self.missed = 0;
        } else if other.was_heard && other.round_trip <= shortest + LOAD_MAX {
            self.missed += 1;
        }
        self.missed * PROBE_INTERVAL >= LANE_SILENCE_MIN + 2 * longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(was_heard: bool, round_trip_ms: u64) -> Probe {
        Probe { was_heard, round_trip: Duration::from_millis(round_trip_ms) }
    }

    /// After how many probes a silent lane is replaced, if its last ping took `last_ms`.
    fn replaced_after(last_ms: u64, other: Probe) -> Option<u32> {
        let mut watch = LaneWatch::default();
        assert!(!watch.is_dead(probe(true, 80), probe(true, 80)));
        (1..=12).find(|_| watch.is_dead(probe(false, last_ms), other))
    }

    #[test]
    fn silent_lane_beside_a_prompt_one_is_replaced_within_a_second() {
        assert_eq!(replaced_after(80, probe(true, 82)), Some(3));
    }

    #[test]
    fn trouble_of_the_whole_link_replaces_no_lane() {
        assert_eq!(replaced_after(80, probe(false, 80)), None, "an outage");
        assert_eq!(replaced_after(80, probe(true, 180)), None, "a full buffer");
        assert_eq!(replaced_after(1500, probe(true, 80)), None, "a backlog");
    }
}
