//! Model-checks the rule for copies of a node, with the rules of 0.8.0 and 0.9.0 as its controls.
//!
//! Nodes 2 and 3 have moved with copies of their disks. Any of the five hosts can then start, stop
//! or lose a link, a former host can get a newer copy, and a client pays once. The cluster settles
//! after each event, so the model has no timeouts; `cluster/tests/sim/copies` covers those.
//!
//! `docs/internals/operations.md` states the rule and the limits of these properties.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod copies_model {
    pub(crate) mod explore;
    pub(crate) mod host;
    pub(crate) mod rule;
    pub(crate) mod world;
}

use self::copies_model::explore::{
    COPIES, MAJORITY_SERVES, MOVED, NO_LESS_SAFE, ORIGINALS_RETURN, Search, WITNESS,
};
use self::copies_model::host::Release::{self, Current, V0_8, V0_9};
use self::copies_model::rule::Clause;
use self::copies_model::world::Config;
use self::copies_model::world::Event::{Cut, Heal, Pay, Start, Stop};

const ALL: [&str; 3] = [NO_LESS_SAFE, MAJORITY_SERVES, ORIGINALS_RETURN];

/// The bound on a search that is expected to end at a violation.
const STATES_UNTIL_FOUND: usize = 200_000;

/// A cluster on the current release, whose former hosts have `copies` and reach only the witness.
fn upgraded(copies: Release) -> Config {
    Config {
        witness: Current,
        moved: Current,
        copies,
        copies_reach_moved: false,
        compares_logs: true,
        without: None,
    }
}

fn configs() -> Vec<Config> {
    let releases = [
        [Current, Current, Current],
        [Current, Current, V0_9],
        [Current, Current, V0_8],
        [Current, V0_9, V0_9],
        [Current, V0_8, V0_8],
        [V0_9, Current, V0_9],
        [V0_9, Current, Current],
    ];
    let mut configs = Vec::new();
    for [witness, moved, copies] in releases {
        for copies_reach_moved in [false, true] {
            configs.extend([true, false].map(|compares_logs| Config {
                witness,
                moved,
                copies_reach_moved,
                compares_logs,
                ..upgraded(copies)
            }));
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
            |rule, copies| Search { config: upgraded(copies), rule }.violations_after(events);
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
        let search = Search { config: upgraded(copies), rule: V0_9 };
        let found = search.run(STATES_UNTIL_FOUND, &[property]);
        assert!(found.iter().any(|(name, _)| *name == property), "{property} with {copies:?}");
    }
}

#[test]
fn current_rule_has_all_three_properties() {
    #[expect(clippy::disallowed_methods, reason = "a person asks for a longer search")]
    let is_exhaustive = std::env::var("EXHAUSTIVE").is_ok_and(|value| value == "1");
    let states = if is_exhaustive { 100_000 } else { 3_000 };

    for config in configs() {
        let found = Search { config, rule: Current }.run(states, &ALL);
        assert!(found.is_empty(), "{config:?}: {found:?}");
    }
}

#[test]
fn each_clause_of_the_current_rule_is_needed() {
    let beside_0_9 = Config { witness: V0_9, ..upgraded(Current) };
    let restart = [Pay(0), Start(COPIES), Stop(WITNESS), Start(COPIES)];
    let without = |clause, config| Search {
        config: Config { without: Some(clause), ..config },
        rule: Current,
    };

    for (clause, copies) in [
        (Clause::Examination, V0_8),
        (Clause::Probation, Current),
        (Clause::OnlyWitnessedKeepSeats, Current),
        (Clause::ForksStop, Current),
    ] {
        let found = without(clause, upgraded(copies)).run(STATES_UNTIL_FOUND, &ALL);
        assert!(!found.is_empty(), "{clause:?}");
    }

    // No release prevents this one, so the controls cannot show it.
    assert!(without(Clause::RejectionFences, beside_0_9).executes_again_after(&restart));
    assert!(!Search { config: beside_0_9, rule: Current }.executes_again_after(&restart));
}
