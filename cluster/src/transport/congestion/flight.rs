//! Bounds the bytes that a connection has in flight, by their queueing delay.
//!
//! On a full link, TCP keeps the router's buffer full, and BBR even overflows a small one. The
//! control connection shares that buffer, so its heartbeats would be late or lost. With this bound,
//! the queue stands in this process instead.
//!
//! A longer round trip may also be a new route, or the traffic of others. The bound therefore
//! begins as a trial, and stays only if it shortens the round trip. A buffer of a few packets
//! shows little delay, so heavy loss behind some queue starts the bound too.

use std::time::Duration;

use tokio::time::Instant;

use super::tcp_info::TcpInfo;

/// The queueing delay that the bound aims at, and the one at which a link may be full.
const QUEUEING_TARGET: Duration = Duration::from_millis(35);
const QUEUEING_MAX: Duration = Duration::from_millis(50);

/// How long a link must look full before a trial.
const FULL_FOR: Duration = Duration::from_millis(900);

/// The share and the number of lost packets in [`FULL_FOR`] that show an overflowing buffer.
const OVERFLOW_SHARE: f64 = 0.08;
const OVERFLOW_PACKETS: u32 = 3;

/// The length of a trial, in round trips. The kernel's average needs time to follow.
const TRIAL_ROUND_TRIPS: u32 = 4;

/// The pause after a failed trial, which doubles each time. The kernel takes five minutes to accept
/// a longer route's round trip as the shortest.
const PAUSE_MIN: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The bound ends if it has been of no use for this long.
const USELESS_FOR: Duration = Duration::from_secs(3);

/// The smallest bound, and what each step adds so that two directions share the delay fairly.
const BYTES_MIN: f64 = 4096.0;
const BYTES_STEP: f64 = 512.0;

pub(super) struct Flight {
    pause: Duration,
    state: State,
    /// The start of the period in which losses are being counted.
    period: (Instant, TcpInfo),
}

#[derive(Clone, Copy)]
enum State {
    Free {
        not_before: Instant,
    },
    /// The link looks full. `acknowledged` is the peer's byte count at `since`.
    Full {
        since: Instant,
        acknowledged: u64,
    },
    Trial {
        bytes: f64,
        until: Instant,
        queueing: Duration,
    },
    Bounded {
        bytes: f64,
        useful_at: Instant,
    },
}

impl Flight {
    pub(super) fn new(now: Instant) -> Self {
        let state = State::Free { not_before: now };
        Self { pause: Duration::ZERO, state, period: (now, TcpInfo::default()) }
    }

    pub(super) fn bound(&self) -> Option<usize> {
        match self.state {
            State::Free { .. } | State::Full { .. } => None,
            State::Trial { bytes, .. } | State::Bounded { bytes, .. } => Some(bytes as usize),
        }
    }

    /// `bounded` is the round trip since the last call, if the bound has held data back.
    pub(super) fn adapt(&mut self, info: &TcpInfo, bounded: Option<Duration>, now: Instant) {
        let queueing = info.queueing();
        let looks_full = queueing > QUEUEING_MAX && f64::from(info.held) > 2.0 * BYTES_MIN;
        let ideal = info.shortest_round_trip + QUEUEING_TARGET;

        if let Some(rate) = self.overflowing_rate(info, now) {
            let bytes = (rate * ideal.as_secs_f64()).max(BYTES_MIN);
            self.state = State::Bounded { bytes, useful_at: now };
            return;
        }

        self.state = match self.state {
            State::Free { not_before } if looks_full && now >= not_before => {
                State::Full { since: now, acknowledged: info.acknowledged }
            }
            State::Full { .. } if !looks_full => State::Free { not_before: now },
            State::Full { since, acknowledged } if now >= since + FULL_FOR && info.unsent > 0 => {
                let delivered = info.acknowledged.saturating_sub(acknowledged) as f64;
                let rate = delivered / (now - since).as_secs_f64();

                // A trial that is wrong costs half of the throughput at most.
                let bytes = (rate * ideal.max(info.round_trip / 2).as_secs_f64()).max(BYTES_MIN);
                State::Trial { bytes, until: now + TRIAL_ROUND_TRIPS * info.round_trip, queueing }
            }
            State::Trial { bytes, queueing: before, .. } if 4 * queueing <= 3 * before => {
                self.pause = Duration::ZERO;
                State::Bounded { bytes, useful_at: now }
            }
            State::Trial { until, .. } if now >= until => {
                self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
                State::Free { not_before: now + self.pause }
            }
            State::Bounded { useful_at, .. } if now >= useful_at + USELESS_FOR => {
                State::Free { not_before: now }
            }
            State::Bounded { bytes, useful_at } if let Some(round_trip) = bounded => {
                // Half a step, because the round trip shows its effect only later.
                let factor = ideal.div_duration_f64(round_trip).sqrt().clamp(0.8, 1.5);
                let bytes = (bytes * factor + BYTES_STEP).max(BYTES_MIN);
                let keeps_queue_short = round_trip <= ideal + QUEUEING_MAX;
                State::Bounded { bytes, useful_at: if keeps_queue_short { now } else { useful_at } }
            }
            unchanged => unchanged,
        };
    }

