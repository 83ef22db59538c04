//! Model-checks one key against checks by path, old code, second databases, failovers and operators
//! who end journals, and verifies that removing any rule is detected.
//!
//! The shard, the reading of markers and the header's values are the production code. An attempt
//! runs in one step, up to any point: the main model covers attempts that overlap in one database.

#[path = "proof/application.rs"]
mod application;
#[path = "proof/world.rs"]
mod world;

use application::{Code, Ending};
use stateright::{Checker, HasDiscoveries, Model, Property};
use world::{Event, FIRST, SECOND, Step, World};

use super::{AT_MOST_ONCE, REJECTION, SUCCESS};

const NO_CHECK_SKIPPED: &str = "a caller whom a check by path refuses has no effect";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    OrdinaryFirst,
    Prefix,
    PrefixOnlyContinues,
    StandIn,
    AbsenceWaits,
    RestoredKeyLooksFirst,
    DenialKeepsJournal,
    TimelineHoldsJournal,
    ReportsCoverAttempts,
    Declaration,
    LibraryChecksPin,
    PinStays,
    UnmarkedMayHaveRun,
    UnmarkedIsNotStored,
    UnmarkedSuccessStops,
    NeedsComplete,
    LostAdoptsCalls,
    LostKeepsBegan,
    LostRejectionWaits,
    LostSuccessReports,
    LostCallsAreReached,
    BackupKnowsDatabase,
    UnpinnedWaits,
    ReconcilerSkips,
    OperatorEndsJournal,
    CountOutlivesRecord,
    OpenStepsAreSent,
    RevivalNeedsJournal,
    SameBody,
    StartsOver,
}

/// What can happen in one run of the checker.
#[derive(Clone, Copy)]
struct Run {
    /// Whether the journal is declared with `"always"`.
    is_always: bool,
    /// Whether a proxy refuses the caller on the ordinary path, and does not know the prefix.
    is_refused: bool,
    /// Whether workers make the attempts, in place of a gateway.
    has_workers: bool,
    has_two_databases: bool,
    attempts: usize,
    codes: &'static [Code],
    endings: &'static [Ending],
    /// They happen in this order, at any time.
    events: &'static [Event],
    removed: Option<Rule>,
}

impl Run {
    fn has(&self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }
}

const BASE: Run = Run {
    is_always: false,
    is_refused: false,
    has_workers: false,
    has_two_databases: false,
    attempts: 3,
    codes: &[Code::Journaled],
    endings: &[Ending::Success, Ending::Crash(2), Ending::Crash(4), Ending::Error(2)],
    events: &[],
    removed: None,
};
const FLEET: Run = Run {
    has_two_databases: true,
    codes: &[Code::Journaled, Code::OldLibrary, Code::Old, Code::DatabaseDown],
    endings: &[Ending::Success, Ending::Crash(4), Ending::Rejection],
    ..BASE
};
/// It has no old code, which would repeat a rejection's steps if that had lost its marker too.
const DROPPED: Run = Run { codes: &[Code::Journaled, Code::MarkerDropped], ..FLEET };
const ALWAYS: Run = Run {
    is_always: true,
    codes: &[Code::Journaled, Code::MarkerDropped, Code::ProxyError, Code::DatabaseDown],
    ..FLEET
};
const REFUSED: Run = Run {
    is_refused: true,
    codes: &[Code::Journaled, Code::OldLibrary, Code::Old, Code::ProxyError],
    events: &[Event::Failover, Event::Accept, Event::Backup, Event::Restore],
    attempts: 4,
    ..BASE
};
const REFUSED_ALWAYS: Run =
    Run { is_always: true, codes: &[Code::Journaled, Code::ProxyError], ..REFUSED };
