//! Model-checks the rule for copies of a node, with the rules of 0.8.0, 0.9.0 and 0.10.0 as its
//! controls.
//!
//! Nodes 2 and 3 have moved with copies of their disks. Any of the five hosts can then start, stop
//! or lose a link, a former host can get a newer copy, a node can return to that copy, and a client
//! pays once. A process judges another's log only by its report and by the checksums that it has
//! kept itself. The cluster settles after each event, so the model has no timeouts, and it has no
//! operator; `cluster/tests/sim/copies` covers those.
//!
//! `docs/internals/operations.md` states the rule and the limits of these properties.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod copies_model {
    pub(crate) mod explore;
    pub(crate) mod host;
    pub(crate) mod report;
    pub(crate) mod rule;
    pub(crate) mod world;
}

use std::fmt::Write;

use self::copies_model::explore::{
    COPIES, COPY_WITHOUT_PEER, GAP_REPORTED, MAJORITY_SERVES, MOVE_UNDER_TRAFFIC,
    MOVE_WITHOUT_WITNESS, MOVED, NO_LESS_SAFE, NO_NEEDLESS_STOP, ORIGINALS_RETURN, Search, WITNESS,
};
use self::copies_model::host::Release::{self, Current, V0_8, V0_9, V0_10};
use self::copies_model::rule::Clause;
use self::copies_model::world::Config;
use self::copies_model::world::Event::{self, Cut, Heal, Pay, Revert, Serve, Start, Stop};

const ALL: [&str; 5] =
    [NO_LESS_SAFE, GAP_REPORTED, NO_NEEDLESS_STOP, MAJORITY_SERVES, ORIGINALS_RETURN];

/// The bound on a search that is expected to end at a violation.
const STATES_UNTIL_FOUND: usize = 200_000;

/// A cluster on the current release, whose former hosts have `copies` and reach only the witness.
fn upgraded(copies: Release) -> Config {
    Config {
        witness: Current,
        moved: Current,
        copies,
        copies_reach_moved: false,
        ignores_accounts: false,
        outdates_copies: false,
        without: None,
    }
}

fn configs() -> Vec<Config> {
    let releases = [
        [Current, Current, Current],
        [Current, Current, V0_10],
        [Current, Current, V0_9],
        [Current, Current, V0_8],
        [Current, V0_10, V0_10],
        [V0_10, Current, Current],
        [Current, V0_9, V0_9],
        [Current, V0_8, V0_8],
        [V0_9, Current, V0_9],
        [V0_9, Current, Current],
    ];
    let mut configs = Vec::new();
    for [witness, moved, copies] in releases {
        for copies_reach_moved in [false, true] {
            configs.push(Config { witness, moved, copies_reach_moved, ..upgraded(copies) });
        }
    }
    configs
}

#[test]
fn three_known_schedules_break_the_rule_of_0_9_and_not_the_current_one() {
    let restart = [Pay(0), Start(COPIES), Stop(WITNESS), Start(COPIES)];
    let boot = [Pay(0), Start(COPIES)];
    let partition = [Pay(0), Start(COPIES), Cut(WITNESS, MOVED), Heal(WITNESS, MOVED)];

    for (copies, events, property) in [
        (V0_9, &restart[..], NO_LESS_SAFE),
        (V0_8, &boot, NO_LESS_SAFE),
        (V0_9, &partition, MAJORITY_SERVES),
    ] {
        let violations =
            |rule, copies| Search::new(upgraded(copies), rule).violations_after(events);
        // The copies of 0.9.0 become those of 0.8.0 in the control.
        let same = if copies == V0_9 { Current } else { copies };
        assert!(violations(V0_9, same).contains(&property), "{events:?}");
        assert_eq!(violations(Current, copies), [""; 0], "{events:?}");
        assert_eq!(violations(Current, Current), [""; 0], "{events:?}");
    }
}

#[test]
fn search_finds_those_faults_in_the_rule_of_0_9() {
    for (copies, property) in [
        (Current, NO_LESS_SAFE),
        (V0_8, NO_LESS_SAFE),
        (Current, MAJORITY_SERVES),
        (Current, ORIGINALS_RETURN),
    ] {
        let search = Search::new(upgraded(copies), V0_9);
        let found = search.run(STATES_UNTIL_FOUND, &[property]);
        assert!(found.iter().any(|(name, _)| *name == property), "{property} with {copies:?}");
    }
}

