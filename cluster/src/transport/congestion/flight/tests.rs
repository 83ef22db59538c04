use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::timings::PROBE_INTERVAL;

const CONGESTION_WINDOW: usize = 100_000;

/// A connection that always has data, over a link whose round trip was once 80 ms.
struct Sender {
    flight: Flight,
    info: TcpInfo,
    now: Instant,
}

impl Sender {
    fn new() -> Self {
        let shortest_round_trip = Duration::from_millis(80);
        let info = TcpInfo { shortest_round_trip, unsent: 1, ..TcpInfo::default() };
        let now = Instant::now();
        Self { flight: Flight::new(now), info, now }
    }

    /// Returns the mean round trip and rate.
    fn send(&mut self, probes: u32, distance_ms: f64, capacity: f64) -> (Duration, f64) {
        let mut mean = (Duration::ZERO, 0.0);
        for _ in 0..probes {
            let bound = self.flight.bound().filter(|bytes| *bytes < CONGESTION_WINDOW);
            let bytes = bound.unwrap_or(CONGESTION_WINDOW) as f64;
            let round_trip = Duration::from_secs_f64((distance_ms / 1000.0).max(bytes / capacity));
            let rate = bytes / round_trip.as_secs_f64();

            self.now += PROBE_INTERVAL;
            self.info.round_trip = round_trip;
            self.info.held = bytes as u32;
            self.info.acknowledged += (rate * PROBE_INTERVAL.as_secs_f64()) as u64;
            self.flight.adapt(&self.info, bound.map(|_| round_trip), self.now);

            mean = (mean.0 + round_trip / probes, mean.1 + rate / f64::from(probes));
        }
        mean
    }
}

#[test]
fn full_link_keeps_its_rate_and_loses_its_queue_also_on_a_longer_route() {
    for distance_ms in [80, 140] {
        let mut sender = Sender::new();
        sender.send(60, distance_ms as f64, 200_000.0);

        let (round_trip, rate) = sender.send(60, distance_ms as f64, 200_000.0);
        assert!(round_trip < Duration::from_millis(distance_ms + 50), "{round_trip:?}");
        assert!(rate > 180_000.0, "{distance_ms}: {rate}");
    }
}

#[test]
fn steady_bound_keeps_a_link_full_and_ends_on_a_wider_route_of_the_same_round_trip() {
    // Full packets and delayed acknowledgements take longer than the kernel's shortest round trip.
    let mut sender = Sender::new();
    sender.send(60, 100.0, 200_000.0);
    let (_, rate) = sender.send(100, 100.0, 200_000.0);
    assert!(rate > 199_000.0, "{rate}");

    sender.send(28, 140.0, 1e9);
    let (_, rate) = sender.send(20, 140.0, 1e9);
    assert!(rate > 600_000.0, "{rate}");
}

#[test]
fn after_any_history_a_wide_link_is_not_throttled_from_eight_seconds_on() {
    for seed in 0..2000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut sender = Sender::new();
        for _ in 0..random.random_range(1..12) {
            sender.info.resent += random.random_range(0..6);
            let capacity = 10f64.powf(random.random_range(5.2..7.0));
            sender.send(random.random_range(1..12), random.random_range(80.0..300.0), capacity);
        }

        let distance_ms = random.random_range(80.0..300.0);
        sender.send(32, distance_ms, 1e9);

        // The rest is the price of further trials.
        let (round_trip, rate) = sender.send(40, distance_ms, 1e9);
        let share = rate * round_trip.as_secs_f64() / CONGESTION_WINDOW as f64;
        assert!(share > 0.8, "seed {seed}: {share}");
    }
}

#[test]
fn heavy_loss_starts_a_trial_only_behind_a_queue() {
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

    assert!(bound_after(15, 110).is_some_and(|bytes| bytes.abs_diff(8000) < 10));
    assert_eq!(bound_after(15, 82), None);
    assert_eq!(bound_after(3, 110), None);
}

#[test]
fn gap_before_a_longer_route_bounds_only_for_one_trial() {
    let mut sender = Sender::new();
    sender.send(3, 80.0, 1e9);
    sender.info.resent += 20;
    sender.send(1, 140.0, 1e9);
    assert!(sender.flight.bound().is_some());

    sender.send(3, 140.0, 1e9);
    assert_eq!(sender.flight.bound(), None);
}