const FORCED: Run = Run {
    codes: &[Code::Journaled, Code::Old, Code::ProxyError],
    events: &[Event::Force],
    attempts: 4,
    ..BASE
};
const UPGRADE: Run = Run {
    codes: &[Code::Journaled, Code::OldLibrary, Code::Old, Code::ProxyError],
    events: &[Event::Upgrade],
    attempts: 4,
    ..BASE
};
const RESTORE_AND_ROLLBACK: Run = Run {
    codes: &[Code::Journaled, Code::OldLibrary, Code::Old],
    events: &[Event::Backup, Event::Restore, Event::OldCodeReturns],
    attempts: 4,
    ..BASE
};
const WORKERS: Run = Run { has_workers: true, codes: &[Code::Journaled, Code::Old], ..FLEET };
const CATCH_ALL: Run =
    Run { codes: &[Code::CatchAll, Code::ProxyError], events: &[Event::Complete], ..BASE };
const EARLY_RETURN: Run = Run { codes: &[Code::Journaled, Code::EarlyReturn], ..BASE };
const LOOKUP: Run = Run { events: &[Event::Lookup], ..EARLY_RETURN };
const FAILOVER: Run = Run { events: &[Event::Failover, Event::Accept], attempts: 4, ..BASE };
const SOLD_OUT: Run = Run {
    endings: &[Ending::Success, Ending::Crash(2), Ending::SoldOut, Ending::SoldOutPage],
    ..FAILOVER
};
/// After a crash, only an attempt on the ordinary path begins the lost journal again.
const SOLD_OUT_ALWAYS: Run = Run { is_always: true, ..SOLD_OUT };
/// No attempt crashes, because nothing would then show that a second call had begun.
const UNSHIPPED: Run =
    Run { endings: &[Ending::Success, Ending::Error(4), Ending::Unshipped], ..FAILOVER };
const RESTORE: Run = Run { events: &[Event::Backup, Event::Restore, Event::Failover], ..BASE };
const UNPINNED: Run = Run { events: &[Event::Declare], codes: &[Code::Journaled], ..FLEET };
const UNPINNED_RELEASE: Run = Run { events: &[Event::Declare, Event::Release], ..UNPINNED };
const ABANDON: Run =
    Run { is_always: true, events: &[Event::Abandon, Event::Erase, Event::Expire], ..BASE };
const COMPLETE: Run = Run { events: &[Event::Complete, Event::Forget, Event::Expire], ..BASE };
const BEHIND: Run = Run {
    is_always: true,
    endings: &[Ending::Success, Ending::Error(4), Ending::Rejection],
    events: &[Event::LoseCommits, Event::Accept],
    attempts: 4,
    ..BASE
};
const REJECTIONS: Run = Run {
    endings: &[Ending::Success, Ending::Rejection, Ending::Refund],
    events: &[Event::ChangeBody, Event::Abandon],
    attempts: 4,
    ..BASE
};

impl Model for Run {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        ["", FIRST, SECOND].map(World::with_hint).into()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        world.steps(self, steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(self, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(AT_MOST_ONCE, |_, world: &World| !world.application.has_repeated()),
            Property::always(SUCCESS, |_, world: &World| {
                world.stored != Some(201) || world.application.effects == [1, 1]
            }),
            Property::always(REJECTION, |_, world: &World| match world.stored {
                Some(200 | 404) => world.application.effects == [0, 0],
                Some(303) => world.application.effects[1] == 0,
                _ => true,
            }),
            Property::always(NO_CHECK_SKIPPED, |run: &Self, world: &World| {
                !run.is_refused || world.application.effects == [0, 0]
            }),
            Property::sometimes(
                "the request has its outcome after every event",
                |run: &Self, world: &World| {
                    // A refusal frees the key, so nothing is stored.
                    let has_outcome = run.is_refused || world.stored == Some(201);
                    has_outcome && world.events == run.events.len()
                },
            ),
        ]
    }
}