/// How a copy gets an account with the real cluster's grants, and how it then meets a witness.
const FALSE_ACCOUNTS: [(&[&[Event]], &[Event]); 3] = [
    (&[COPY_WITHOUT_PEER], &[Start(WITNESS), Start(MOVED), Revert(4)]),
    (
        &[MOVE_UNDER_TRAFFIC],
        &[Stop(WITNESS), Serve(1), Start(WITNESS), Stop(WITNESS), Start(COPIES), Start(WITNESS)],
    ),
    (&[MOVE_WITHOUT_WITNESS], &[Start(WITNESS), Start(COPIES)]),
];

#[test]
fn false_accounts_stop_a_cluster_of_0_10_and_only_alert_the_current_one() {
    for (opening, ending) in FALSE_ACCOUNTS {
        let events = [opening[0], ending].concat();
        let released = Search::new(upgraded(Current), V0_10);
        assert!(released.stops_after(&events), "{events:?}");

        for copies in [Current, V0_10] {
            let search = Search::new(upgraded(copies), Current);
            assert!(!search.stops_after(&events), "{events:?}");
            assert!(search.alerts_after(&events), "{events:?}");
        }
    }
}

#[test]
fn search_finds_each_needless_stop_in_the_rule_of_0_10() {
    for (openings, _) in FALSE_ACCOUNTS {
        let search = Search { openings, ..Search::new(upgraded(Current), V0_10) };
        let found = search.run(STATES_UNTIL_FOUND, &[NO_NEEDLESS_STOP]);
        assert!(found.iter().any(|(name, _)| *name == NO_NEEDLESS_STOP), "{openings:?}");
    }
}

#[test]
fn second_cluster_stops_the_originals_within_the_checksums_and_is_reported_beyond_them() {
    let search = Search::new(upgraded(Current), Current);
    let second_cluster = [Cut(WITNESS, COPIES), Start(COPIES), Pay(3)];

    let within = [&second_cluster[..], &[Heal(WITNESS, COPIES)]].concat();
    assert!(search.stops_after(&within) && !search.executes_again_after(&within));

    let beyond = [&second_cluster[..], &[Serve(0), Heal(WITNESS, COPIES)]].concat();
    assert!(search.alerts_after(&beyond) && search.executes_again_after(&beyond));
}

#[test]
fn current_rule_has_all_properties() {
    #[expect(clippy::disallowed_methods, reason = "a person asks for a longer search")]
    let is_exhaustive = std::env::var("EXHAUSTIVE").is_ok_and(|value| value == "1");
    let states = if is_exhaustive { 100_000 } else { 3_000 };

    let mut violations = String::new();
    for config in configs() {
        for (property, steps) in Search::new(config, Current).run(states, &ALL) {
            writeln!(violations, "{property}: {config:?}: {steps:?}").unwrap();
        }
    }
    assert!(violations.is_empty(), "{violations}");
}

#[test]
fn each_clause_of_the_current_rule_is_needed() {
    let beside_0_9 = Config { witness: V0_9, ..upgraded(Current) };
    let restart = [Pay(0), Start(COPIES), Stop(WITNESS), Start(COPIES)];
    let without = |clause, config| Search::new(Config { without: Some(clause), ..config }, Current);

    for (clause, copies) in [
        (Clause::Examination, V0_8),
        (Clause::Probation, Current),
        (Clause::OnlyWitnessedKeepSeats, Current),
        (Clause::ForksStop, Current),
    ] {
        let found = without(clause, upgraded(copies)).run(STATES_UNTIL_FOUND, &ALL);
        assert!(!found.is_empty(), "{clause:?}");
    }

    let beside_0_10 = Config { witness: V0_10, ..upgraded(Current) };
    let search = without(Clause::AccountWithheld, beside_0_10);
    assert!(!search.run(STATES_UNTIL_FOUND, &[NO_NEEDLESS_STOP]).is_empty());

    // No release prevents this one, so the controls cannot show it.
    assert!(without(Clause::RejectionSidelines, beside_0_9).executes_again_after(&restart));
    assert!(!Search::new(beside_0_9, Current).executes_again_after(&restart));
}
