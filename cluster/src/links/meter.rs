//! Measures the link to one peer, and remembers its recent trouble.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::quality::{Deliveries, LOSS_WINDOW, LinkQuality};
use super::{Link, Matrix, detours, millis};
use crate::timings::without_load;
use crate::transport::Delivery;
use crate::types::NodeId;

/// The round trip is the shortest sample of this period, which ignores a busy moment.
const WINDOW: Duration = Duration::from_secs(3);

/// A round trip that doubles is trouble only if it grows by at least this much.
const JUMP_MIN: Duration = Duration::from_millis(50);

/// Shorter trouble is forgotten. It may have been a pause of this process.
const TROUBLE_MIN: Duration = Duration::from_secs(1);

/// The probation of a link after its first trouble, the factor for each repetition, and the limit.
const PROBATION_FIRST: Duration = Duration::from_secs(5);
const PROBATION_GROWTH: u32 = 3;
const PROBATION_MAX: Duration = Duration::from_secs(300);

/// Trouble counts as a repetition until this long after the end of the last probation.
const REPEATS_WITHIN: Duration = Duration::from_secs(60);

/// How long a link must have had a cleaner alternative before it is avoided.
const LOSSY_FOR: Duration = Duration::from_secs(2);

/// What a process knows of a peer apart from the samples.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observation {
    /// Whether the peer is connected and responds.
    pub(crate) is_reachable: bool,
    /// A shorter round trip counts as zero, because it measures the load and not the network.
    pub(crate) noise: Duration,
    pub(crate) delivery: Delivery,
}

#[derive(Default)]
pub(super) struct Meter {
    /// The samples of the last [`WINDOW`], and always the newest.
    samples: VecDeque<(Instant, Duration)>,
    /// The shortest sample ever.
    shortest: Option<Duration>,
    /// `None` while the link is broken.
    current: Option<Duration>,
    last_working: Duration,
    /// When the link broke or became much slower, if it has not recovered.
    troubled_since: Option<Instant>,
    probation: Option<Probation>,
    is_on_probation: bool,
    /// The timeout of the latest poll, if that ended it. The round trip is at least as long.
    pub(super) timed_out: Option<Duration>,
    deliveries: Deliveries,
    /// When the link was last broken, or full of the data with which a node then caught up.
    unsettled_at: Option<Instant>,
    /// Since when another path has had much less loss.
    lossy_since: Option<Instant>,
    is_avoided: bool,
    /// Whether the link is full or lossy now, and when it last answered a poll in that state.
    is_strained: bool,
    strained_at: Option<Instant>,
}

/// The period after a recovery in which placement does not rely on the link.
#[derive(Clone, Copy)]
struct Probation {
    /// The round trip during the trouble.
    troubled: Option<Duration>,
    length: Duration,
    until: Instant,
}

impl Meter {
    pub(super) fn sample(&mut self, round_trip: Duration, now: Instant) {
        self.samples.push_back((now, round_trip));
        self.shortest = Some(self.shortest.map_or(round_trip, |it| it.min(round_trip)));
        self.timed_out = None;
        if self.is_strained {
            self.strained_at = Some(now);
        }
        self.drop_old_samples(now);
    }

    pub(super) fn fail(&mut self, timeout: Option<Duration>) {
        self.timed_out = timeout;
    }

    pub(super) fn observe(&mut self, observation: Observation, now: Instant) {
        self.drop_old_samples(now);

        // Lasting load delays every sample. If it passed for distance, followers would begin to
        // answer, which adds work just when the nodes have none to spare.
        let recent = self.samples.iter().map(|(_, sample)| *sample).min();
        let unloaded = recent.zip(self.shortest).map(|(it, shortest)| without_load(it, shortest));

        let measured = unloaded.map(|it| if it < observation.noise { Duration::ZERO } else { it });
        let working = measured.filter(|_| observation.is_reachable);
        let current = measured.max(self.timed_out).filter(|_| observation.is_reachable);

        if is_much_worse(current, self.current) {
            self.troubled_since.get_or_insert(now);
        } else if is_much_worse(self.current, current) {
            self.recover(now);
        }

        self.current = current;
        self.last_working = working.unwrap_or(self.last_working);
        self.is_on_probation = self.probation.is_some_and(|probation| now < probation.until);

        // What an outage loses says nothing about the link that returns.
        let was_brief = self.troubled_since.is_some_and(|since| now < since + TROUBLE_MIN);
        if current.is_none() && !was_brief {
            self.deliveries = Deliveries::default();
            self.unsettled_at = Some(now);
        } else {
            self.deliveries.record(observation.delivery, now);
        }
    }

    /// Decides whether to avoid the link between these `ends` for its loss.
    pub(super) fn weigh_loss(&mut self, matrix: &Matrix, ends: [NodeId; 2], now: Instant) {
        let [own, peer] = ends;
        self.is_strained = matrix.is_full(own, peer) || matrix.packets(own, peer).are_lossy();

        // A node that catches up fills any link, and a new leader would begin its transfer again.
        let is_unsettled = self.unsettled_at.is_some_and(|at| now < at + LOSS_WINDOW);
        if is_unsettled && ends.iter().any(|node| matrix.is_catching_up(*node)) {
            self.unsettled_at = Some(now);
        }

        let is_worse = match self.is_avoided {
            true => detours::is_still_worse(matrix, ends),
            false => {
                !is_unsettled
                    && self.deliveries.is_losing(now)
                    && detours::has_cleaner_path(matrix, ends)
            }
        };
        if is_worse {
            self.is_avoided = now >= *self.lossy_since.get_or_insert(now) + LOSSY_FOR;
        } else if let Some(since) = self.lossy_since.take()
            && std::mem::take(&mut self.is_avoided)
        {
            self.begin_probation(None, since, now);
        }
    }

