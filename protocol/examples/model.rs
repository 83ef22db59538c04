//! Runs the large configurations of the models in `tests/model` and `tests/naming_model`.
//!
//! `model SECONDS [NAME]` explores each run whose name starts with NAME for up to SECONDS, and
//! reports whether it finished.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this example prints a report")]

#[path = "../tests/model/mod.rs"]
mod model;
#[path = "../tests/naming_model/mod.rs"]
mod naming_model;
#[path = "../tests/model/report.rs"]
mod report;

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::thread::available_parallelism;
use std::time::Duration;

use model::config::Config;
use model::runs::{
    CALM, CRASH, DUPLICATE, EARLY, EARLY_OPERATOR, EARLY_RECONCILE, EARLY_RENEWAL, EARLY_RESTORE,
    EARLY_TAKEOVER, EXPIRE, EXPIRE_OPERATOR, FORGET, LISTEN_CRASH, LISTEN_LOSS, LISTEN_RECONCILE,
    LISTEN_SKEW, LOSS, NAP, OPERATOR, OTHER_BODY, PATIENT, RECLAIM, RECLAIM_LOSS, RECONCILE,
    RECONCILE_RACE, REFUSAL, RENEWAL, RENEWAL_LOSS, REPLICA, RESTORE, RESTORE_END,
    RESTORE_TAKEOVER, RETENTION, SKEW, SKEW_LOSS, SLOW, TAKEOVER, TAKEOVER_CRASH, TAKEOVER_LOSS,
    THREE, injected,
};
use model::variant::Variant;
use naming_model::config as naming;
use report::{Bound, Findings, explore};

/// Runs that finish in minutes, followed by runs that can only be partly explored.
const LARGE: &[Config] = &[
    Config { name: "calm", delays: 4, ..CALM },
    Config { name: "other body", delays: 2, losses: 1, ..OTHER_BODY },
    Config { name: "three", delays: 2, ..THREE },
    Config { name: "loss", delays: 2, losses: 1, ..CALM },
    Config { name: "loss, impatient", warm: true, delays: 1, losses: 3, ..LOSS },
    Config { name: "duplicate", delays: 2, duplicates: 2, ..DUPLICATE },
    Config { name: "refusal", delays: 2, losses: 1, ..REFUSAL },
    Config { name: "slow replies", delays: 1, losses: 2, ..SLOW },
    Config { name: "nap", requests: &[0, 0], ..NAP },
    Config { name: "crash", losses: 1, ..CRASH },
    Config { name: "crash twice", delays: 0, crashes: 2, verdicts: 1, duplicates: 1, ..CRASH },
    Config { name: "operator", delays: 1, ..OPERATOR },
    Config { name: "operator, patient", requests: &[0, 0], delays: 2, ..PATIENT },
    Config { name: "operator, loss", losses: 1, ..OPERATOR },
    Config { name: "reconcile", delays: 1, duplicates: 1, ..RECONCILE },
    Config { name: "reconcile, race", delays: 2, lookups: 3, verdicts: 1, ..RECONCILE_RACE },
    Config { name: "takeover", delays: 2, ..TAKEOVER },
    Config { name: "takeover, loss", delays: 1, ..TAKEOVER_LOSS },
    Config { name: "takeover, crash", delays: 1, losses: 1, ..TAKEOVER_CRASH },
    Config { name: "takeover, duplicate", duplicates: 1, ..TAKEOVER_CRASH },
    Config { name: "takeover, renewal", max_execution: 2_000, delays: 1, ..TAKEOVER_LOSS },
    Config { name: "takeover, three", requests: &[0, 0, 0], delays: 1, ..TAKEOVER_CRASH },
    Config { name: "skew", delays: 2, losses: 1, refusals: 1, ..SKEW },
    Config { name: "skew, two", requests: &[0, 0], losses: 1, ..SKEW },
    Config { name: "skew, loss", requests: &[0, 0], ..SKEW_LOSS },
    Config {
        name: "skew, takeover",
        requests: &[0, 0],
        takeover: Some(12_000),
        crashes: 1,
        ..SKEW
    },
    Config { name: "reclaim", losses: 1, ..RECLAIM },
    Config { name: "reclaim, loss", losses: 2, ..RECLAIM_LOSS },
    Config { name: "renewal", losses: 1, ..RENEWAL },
    Config { name: "renewal, loss", losses: 2, ..RENEWAL_LOSS },
    Config { name: "retention", losses: 1, ..RETENTION },
    Config { name: "expire", losses: 1, leaders: &[-500, 500], ..EXPIRE },
    Config { name: "expire, operator", delays: 1, ..EXPIRE_OPERATOR },
    Config { name: "replica", delays: 1, ..REPLICA },
    Config { name: "replica, three", requests: &[0, 0, 0], ..REPLICA },
    Config { name: "forget", requests: &[0, 0, 0], ..FORGET },
    Config { name: "restore", delays: 1, losses: 1, ..RESTORE },
    Config { name: "restore, three", requests: &[0, 0, 0], losses: 1, ..RESTORE },
    Config { name: "restore, end of quarantine", losses: 1, ..RESTORE_END },
    Config { name: "restore, takeover", losses: 1, crashes: 1, ..RESTORE_TAKEOVER },
    Config { crashes: 1, naps: 1, ..LISTEN_LOSS },
    Config { losses: 1, ..LISTEN_SKEW },
    Config { losses: 1, ..LISTEN_RECONCILE },
    Config { leaders: &[-500, 500], ..LISTEN_CRASH },
    Config { losses: 1, ..EARLY },
    Config { delays: 1, ..EARLY_OPERATOR },
    Config { delays: 1, ..EARLY_RECONCILE },
    Config { delays: 2, naps: 1, verdicts: 1, ..EARLY_RENEWAL },
    Config { delays: 1, ends_quarantine: true, ..EARLY_RESTORE },
    Config { delays: 1, ..EARLY_TAKEOVER },
    Config { name: "everything", losses: 1, duplicates: 1, crashes: 1, verdicts: 1, ..CALM },
    Config {
        name: "everything, takeover",
        losses: 1,
        duplicates: 1,
        takeover: Some(12_000),
        ..CRASH
    },
];

