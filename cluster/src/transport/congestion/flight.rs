//! Bounds the bytes that a connection has in flight, by their queueing delay.
//!
//! On a full link, TCP keeps the router's buffer full, and BBR even overflows a small one. The
//! control connection shares that buffer, so its heartbeats would be late or lost. With this bound,
//! the queue stands in this process instead.
//!
//! A longer round trip may also be a new route, jitter or foreign traffic. The bound therefore
//! begins with a trial, and repeats it for as long as it lasts. A trial withholds the bytes that
//! seem to be queued. If the round trip does not fall, the bound ends. Otherwise the delay that
//! remains is the new baseline. A buffer of a few packets shows little delay, so heavy loss behind
//! some queue starts a trial too.
//!
//! A trial leaves the link idle for a moment. A steady bound avoids that with a *probe*, which adds
//! some bytes instead. If they lengthen the round trip, the link is still full.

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

/// The length of a trial, in round trips and at least. The kernel's average needs time to follow.
const TRIAL_ROUND_TRIPS: u32 = 4;
const TRIAL_MIN: Duration = Duration::from_millis(700);

/// A smaller change of the round trip is chance.
const CHANGE_MIN: Duration = Duration::from_millis(10);

/// The queueing delay that a probe adds to a full link.
const PROBE_QUEUEING: Duration = Duration::from_millis(25);

/// The time until a bound's second trial, and between its later ones.
const RETRIAL_FIRST: Duration = Duration::from_secs(1);
const RETRIAL: Duration = Duration::from_secs(5);

/// A bound is tried at once if its rate falls to this share of the rate at its last trial.
const RETRIAL_RATE_SHARE: f64 = 0.6;

/// The pause after a failed trial, which doubles each time. The kernel takes five minutes to accept
/// a longer route's round trip as the shortest.
const PAUSE_MIN: Duration = Duration::from_secs(4);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The same pause for a link that loses many packets, which costs it heartbeats.
const OVERFLOW_PAUSE: Duration = Duration::from_secs(2);

/// The bound ends if it has held nothing back for this long.
const USELESS_FOR: Duration = Duration::from_secs(3);

/// The smallest bound, and what each step adds so that two directions share the delay fairly.
const BYTES_MIN: f64 = 4096.0;
const BYTES_STEP: f64 = 512.0;

pub(super) struct Flight {
    /// When a first trial last failed, and the pause after it.
    failure: Option<(Instant, Duration)>,
    state: State,
    /// The start of the period in which losses are being counted.
    period: (Instant, TcpInfo),
}

#[derive(Clone, Copy)]
enum State {
    Free,
    /// The link looks full. `acknowledged` is the peer's byte count at `since`.
    Full {
        since: Instant,
        acknowledged: u64,
    },
    Trial(Trial),
    Bounded(Bound),
    /// A round trip of `goal` or more would prove that the link is full.
    Probe {
        bound: Bound,
        goal: Duration,
        until: Instant,
    },
}

#[derive(Clone, Copy)]
struct Trial {
    bytes: f64,
    /// The bytes per second before it.
    rate: f64,
    /// The round trip that would prove a queue, and the lowest so far.
    goal: Duration,
    lowest: Duration,
    until: Instant,
    /// That of the bound under trial; `None` in a first trial.
    baseline: Option<Duration>,
}

#[derive(Clone, Copy)]
struct Bound {
    bytes: f64,
    /// The round trip without this connection's queue.
    baseline: Duration,
    proven_rate: f64,
    useful_at: Instant,
    retrial_at: Instant,
}

impl Flight {
    pub(super) fn new(now: Instant) -> Self {
        Self { failure: None, state: State::Free, period: (now, TcpInfo::default()) }
    }

    pub(super) fn bound(&self) -> Option<usize> {
        match self.state {
            State::Free | State::Full { .. } => None,
            State::Trial(trial) => Some(trial.bytes as usize),
            State::Bounded(bound) | State::Probe { bound, .. } => Some(bound.bytes as usize),
        }
    }

    /// `bounded` is the round trip since the last call, if the bound has held data back.
    pub(super) fn adapt(&mut self, info: &TcpInfo, bounded: Option<Duration>, now: Instant) {
        let looks_full = info.queueing() > QUEUEING_MAX && f64::from(info.held) > 2.0 * BYTES_MIN;
        let has_paused =
            |longest| self.failure.is_none_or(|(at, pause)| now >= at + pause.min(longest));
        let may_try = has_paused(PAUSE_MAX);
        let may_try_for_loss = has_paused(OVERFLOW_PAUSE);
        let overflow = self.overflowing_rate(info, now).filter(|_| may_try_for_loss);

        self.state = match self.state {
            State::Trial(trial) => self.judge(trial, info, bounded, now),
            _ if let Some(rate) = overflow => self.begin_trial(rate, info, info.round_trip, now),
            State::Free if looks_full && may_try => {
                State::Full { since: now, acknowledged: info.acknowledged }
            }
            State::Full { .. } if !looks_full => State::Free,
            State::Full { since, acknowledged } if now >= since + FULL_FOR && info.unsent > 0 => {
                let delivered = info.acknowledged.saturating_sub(acknowledged) as f64;
                let rate = delivered / (now - since).as_secs_f64();
                self.begin_trial(rate, info, info.round_trip, now)
            }
            State::Bounded(bound) => match bounded {
                Some(round_trip) if bound.needs_trial(round_trip, info, now) => {
                    self.begin_trial(bound.rate(round_trip), info, round_trip, now)
                }
                Some(round_trip) if now >= bound.retrial_at => bound.probed(round_trip, now),
                Some(round_trip) => State::Bounded(bound.steered(round_trip, now)),
                None if now >= bound.useful_at + USELESS_FOR => State::Free,
                None => self.state,
            },
            State::Probe { bound, goal, until } => match bounded {
                Some(round_trip) if round_trip >= goal => {
                    let bound = Bound { retrial_at: now + RETRIAL, ..bound };
                    State::Bounded(bound.steered(round_trip, now))
                }
                _ if now < until => self.state,
                Some(round_trip) => self.begin_trial(bound.rate(round_trip), info, round_trip, now),
                None => State::Bounded(bound),
            },
            unchanged => unchanged,
        };
    }