    pub(super) fn was_strained(&self, now: Instant) -> bool {
        self.strained_at.is_some_and(|at| now < at + LOSS_WINDOW)
    }

    pub(super) fn quality(&self) -> LinkQuality {
        self.deliveries.quality(self.is_avoided)
    }

    /// The round trip when the link last worked.
    pub(super) fn round_trip(&self) -> Duration {
        self.last_working
    }

    pub(super) fn link(&self) -> Link {
        let assumed = match self.probation.filter(|_| self.is_on_probation) {
            _ if self.is_avoided => None,
            Some(probation) => probation.troubled.zip(self.current).map(|(was, is)| was.max(is)),
            None => self.current,
        };
        Link { round_trip_ms: self.current.map(millis), assumed_ms: assumed.map(millis) }
    }

    fn recover(&mut self, now: Instant) {
        let lasted = |since: &Instant| now.saturating_duration_since(*since) >= TROUBLE_MIN;
        if let Some(since) = self.troubled_since.take().filter(lasted) {
            self.begin_probation(self.current, since, now);
        }
    }

    fn begin_probation(&mut self, troubled: Option<Duration>, since: Instant, now: Instant) {
        let length = match self.probation {
            Some(last) if since < last.until + REPEATS_WITHIN => {
                (last.length * PROBATION_GROWTH).min(PROBATION_MAX)
            }
            _ => PROBATION_FIRST,
        };
        self.probation = Some(Probation { troubled, length, until: now + length });
        self.is_on_probation = true;
    }

    fn drop_old_samples(&mut self, now: Instant) {
        let is_old = |(at, _): &(Instant, Duration)| now.saturating_duration_since(*at) > WINDOW;
        while self.samples.len() > 1 && self.samples.front().is_some_and(is_old) {
            self.samples.pop_front();
        }
    }
}

fn is_much_worse(round_trip: Option<Duration>, than: Option<Duration>) -> bool {
    let Some(than) = than else { return false };
    round_trip.is_none_or(|it| it > 2 * than && it >= than + JUMP_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls a link ten times a second. Returns each change of its state, with the second.
    fn changes(seconds: u64, round_trip_ms: impl Fn(u64) -> Option<u64>) -> Vec<(u64, Link)> {
        let mut meter = Meter::default();
        let start = Instant::now();
        let mut states = Vec::from_iter((0..seconds * 10).map(|tenth| {
            let (now, sample) = (start + Duration::from_millis(tenth * 100), round_trip_ms(tenth));
            if let Some(sample) = sample {
                meter.sample(Duration::from_millis(sample), now);
            }
            meter.observe(
                Observation { is_reachable: sample.is_some(), ..Observation::default() },
                now,
            );
            (tenth / 10, meter.link())
        }));
        states.dedup_by_key(|(_, link)| *link);
        states
    }

    fn link(round_trip_ms: Option<u32>, assumed_ms: Option<u32>) -> Link {
        Link { round_trip_ms, assumed_ms }
    }

    #[test]
    fn a_busy_moment_changes_nothing() {
        let spiky = |tenth| Some(if tenth % 25 == 0 { 80 } else { 900 });
        assert_eq!(changes(30, spiky), [(0, link(Some(80), Some(80)))]);
    }

    #[test]
    fn lasting_load_does_not_make_a_nearby_peer_distant() {
        let latest = |first, later| {
            let states = changes(60, |tenth| Some(if tenth < 10 { first } else { later }));
            states.last().unwrap().1.round_trip_ms
        };
        assert_eq!(latest(1, 30), Some(0));
        assert_eq!(latest(1, 80), Some(80), "no load explains that much");
        assert_eq!(latest(20, 30), Some(30), "this peer was never nearby");
    }

    #[test]
    fn a_slow_link_shows_within_seconds_and_is_trusted_only_later() {
        let slow = |tenth| Some(if (100..200).contains(&tenth) { 600 } else { 80 });
        let (fast, slowed) = (link(Some(80), Some(80)), link(Some(600), Some(600)));
        let recovered = link(Some(80), Some(600));
        assert_eq!(changes(30, slow), [(0, fast), (13, slowed), (20, recovered), (25, fast)]);
    }

    #[test]
    fn probation_grows_while_the_trouble_repeats() {
        let is_cut = |second| [10, 22, 34, 200].iter().any(|at| (*at..at + 3).contains(&second));
        let states = changes(220, |tenth| (!is_cut(tenth / 10)).then_some(80));
        let trusted = states.iter().filter(|(_, link)| link.assumed_ms.is_some());
        assert_eq!(Vec::from_iter(trusted.map(|(second, _)| *second)), [0, 18, 82, 208]);
    }

    #[test]
    fn neither_a_first_connection_nor_a_brief_silence_starts_a_probation() {
        let is_silent = |tenth| tenth < 50 || (100..105).contains(&tenth);
        let states = changes(20, |tenth| (!is_silent(tenth)).then_some(80));
        assert!(states.iter().all(|(_, link)| link.assumed_ms == link.round_trip_ms), "{states:?}");
    }
}