/// Returns the large runs, plus a control for each injected bug to show that the bug causes the
/// violation.
fn runs() -> Vec<Config> {
    let mut runs = LARGE.to_vec();
    for variant in Variant::ALL {
        let unbroken = Config { name: "without a variant", variant: None, ..injected(variant).1 };
        if !runs.contains(&unbroken) {
            runs.push(unbroken);
        }
    }
    runs
}

/// The large runs of the naming model.
const NAMING_LARGE: &[naming::Config] = {
    use naming::Config;
    use naming_model::runs::*;
    &[
        Config { other_grants: 1, ..RACE },
        Config { namings: MOVE_TWICE, retirement: false, ..RACE },
        Config { stale_replicas: 1, ..REVERT },
        Config { grants: 2, stale_replicas: 2, retirement: false, ..STALE_REPLICA },
        Config { stale_replicas: 1, other_grants: 0, ..REUSED_NAME },
        Config { stale_replicas: 1, ..SPLIT_NAME },
        Config { other_grants: 1, releases: true, ..MERGED_NAMES },
        Config { namings: MOVE_BACK, concurrency: 1, grants: 3, ..TAKEOVER },
        Config { namings: REUSE, concurrency: 1, grants: 3, ..TAKEOVER },
        Config { concurrency: 2, ..OPERATOR },
        Config { namings: MOVE_TWICE, ..EXPIRY },
        Config { retirement: true, ..ROLLBACK },
        Config { namings: MOVE_TWICE, concurrency: 1, coordinator_failures: 2, ..ROLLBACK },
        Config { namings: MOVE_BACK, retirement: false, ..IMPORT },
        Config { coordinator_failures: 1, ..RESTORE },
        Config { grants: 2, ticks: 1, imports: false, ..RESTORE },
        Config { stale_replicas: 1, imports: false, ..RESTORE },
        Config { ticks: 1, imports: true, ..TORN_BACKUP },
        Config { releases: true, ..RESHARD },
        Config { coordinator_failures: 1, ..SET_RACE },
        Config { lost_replies: true, ..SET_TAKEOVER },
        Config { concurrency: 2, ..SET_STALE_REPLICA },
        Config { other_grants: 1, ..SET_IMPORT },
        Config { coordinator_failures: 1, ..SET_RESTORE },
    ]
};

/// Returns the large runs of the naming model, plus a control for each variant.
fn naming_runs() -> Vec<naming::Config> {
    let mut runs = NAMING_LARGE.to_vec();
    for variant in naming::Variant::ALL {
        let (_, config) = naming_model::runs::detecting(*variant);
        let control = naming::Config { name: "naming, control", variant: None, ..config };
        if !runs.contains(&control) {
            runs.push(control);
        }
    }
    runs
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let seconds = arguments.next().and_then(|seconds| seconds.parse().ok());
    let Some(seconds) = seconds else {
        eprintln!("usage: model SECONDS [NAME] (time limit per run, run name prefix)");
        return ExitCode::from(2);
    };
    let wanted = arguments.next().unwrap_or_default();
    let threads = available_parallelism().unwrap_or(NonZeroUsize::MIN);
    let bound = Bound { states: usize::MAX, time: Duration::from_secs(seconds) };
    let mut fine = true;
    let mut print = |findings: Findings| {
        println!("{findings}");
        fine &= findings.broken.is_empty() && (!findings.complete || findings.missed.is_empty());
    };
    for config in runs().into_iter().filter(|config| config.name.starts_with(&wanted)) {
        print(explore(config.name, config, threads, bound, None));
    }
    for config in naming_runs().into_iter().filter(|config| config.name.starts_with(&wanted)) {
        print(naming_model::explore::explore(config, threads, bound, None));
    }
    if fine { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