    /// The bytes per second of a period that has just ended, if the link's buffer overflowed in it.
    fn overflowing_rate(&mut self, info: &TcpInfo, now: Instant) -> Option<f64> {
        if now < self.period.0 + FULL_FOR {
            return None;
        }
        let (since, before) = std::mem::replace(&mut self.period, (now, *info));

        let sent = info.sent.wrapping_sub(before.sent);
        let resent = info.resent.wrapping_sub(before.resent);
        let overflows = resent >= OVERFLOW_PACKETS
            && f64::from(resent) >= OVERFLOW_SHARE * f64::from(sent)
            && info.queueing() > QUEUEING_TARGET / 2;
        let delivered = info.acknowledged.saturating_sub(before.acknowledged) as f64;
        overflows.then(|| delivered / (now - since).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::PROBE_INTERVAL;

    /// Sends for 15 seconds with a congestion window of 100 kB, over a link whose round trip was
    /// 80 ms. Returns the final round trip and rate.
    fn send(distance_ms: f64, capacity: f64) -> (Duration, f64) {
        let shortest_round_trip = Duration::from_millis(80);
        let mut info = TcpInfo { shortest_round_trip, unsent: 1, ..TcpInfo::default() };
        let mut now = Instant::now();
        let mut flight = Flight::new(now);

        let mut rate = 0.0;
        for _ in 0..60 {
            let bytes = flight.bound().unwrap_or(100_000) as f64;
            let round_trip = (distance_ms / 1000.0).max(bytes / capacity);
            rate = bytes / round_trip;

            now += PROBE_INTERVAL;
            info.round_trip = Duration::from_secs_f64(round_trip);
            info.held = bytes as u32;
            info.acknowledged += (rate * PROBE_INTERVAL.as_secs_f64()) as u64;
            flight.adapt(&info, Some(info.round_trip), now);
        }
        (info.round_trip, rate)
    }

    #[test]
    fn full_link_keeps_its_rate_and_loses_its_queue() {
        let (round_trip, rate) = send(80.0, 200_000.0);
        assert!(round_trip < Duration::from_millis(130), "{round_trip:?}");
        assert!(rate > 199_000.0, "{rate}");
    }

    #[test]
    fn heavy_loss_starts_the_bound_only_behind_a_queue() {
        let bound_after = |resent, round_trip_ms| {
            let info = TcpInfo {
                shortest_round_trip: Duration::from_millis(80),
                round_trip: Duration::from_millis(round_trip_ms),
                sent: 100,
                resent,
                acknowledged: 100_000,
                ..TcpInfo::default()
            };
            let start = Instant::now();
            let mut flight = Flight::new(start);
            flight.adapt(&info, None, start + Duration::from_secs(1));
            flight.bound()
        };

        assert!(bound_after(15, 110).is_some_and(|bytes| bytes.abs_diff(11_500) < 10));
        assert_eq!(bound_after(15, 82), None);
        assert_eq!(bound_after(3, 110), None);
    }

    #[test]
    fn longer_route_is_not_throttled() {
        let (_, rate) = send(500.0, 1e9);
        assert!(rate > 199_000.0, "{rate}");
    }
}