    fn begin_trial(&self, rate: f64, info: &TcpInfo, round_trip: Duration, now: Instant) -> State {
        let baseline = match self.state {
            State::Bounded(bound) | State::Probe { bound, .. } => Some(bound.baseline),
            _ => None,
        };

        // A trial that is wrong costs half of the throughput at most.
        let drained = info.shortest_round_trip.max(round_trip / 2);
        let queue = round_trip.saturating_sub(drained.max(baseline.unwrap_or_default()));

        State::Trial(Trial {
            bytes: (rate * drained.as_secs_f64()).max(BYTES_MIN / 2.0),
            rate,
            goal: round_trip.saturating_sub((queue / 2).clamp(CHANGE_MIN, QUEUEING_MAX)),
            lowest: Duration::MAX,
            until: now + trial_length(round_trip),
            baseline,
        })
    }

    fn judge(
        &mut self,
        trial: Trial,
        info: &TcpInfo,
        bounded: Option<Duration>,
        now: Instant,
    ) -> State {
        let lowest = trial.lowest.min(bounded.unwrap_or(info.round_trip));
        let is_empty = lowest <= info.shortest_round_trip + QUEUEING_TARGET / 2;
        let is_first = trial.baseline.is_none();

        // A trial costs throughput, so it ends as soon as the baseline is known.
        let known = match is_empty {
            true => Some(info.shortest_round_trip),
            false => {
                trial.baseline.filter(|it| lowest <= trial.goal.min(*it + QUEUEING_TARGET / 2))
            }
        };
        if known.is_none() && now < trial.until {
            return State::Trial(Trial { lowest, ..trial });
        }

        if known.is_none() && lowest > trial.goal {
            let pause = self.failure.map_or(PAUSE_MIN, |(_, last)| (2 * last).min(PAUSE_MAX));
            self.failure = is_first.then_some((now, pause));
            return State::Free;
        }

        // The losses so far belong to the queue that has just gone.
        self.period = (now, *info);
        self.failure = None;

        let baseline = known.unwrap_or(lowest).min(lowest);
        State::Bounded(Bound {
            bytes: (trial.rate * (baseline + QUEUEING_TARGET).as_secs_f64()).max(BYTES_MIN),
            baseline,
            proven_rate: trial.rate,
            useful_at: now,
            retrial_at: now + if is_first { RETRIAL_FIRST } else { RETRIAL },
        })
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

impl Bound {
    fn rate(&self, round_trip: Duration) -> f64 {
        self.bytes / round_trip.as_secs_f64()
    }

    fn needs_trial(&self, round_trip: Duration, info: &TcpInfo, now: Instant) -> bool {
        // Only a trial can lower a baseline, and a long queue has no room for a probe.
        let may_probe = round_trip <= info.shortest_round_trip + QUEUEING_TARGET + QUEUEING_MAX;
        let has_slowed = self.rate(round_trip) < RETRIAL_RATE_SHARE * self.proven_rate;
        has_slowed || (now >= self.retrial_at && !may_probe)
    }

    fn probed(self, round_trip: Duration, now: Instant) -> State {
        let bytes = self.bytes + self.rate(round_trip) * PROBE_QUEUEING.as_secs_f64();
        State::Probe {
            bound: Self { bytes, useful_at: now, ..self },
            goal: round_trip + CHANGE_MIN,
            until: now + trial_length(round_trip),
        }
    }

    /// Moves towards [`QUEUEING_TARGET`].
    fn steered(self, round_trip: Duration, now: Instant) -> Self {
        let baseline = self.baseline.min(round_trip);

        // Half a step, because the round trip shows its effect only later.
        let factor = (baseline + QUEUEING_TARGET).div_duration_f64(round_trip).sqrt();
        let bytes = (self.bytes * factor.clamp(0.8, 1.5) + BYTES_STEP).max(BYTES_MIN);
        Self { bytes, baseline, useful_at: now, ..self }
    }
}

fn trial_length(round_trip: Duration) -> Duration {
    (TRIAL_ROUND_TRIPS * round_trip).max(TRIAL_MIN)
}

#[cfg(test)]
mod tests;
