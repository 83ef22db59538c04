//! Tests which requests an operator may resume, pause or repair.

use super::fixtures::*;
use super::*;
use crate::journal::fixtures::*;
use crate::journal::{Access, Journal, Stop};
use crate::steps::StepVerdict::{Again, Happened, NewKey};
use crate::steps::{DecisionStatus, Obstacle, Steering, StepDecision, StepVerdict};

fn with_steps() -> Journal {
    let steps = [call("reserve", "finished"), call("charge", "open"), transaction("order", "open")];
    reported(unpinned(), listing(&steps))
}

fn deciding(step: &str, verdict: StepVerdict) -> Steering {
    Steering::Decide(Box::new(decided_step(step, verdict)))
}

fn obstacle_in(context: &Context, generation: Generation, action: &Steering) -> Option<Obstacle> {
    let record = Record::from(generation);
    steerable(context.now, context.epoch, Some(&record), action).err()
}

fn obstacle(state: State, journal: Journal, action: &Steering) -> Option<Obstacle> {
    obstacle_in(&CONTEXT, resuming(state, journal), action)
}

fn steering(fence: Fence, action: Steering) -> Command {
    Command::Steer { name: name(), fence, action }
}

fn steered(journal: Journal, action: Steering) -> Journal {
    *stored(&resuming(QUEUED, journal), &steering(FENCE, action)).journal.unwrap()
}

#[test]
fn decision_needs_a_step_that_has_its_name_and_is_open() {
    let about = |step: &str| obstacle(QUEUED, with_steps(), &deciding(step, Happened));
    assert_eq!(about("charge"), None);
    assert_eq!(about("reserve"), Some(Obstacle::NotOpen), "it has finished");
    assert_eq!(about("refund"), Some(Obstacle::NotOpen), "only other steps are open");
}

#[test]
fn decision_about_another_start_of_the_step_is_refused() {
    let other = StepDecision { start: "2".to_owned(), ..decided_step("charge", Happened) };
    let action = Steering::Decide(Box::new(other));
    assert_eq!(obstacle(QUEUED, with_steps(), &action), Some(Obstacle::NotOpen));
}

#[test]
fn only_an_unfinished_request_with_a_journal_can_be_steered() {
    let resume = &Steering::Resume;
    for state in [LEASED, OVER, QUEUED] {
        assert_eq!(obstacle(state, unpinned(), resume), None);
    }
    assert_eq!(obstacle(completed(201), unpinned(), resume), Some(Obstacle::Ended));
    for generation in [
        plain(QUEUED),
        resuming(QUEUED, stopped(unpinned(), Stop::Unjournaled)),
        Generation { journal: Some(Box::new(unpinned())), ..held() },
    ] {
        let decision = decided(&generation, &steering(FENCE, Steering::Resume));
        assert_eq!(decision, Decision::keep(Outcome::Conflict));
        assert_eq!(obstacle_in(&CONTEXT, generation, resume), Some(Obstacle::NoJournal));
    }
}

#[test]
fn step_is_decided_only_in_the_queue_and_not_from_a_backups_report() {
    let action = deciding("charge", Happened);
    for state in [LEASED, OVER] {
        assert_eq!(obstacle(state, with_steps(), &action), Some(Obstacle::Running));
    }
    let of_backup = resuming(QUEUED, with_steps());
    assert_eq!(obstacle_in(&QUARANTINED, of_backup, &action), Some(Obstacle::Restored));
}

#[test]
fn decision_waits_for_one_about_another_step_that_may_still_reach_the_journal() {
    let after = |journal: Journal, step: &str, status| {
        let earlier = StepDecision { status, ..decided_step(step, Happened) };
        let journal = changed(journal, |it| it.steps.decision = Some(Box::new(earlier)));
        obstacle(QUEUED, journal, &deciding("charge", Happened))
    };
    let pending = DecisionStatus::Pending;
    assert_eq!(after(with_steps(), "order", pending), Some(Obstacle::OtherDecision));
    assert_eq!(after(with_steps(), "charge", pending), None);
    assert_eq!(after(with_steps(), "order", DecisionStatus::Applied), None);
    assert_eq!(after(stopped(with_steps(), Stop::Blocked(None)), "order", pending), None);
}

#[test]
fn only_a_call_can_get_a_new_key() {
    let of = |step: &str, verdict| obstacle(QUEUED, with_steps(), &deciding(step, verdict));
    assert_eq!(of("charge", NewKey), None);
    assert_eq!(of("order", NewKey), Some(Obstacle::NoKey));
    assert_eq!(of("order", Again), None);
}

