//! Model-checks resumed requests, and verifies that removing any rule is detected.
//!
//! One key is used for up to two requests. Their attempts stall and wake at any point, and one
//! that never wakes has crashed. The shards and the marker rule are the production code. The
//! handler specifies `sdk/docs/contract.md`.

#[path = "journal_model/cluster.rs"]
mod cluster;
#[path = "journal_model/config.rs"]
mod config;
#[path = "journal_model/decisions.rs"]
mod decisions;
#[path = "journal_model/handler.rs"]
mod handler;
#[path = "journal_model/proof.rs"]
mod proof;
#[path = "journal_model/stored.rs"]
mod stored;
#[path = "journal_model/world.rs"]
mod world;

use config::{Config, Rule};
use stateright::{Checker, HasDiscoveries, Model, Property};
use world::{Step, World};

const AT_MOST_ONCE: &str = "no effect happens twice";
const SUCCESS: &str = "a success has all its effects";
const REJECTION: &str = "a rejection has no effect, or has refunded it";
const NOTHING_FOLLOWS: &str = "no effect follows a rejection, until the client retries";

impl Model for Config {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend(world.steps(self));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(self, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(AT_MOST_ONCE, |_, world: &World| {
                world.requests.iter().flat_map(|it| it.effects).all(|count| count <= 1)
            }),
            Property::always(SUCCESS, |config: &Self, world: &World| {
                let mut succeeded = world.requests.iter().filter(|it| it.has_succeeded);
                succeeded.all(|it| {
                    let (steps, refunds) = it.effects.split_at(config.steps.len());
                    !steps.contains(&0) && !refunds.contains(&1)
                })
            }),
            Property::always(REJECTION, |config: &Self, world: &World| {
                let is_refunded =
                    |effects: [u8; 3]| config.steps.len() == 2 && effects == [1, 0, 1];
                let mut rejected = world.requests.iter().filter(|it| it.is_rejected);
                rejected.all(|it| it.effects == [0; 3] || is_refunded(it.effects))
            }),
            Property::always(NOTHING_FOLLOWS, |_, world: &World| {
                let mut requests = world.requests.iter();
                requests.all(|it| it.effects_at_rejection.is_none_or(|then| then == it.effects))
            }),
            Property::sometimes("a request succeeds after every event", |config, world: &World| {
                world.has_recovered(config)
            }),
        ]
    }
}

macro_rules! invariants_hold {
    ($($test:ident: $run:ident,)*) => {
        mod invariants_hold {
            use super::*;

            $(#[test]
            fn $test() {
                let checker = config::$run.checker().spawn_bfs().join();
                println!("{} states", checker.unique_state_count());
                checker.assert_properties();
            })*
        }
    };
}

invariants_hold! {
    payment: PAYMENT,
    hook: HOOK,
    three_attempts: THREE_ATTEMPTS,
    deploy: DEPLOY,
    expiry: EXPIRY,
    outage: OUTAGE,
    forget: FORGET,
    operator: OPERATOR,
    crashing: CRASHING,
    late_retry: LATE_RETRY,
    restore: RESTORE,
    restore_and_reuse: RESTORE_AND_REUSE,
    after_quarantine: AFTER_QUARANTINE,
    unsent_after_quarantine: UNSENT,
    renaming: RENAMING,
    resharding: RESHARDING,
    no_journal: NO_JOURNAL,
    resume_removed: RESUME_REMOVED,
    decline: DECLINE,
    refund: REFUND,
    own_key: OWN_KEY,
    concurrent_calls: CONCURRENT,
    payout: PAYOUT,
    early_response: EARLY,
    early_response_and_late_retry: EARLY_AND_LATE,
    mixed_clients: MIXED_CLIENTS,
    correction: CORRECTION,
    late_rejection: LATE_REJECTION,
    late_rejection_and_restore: LATE_REJECTION_AND_RESTORE,
}

macro_rules! violation_is_found {
    ($($test:ident: $rule:ident, $run:ident, $invariant:ident;)*) => {
        mod violation_is_found_without {
            use super::*;

            $(#[test]
            fn $test() {
                let config = Config { removed: Some(Rule::$rule), ..config::$run };
                let until = HasDiscoveries::AnyOf([$invariant].into());
                let checker = config.checker().finish_when(until).spawn_bfs().join();
                checker.assert_any_discovery($invariant);
            })*
        }
    };
}

