use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::types::NodeId;

const LINK: Option<Bottleneck> = Some(Bottleneck::Link([NodeId(1), NodeId(2)]));
const DISK: Option<Bottleneck> = Some(Bottleneck::Disk(NodeId(1)));

const LENGTH: Duration = Duration::from_millis(300);

/// A window and its clock.
struct Timeline {
    window: Window,
    now: Instant,
    asked: f64,
}

impl Timeline {
    fn new() -> Self {
        Self { window: Window::default(), now: Instant::now(), asked: 30_000.0 }
    }

    /// Lets an interval pass. Unless it has `delivered` something, `delay_ms` is a command's age.
    fn pass(&mut self, conditions: Conditions, delivered: usize, delay_ms: u64) {
        let oldest = Some(Duration::from_millis(delay_ms));
        let fastest = oldest.filter(|_| delivered > 0);
        let interval = Interval {
            length: LENGTH,
            delivered,
            asked: self.asked,
            fastest,
            oldest,
            running: Duration::ZERO,
        };

        self.now += LENGTH;
        self.window.adapt(&interval, &conditions, self.now);
    }

    fn stall(&mut self) {
        for ms in (300..6000).step_by(300) {
            self.pass(conditions(0, ms, DISK), 0, ms);
        }
        self.pass(conditions(0, 6000, DISK), 2000, 3000);
        assert!(self.window.limit().is_some(), "completions still queue");
    }

    fn serve(&mut self, intervals: usize) {
        for _ in 0..intervals {
            self.pass(conditions(0, 0, None), 2000, 5);
        }
    }
}

/// Whether these delays, one in each interval, leave the path limited.
fn is_limited(conditions: Conditions, delays_ms: &[u64]) -> bool {
    let mut path = Timeline::new();
    for delay_ms in delays_ms {
        path.pass(conditions, 60_000, *delay_ms);
    }
    path.window.limit().is_some()
}

fn conditions(round_trip_ms: u64, sync_ms: u64, bottleneck: Option<Bottleneck>) -> Conditions {
    let round_trip = Duration::from_millis(round_trip_ms);
    Conditions { round_trip, sync: Duration::from_millis(sync_ms), bottleneck, link_rate: 0.0 }
}

#[test]
fn standing_queue_at_a_link_or_a_disk_limits_a_path() {
    assert!(is_limited(conditions(80, 0, LINK), &[900; 3]));
    assert!(is_limited(conditions(0, 2000, DISK), &[3000; 3]));
}

#[test]
fn other_delays_limit_nothing() {
    assert!(!is_limited(conditions(80, 0, LINK), &[900, 900, 100, 900, 900]), "bursts");
    assert!(!is_limited(conditions(80, 0, LINK), &[160; 9]), "one slow follower");
    assert!(!is_limited(conditions(700, 0, LINK), &[1400; 9]), "distance");
    assert!(!is_limited(conditions(0, 800, DISK), &[1600; 9]), "a slow sync");
    assert!(!is_limited(conditions(80, 0, None), &[3000; 9]), "busy processors");
    assert!(!is_limited(conditions(0, 0, LINK), &[1500; 9]), "a busy region");
}

#[test]
fn light_process_keeps_its_window_while_the_queue_of_a_flood_drains() {
    // A tenth of the link, for two writes that wait for two seconds each.
    const NEEDED: usize = 120_000;

    let flooded = Conditions { link_rate: 300_000.0, ..conditions(80, 0, LINK) };
    let mut path = Timeline::new();
    let mut limit_after = |intervals| {
        (0..intervals).for_each(|_| path.pass(flooded, 3000, 2000));
        path.window.limit().unwrap().bytes
    };
    assert!(limit_after(10) > NEEDED);
    assert!(limit_after(20) < NEEDED / 4, "a queue that stays is everyone's");
}

#[test]
fn flooded_process_keeps_a_window_only_for_its_modest_holders() {
    let flooded = Conditions { link_rate: 300_000.0, ..conditions(80, 0, LINK) };
    let mut path = Timeline { asked: 230_000.0, ..Timeline::new() };
    let mut limit_after = |intervals, delay_ms| {
        (0..intervals).for_each(|_| path.pass(flooded, 20_000, delay_ms));
        path.window.limit().unwrap()
    };

    for limit in [limit_after(10, 2000), limit_after(30, 1000)] {
        assert!(limit.bytes < 120_000 && limit.modest_bytes > 240_000);
    }
    let limit = limit_after(1, 2000);
    assert_eq!(limit.modest_bytes, limit.bytes, "a queue that stays is everyone's");
}

#[test]
fn limit_ends_after_the_queue() {
    let delays = [&[900; 3][..], &[90; 18]].concat();
    assert!(!is_limited(conditions(80, 0, LINK), &delays));
}

#[test]
fn limit_ends_with_each_separate_stall() {
    let mut path = Timeline::new();
    for _ in 0..2 {
        path.stall();
        path.serve(1);
        assert!(path.window.limit().is_none());
        path.serve(15);
    }
}

#[test]
fn queue_that_returns_at_once_keeps_its_limit() {
    let mut path = Timeline::new();
    for _ in 0..2 {
        path.stall();
        path.serve(1);
    }
    assert!(path.window.limit().is_some());
}

#[test]
fn queue_that_drains_gradually_keeps_its_limit() {
    let mut path = Timeline::new();
    path.stall();
    for delay_ms in [2400, 2000, 1600, 1200, 800, 400, 90] {
        path.pass(conditions(80, 0, LINK), 60_000, delay_ms);
    }
    assert!(path.window.limit().is_some());
}

#[test]
fn after_any_history_a_healthy_path_refuses_nothing_from_five_seconds_on() {
    // Each request takes one interval, so this is also what the load holds at a time.
    const DEMAND: usize = 100_000;

    for seed in 0..2000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut path = Timeline::new();
        for _ in 0..random.random_range(1..10) {
            let bottleneck = [None, LINK, DISK][random.random_range(0..3)];
            let conditions = conditions(80, random.random_range(0..2000), bottleneck);
            let delivered = [0, 1000, 1_000_000][random.random_range(0..3)];
            let delay_ms = random.random_range(80..8000);
            for _ in 0..random.random_range(1..30) {
                path.pass(conditions, delivered, delay_ms);
            }
        }

        for interval in 0..35 {
            let admitted = path.window.limit().map_or(DEMAND, |limit| limit.bytes.min(DEMAND));
            if admitted < DEMAND {
                assert!(interval * LENGTH < Duration::from_secs(5), "seed {seed}");
                path.window.note_reached(path.now);
            }
            path.pass(conditions(80, 0, None), admitted, 90);
        }
        assert!(path.window.is_at_rest(), "seed {seed}");
    }
}