#[test]
fn call_is_not_repeated_while_it_may_be_in_flight() {
    let at = |now, verdict| {
        let context = Context { now, ..CONTEXT };
        obstacle_in(&context, resuming(QUEUED, with_steps()), &deciding("charge", verdict))
    };
    for verdict in [Again, NewKey] {
        assert_eq!(at(DRAINING, verdict), Some(Obstacle::Draining(DRAINED)));
        assert_eq!(at(DRAINED, verdict), None);
    }
    assert_eq!(at(DRAINING, Happened), None);
}

#[test]
fn database_is_accepted_only_if_it_is_behind_or_the_only_obstacle() {
    let accept = |state, journal| obstacle(state, journal, &Steering::Accept);
    assert_eq!(accept(QUEUED, blocked(bound(Access::Known), "behind")), None);
    assert_eq!(accept(QUEUED, declined_by_copy()), None);
    assert_eq!(accept(QUEUED, stopped(declined_by_copy(), Stop::WrongDatabase)), None);
    assert_eq!(accept(LEASED, declined_by_copy()), Some(Obstacle::Running));
    for journal in [bound(Access::Known), stopped(declined_by_copy(), Stop::Unmarked)] {
        assert_eq!(accept(QUEUED, journal), Some(Obstacle::NothingToAccept));
    }
}

#[test]
fn accepting_a_database_loses_the_steps_and_keeps_a_pause() {
    for (journal, pin) in [
        (stopped(declined_by_copy(), Stop::WrongDatabase), "a-2"),
        (blocked(bound(Access::Known), "behind"), PINNED),
    ] {
        let after = steered(paused(journal), Steering::Accept);
        assert!(after.is_lost && after.steps.paused_by.is_some());
        assert_eq!((after.stop, after.pin.unwrap().database), (None, pin.to_owned()));
    }
}

#[test]
fn resuming_holds_for_the_generation_and_a_decision_only_for_its_attempt() {
    let generation = Generation { fence: LATER, ..resuming(QUEUED, with_steps()) };
    let is_stale_at = |seen, action| is_stale(&decided(&generation, &steering(seen, action)));
    let fences = [Fence::new(0, 49), FENCE, LATER];
    for action in [Steering::Resume, Steering::Pause("ann".to_owned())] {
        assert_eq!(fences.map(|seen| is_stale_at(seen, action.clone())), [true, false, false]);
    }
    for action in [Steering::Begin, deciding("charge", Happened)] {
        assert_eq!(fences.map(|seen| is_stale_at(seen, action.clone())), [true, true, false]);
    }
}

#[test]
fn decision_takes_a_fence_that_no_attempt_holds_and_resuming_takes_none() {
    let generation = resuming(QUEUED, with_steps());
    let resumed = decided(&generation, &steering(FENCE, Steering::Resume));
    assert_eq!((resumed.outcome, resumed.took_fence), (Outcome::Resolved { fence: FENCE }, false));

    let repaired = decided(&generation, &steering(FENCE, deciding("charge", Happened)));
    assert!(repaired.took_fence);
    let after = written(repaired);
    assert_eq!((after.fence, after.holder, after.state), (NEXT, None, QUEUED));
    assert_eq!(after.journal.unwrap().steps.decision.unwrap().step, "charge");
}

#[test]
fn pause_queues_an_idle_request_and_leaves_a_running_attempt_its_lease() {
    let pause = steering(FENCE, Steering::Pause("ann".to_owned()));
    for (before, expected) in [(OVER, State::Indeterminate { since: NOW }), (LEASED, LEASED)] {
        let after = stored(&resuming(before, unpinned()), &pause);
        assert!(!after.is_resumable());
        assert_eq!(after.state, expected);
    }
}

#[test]
fn request_begins_again_only_if_its_journal_was_found_missing() {
    let after = |stop| steered(stopped(bound(Access::Existing), stop), Steering::Begin).access();
    assert_eq!(after(Stop::Absent), Access::Unused);
    assert_eq!(after(Stop::Unmarked), Access::Existing);
}

#[test]
fn resuming_allows_a_rejection_only_if_that_has_blocked_the_request() {
    let allows = |journal| steered(journal, Steering::Resume).allows_rejection;
    assert!(allows(blocked(lost(unpinned()), "lost")));
    assert!(!allows(blocked(lost(unpinned()), "behind")));
    assert!(allows(Journal { allows_rejection: true, ..lost(unpinned()) }));
}