violation_is_found! {
    marker_for_an_early_response: EarlyOnlyComplete, EARLY, SUCCESS;
    one_since_per_request: OneRequest, PAYMENT, AT_MOST_ONCE;
    journal_kept_after_release: KeptAfterRelease, OPERATOR, AT_MOST_ONCE;
    new_journal_for_later_since: NewRequest, FORGET, SUCCESS;
    unfinished_journal_continued: UnfinishedContinues, LATE_RETRY, AT_MOST_ONCE;
    earlier_since_refused: EarlierRefused, FORGET, AT_MOST_ONCE;
    restored_flag: Restored, RESTORE, AT_MOST_ONCE;
    restored_until_finished: RestoredUntilFinished, UNSENT, AT_MOST_ONCE;
    finished_journal_kept: FinishedKept, EXPIRY, AT_MOST_ONCE;
    unfinished_journal_kept: UnfinishedKept, LATE_RETRY, AT_MOST_ONCE;
    old_request_blocked: OldRequestBlocked, EXPIRY, AT_MOST_ONCE;
    expiry_fixed_at_first_attempt: ExpiryFixed, OUTAGE, AT_MOST_ONCE;
    only_holder_starts: HolderStarts, PAYMENT, REJECTION;
    only_holder_finishes: HolderFinishes, PAYMENT, REJECTION;
    intent_first: IntentFirst, PAYMENT, AT_MOST_ONCE;
    keyless_calls_stop: KeylessStops, PAYMENT, AT_MOST_ONCE;
    old_calls_stop: OldCallStops, EXPIRY, AT_MOST_ONCE;
    one_transaction: OneTransaction, PAYMENT, AT_MOST_ONCE;
    result_after_hook: ResultAfterHook, HOOK, SUCCESS;
    same_steps_before_start: SameStepsToStart, DEPLOY, AT_MOST_ONCE;
    same_steps_before_finish: SameStepsToFinish, PAYMENT, REJECTION;
    error_is_no_result: ErrorIsNoResult, PAYMENT, REJECTION;
    finished_is_closed: FinishedIsClosed, PAYMENT, REJECTION;
    marker_after_takeover: Marker, PAYMENT, REJECTION;
    marker_after_restore: MarkerWhenRestored, RESTORE, REJECTION;
    same_digest: SameDigest, RESTORE_AND_REUSE, SUCCESS;
    withdrawal_only_if_unsent: WithdrawsUnsent, PAYMENT, AT_MOST_ONCE;
    operator_closes_first: OperatorCloses, OPERATOR, REJECTION;
    resend_names_its_grant: ResendNamesGrant, FORGET, AT_MOST_ONCE;
    released_record_under_former_name: ReleasedIsFound, RENAMING, AT_MOST_ONCE;
    released_record_in_draining_set: ReleasedIsFound, RESHARDING, AT_MOST_ONCE;
    quarantine_after_renaming: RenamedIsQuarantined, RENAMING, AT_MOST_ONCE;
    key_without_shard_set: KeyWithoutHome, RESHARDING, AT_MOST_ONCE;
    no_journal_guard: Guard, NO_JOURNAL, AT_MOST_ONCE;
    only_holder_records_errors: HolderFails, DECLINE, REJECTION;
    result_wins_over_error: ResultWins, DECLINE, REJECTION;
    old_client_blocks_on_error: NewKindsBlock, MIXED_CLIENTS, REJECTION;
    old_client_blocks_on_own_key: NewKindsBlock, OWN_KEY, AT_MOST_ONCE;
    step_keeps_its_key: StepKeepsKey, OWN_KEY, AT_MOST_ONCE;
    rollback_is_final_only_at_first: RejectionOnlyFirst, PAYOUT, REJECTION;
    running_step_prevents_finish: RunningStopsFinish, CONCURRENT, SUCCESS;
    journal_kept_after_effects: KeptAfterEffects, LATE_REJECTION, AT_MOST_ONCE;
    new_fence_for_correction: CorrectionTakesFence, CORRECTION, AT_MOST_ONCE;
    one_revival_per_retry: RevivedOnce, LATE_REJECTION, NOTHING_FOLLOWS;
}