#[test]
fn invariants_hold() {
    for run in [
        FLEET,
        DROPPED,
        ALWAYS,
        REFUSED,
        REFUSED_ALWAYS,
        FORCED,
        UPGRADE,
        RESTORE_AND_ROLLBACK,
        WORKERS,
        CATCH_ALL,
        EARLY_RETURN,
        LOOKUP,
        FAILOVER,
        SOLD_OUT,
        SOLD_OUT_ALWAYS,
        UNSHIPPED,
        RESTORE,
        UNPINNED,
        UNPINNED_RELEASE,
        ABANDON,
        COMPLETE,
        BEHIND,
        REJECTIONS,
    ] {
        let checker = run.checker().spawn_bfs().join();
        println!("{:?} {:?}: {} states", run.codes, run.events, checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn violation_is_found_without_each_rule() {
    let mut unneeded = Vec::new();
    for (rule, run, invariant) in [
        (Rule::OrdinaryFirst, REFUSED, NO_CHECK_SKIPPED),
        (Rule::PrefixOnlyContinues, REFUSED, NO_CHECK_SKIPPED),
        (Rule::PrefixOnlyContinues, FORCED, AT_MOST_ONCE),
        (Rule::StandIn, REFUSED, NO_CHECK_SKIPPED),
        (Rule::AbsenceWaits, FORCED, AT_MOST_ONCE),
        (Rule::RestoredKeyLooksFirst, RESTORE_AND_ROLLBACK, AT_MOST_ONCE),
        (Rule::DenialKeepsJournal, DROPPED, AT_MOST_ONCE),
        (Rule::TimelineHoldsJournal, ALWAYS, AT_MOST_ONCE),
        (Rule::ReportsCoverAttempts, FAILOVER, AT_MOST_ONCE),
        (Rule::Prefix, FLEET, AT_MOST_ONCE),
        (Rule::Declaration, WORKERS, AT_MOST_ONCE),
        (Rule::LibraryChecksPin, ALWAYS, AT_MOST_ONCE),
        (Rule::PinStays, FLEET, AT_MOST_ONCE),
        (Rule::UnmarkedMayHaveRun, DROPPED, AT_MOST_ONCE),
        (Rule::UnmarkedIsNotStored, FLEET, REJECTION),
        (Rule::UnmarkedSuccessStops, CATCH_ALL, AT_MOST_ONCE),
        (Rule::NeedsComplete, EARLY_RETURN, SUCCESS),
        (Rule::ReconcilerSkips, LOOKUP, SUCCESS),
        (Rule::LostAdoptsCalls, FAILOVER, AT_MOST_ONCE),
        (Rule::LostRejectionWaits, SOLD_OUT_ALWAYS, REJECTION),
        (Rule::LostSuccessReports, SOLD_OUT_ALWAYS, REJECTION),
        (Rule::LostCallsAreReached, UNSHIPPED, REJECTION),
        (Rule::LostKeepsBegan, BEHIND, AT_MOST_ONCE),
        (Rule::BackupKnowsDatabase, RESTORE, AT_MOST_ONCE),
        (Rule::UnpinnedWaits, UNPINNED, AT_MOST_ONCE),
        (Rule::UnpinnedWaits, UNPINNED_RELEASE, AT_MOST_ONCE),
        (Rule::OperatorEndsJournal, ABANDON, SUCCESS),
        (Rule::OperatorEndsJournal, COMPLETE, SUCCESS),
        (Rule::CountOutlivesRecord, ABANDON, SUCCESS),
        (Rule::OpenStepsAreSent, BEHIND, AT_MOST_ONCE),
        (Rule::RevivalNeedsJournal, BEHIND, AT_MOST_ONCE),
        (Rule::SameBody, REJECTIONS, AT_MOST_ONCE),
        (Rule::StartsOver, REJECTIONS, SUCCESS),
    ] {
        let until = HasDiscoveries::AnyOf([invariant].into());
        let checker =
            Run { removed: Some(rule), ..run }.checker().finish_when(until).spawn_bfs().join();
        unneeded.extend(checker.discovery(invariant).is_none().then_some(rule));
    }
    assert_eq!(unneeded, []);
}
