//! Deterministic simulation: whole clusters on one thread, with simulated time, network and disks.
//! Each seed produces a history that is checked. See docs/internals/testing.md.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test that cannot go on has failed, and says so"
)]

mod answers;
mod background;
mod backups;
mod checks;
mod clocks;
mod copies;
mod gateway;
mod history;
mod injected_bugs;
mod leaders;
mod logs;
mod movers;
mod nearby;
mod nemesis;
mod post;
mod recovery;
mod regions;
mod renaming;
mod resends;
mod run;
mod scenes;
mod upstream;
mod worker;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use self::checks::Violation;
use self::history::What;
use self::nemesis::Fault;

/// Reads an environment variable.
fn text(name: &str) -> Option<String> {
    #[expect(clippy::disallowed_methods, reason = "a person asks for more seeds, or for one again")]
    std::env::var(name).ok()
}

/// Reads a numeric environment variable.
fn setting(name: &str) -> Option<u64> {
    let text = text(name)?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// How often a test repeats itself: `usual` times, or `exhaustive` times with `EXHAUSTIVE=1`.
fn repetitions(usual: u64, exhaustive: u64) -> u64 {
    if text("EXHAUSTIVE").as_deref() == Some("1") { exhaustive } else { usual }
}

/// Coverage accumulated over all runs.
#[derive(Default)]
struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

impl Coverage {
    fn add(&mut self, events: &[history::Event]) {
        for event in events {
            let what = match &event.what {
                What::Installed(fault) => *fault,
                What::Executed(_) => "executed",
                What::Responded { result: history::ClientResult::Own { .. }, .. } => {
                    "told its own answer"
                }
                What::Responded { result: history::ClientResult::Replay { .. }, .. } => "replayed",
                What::Responded { result: history::ClientResult::InProgress, .. } => "in progress",
                What::Responded { result: history::ClientResult::Reused, .. } => "reused",
                What::Responded { result: history::ClientResult::Indeterminate, .. } => {
                    "indeterminate"
                }
                What::Responded { .. } => "told nothing",
                What::Operator { .. } => "operator",
                What::Read { .. } => "read",
                What::Leads { .. } => "led",
                _ => continue,
            };
            *self.counts.entry(what).or_default() += 1;
        }
    }

    fn missing(&self) -> Vec<&'static str> {
        let kinds = ["executed", "replayed", "in progress", "reused", "indeterminate", "operator"];
        let kinds = kinds.into_iter().chain([movers::MOVED, "resent"]);
        let needed = Fault::ALL.into_iter().map(Fault::name).chain(kinds);
        needed.filter(|kind| !self.counts.contains_key(kind)).collect()
    }
}

/// Runs seeds on all cores. Returns the coverage and each failing seed's violations.
fn run_all(seeds: std::ops::Range<u64>) -> (Coverage, BTreeMap<u64, Vec<Violation>>) {
    let (next, end) = (AtomicU64::new(seeds.start), seeds.end);
    let coverage = Mutex::new(Coverage::default());
    let failed = Mutex::new(BTreeMap::new());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            let outcome = run::simulate(seed);
            let violations = checks::check(&outcome);
            coverage.lock().unwrap().add(&outcome.events);
            if !violations.is_empty() {
                println!("seed {seed}: {} (SIM_SEED={seed} shows it)", violations[0]);
                failed.lock().unwrap().insert(seed, violations);
            }
        }
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    (coverage.into_inner().unwrap(), failed.into_inner().unwrap())
}

/// `SIM_SEEDS=5000` sets the seed count and `SIM_FIRST=1000` the first seed. `SIM_SEED=17` runs one
/// seed and prints its history. `SIM_LOG=cluster=info` adds node logs.
#[test]
fn no_seed_breaks_a_rule() {
    if let Some(seed) = setting("SIM_SEED") {
        return show(seed);
    }
    let first = setting("SIM_FIRST").unwrap_or(1);
    let seeds = first..first + setting("SIM_SEEDS").unwrap_or(repetitions(32, 100));
    let (coverage, failed) = run_all(seeds);
    println!("{:#?}", coverage.counts);
    let mut complaint = String::new();
    for (seed, violations) in &failed {
        for violation in violations.iter().take(3) {
            writeln!(complaint, "seed {seed}: {violation}").unwrap();
        }
    }
    assert!(
        failed.is_empty(),
        "\n{complaint}run one again: SIM_SEED=17 cargo test -p oncegate-cluster --test sim"
    );
    assert_eq!(coverage.missing(), [""; 0], "what was never there was not tested");
}

#[test]
fn no_seed_breaks_a_rule_across_regions() {
    let first = run::FIRST_REGIONAL_SEED;
    let (_, failed) = run_all(first..first + repetitions(6, 100));
    assert_eq!(Vec::from_iter(failed.keys()), [&0; 0], "run one again with SIM_SEED");
}

fn show(seed: u64) {
    if let Some(filter) = text("SIM_LOG") {
        logs::print(&filter);
    }
    let outcome = run::simulate(seed);
    for event in &outcome.events {
        println!("{event}");
    }
    let violations = checks::check(&outcome);
    violations.iter().for_each(|violation| println!("BROKEN {violation}"));
    assert!(violations.is_empty(), "seed {seed} breaks {} rules", violations.len());
}

/// In these runs, cluster time is set back while a leader has an uncommitted entry, or a claim is
/// dated by a clock that is days ahead of the leader's.
#[test]
fn conflicting_cluster_times_block_no_shard_or_key() {
    for seed in [2457, 2543, 2879, 4926] {
        let violations = checks::check(&run::simulate(seed));
        assert!(violations.is_empty(), "seed {seed}: {}", violations[0]);
    }
}

#[test]
fn a_seed_gives_the_same_history_twice() {
    for seed in [1, 2, 3] {
        let (one, two) = (run::simulate(seed), run::simulate(seed));
        for (first, second) in one.events.iter().zip(&two.events) {
            assert_eq!(first, second, "seed {seed}");
        }
        assert_eq!(one.events.len(), two.events.len(), "seed {seed}");
        // Task scheduling must be identical too.
        assert_eq!(one.steps, two.steps, "seed {seed}");
        assert_ne!(one.steps, run::simulate(seed + 100).steps, "seeds differ");
    }
}

#[test]
fn a_run_frees_its_memory() {
    // The first run in a process also builds static tables, such as 26 MB for Raft's histograms.
    run::simulate(1);
    let allocations = allocation_counter::measure(|| drop(run::simulate(1)));
    assert!(allocations.bytes_current < 64 << 10, "{allocations:?}");
}
