//! Tests whether another attempt follows, when it does, and what it costs.

use super::script::Script;
use super::*;
use crate::journal::Stop;
use crate::journal::fixtures::{always, bound, continued, required, stopped};

fn may_resend(journal: Option<Journal>, progress: Progress, has_journal: bool) -> bool {
    let mut script = Script::claiming(|_| {});
    script.resender.journal = journal.map(Box::new);
    script.resender.attempt.progress = Some(progress);
    script.operation.has_journal = Some(has_journal);
    script.resender.may_resend(&script.operation)
}

/// Crashes a request after `crashes` earlier ones, alone or after another request's crash.
fn crashed(crashes: u32, is_alone: bool, limits_crashes: bool) -> Resender {
    let mut script = Script::claiming(|claim| claim.limits_crashes = limits_crashes);
    if !is_alone {
        script.operation.note_crash([9; 16]);
    }
    script.send(Some(Journal { crashes, ..always() }));
    script.crash();
    script.resender
}

#[test]
fn claim_without_a_grant_is_repeated_unless_the_operation_has_no_journal() {
    assert!(may_resend(None, Progress::Failed, true));
    assert!(!may_resend(None, Progress::Failed, false));
}

#[test]
fn attempt_that_was_granted_as_the_last_is_resent_only_after_a_marker() {
    let last = || Some(stopped(always(), Stop::Unjournaled));
    assert!(may_resend(last(), Progress::Marked(Marker::Incomplete), true));
    assert!(!may_resend(last(), Progress::Failed, true));
    assert!(may_resend(Some(always()), Progress::Failed, true));
}

#[test]
fn false_declaration_allows_a_resend_only_if_nothing_has_run() {
    let after = |journal, miss| may_resend(Some(journal), Progress::Missed(miss), false);
    assert!(after(required(Access::Always), Miss::Refused));
    assert!(!after(required(Access::Always), Miss::UnmarkedError(500)));
    assert!(!after(bound(Access::Always), Miss::Refused));
}

#[test]
fn resend_names_its_grant_and_is_suspended_only_under_a_false_declaration() {
    let is_suspended = |access, has_journal| {
        let mut script = Script::sent(required(access));
        script.operation.has_journal = Some(has_journal);
        script.fail(Progress::Missed(Miss::Refused));
        script.resend();
        let claim = script.resender.execution.claim.journal.unwrap();
        assert_eq!(claim.resends, Some(Fence::new(0, 10)));
        claim.is_suspended
    };
    assert!(is_suspended(Access::Always, false));
    assert!(!is_suspended(Access::Always, true));
    assert!(!is_suspended(Access::Ordinary, false));
}

#[test]
fn second_reply_with_the_same_grant_does_not_replace_its_journal() {
    let mut script = Script::sent(always());
    script.grant(Some(continued(always())));
    assert_eq!(script.resender.journal(), Some(&always()));
}

#[test]
fn frozen_replica_is_left_only_while_it_runs_an_attempt_that_would_be_resent() {
    let leaves = |mut script: Script| {
        script.handle(Input::Frozen).contains(&Output::Attempt(Action::CloseUpstream))
    };
    assert!(leaves(Script::sent(always())));
    assert!(!leaves(Script::sent(stopped(always(), Stop::Unjournaled))));
    assert!(!leaves(Script::sent(Journal { unmarked_errors: 3, ..always() })));
    let mut connecting = Script::claiming(|_| {});
    connecting.grant(Some(always()));
    assert!(!leaves(connecting));
}

#[test]
fn empty_budget_delays_every_resend_but_a_requests_first_and_a_detour() {
    let is_delayed = |journal, progress| {
        let mut script = Script::sent(journal);
        script.empty_budget();
        script.fail(progress);
        script.sleep();
        script.is_paused()
    };
    assert!(is_delayed(continued(always()), Progress::Failed));
    assert!(!is_delayed(always(), Progress::Failed));
    assert!(!is_delayed(continued(bound(Access::Known)), Progress::Missed(Miss::Refused)));
}

#[test]
fn detour_does_not_use_up_a_new_requests_free_resend() {
    let is_second_free = |journal, first| {
        let mut script = Script::sent(journal);
        script.fail(first);
        script.resend();
        script.send(Some(continued(required(Access::Known))));
        script.fail(Progress::Failed);
        script.resender.is_paid
    };
    assert!(is_second_free(required(Access::Known), Progress::Missed(Miss::Refused)));
    assert!(!is_second_free(required(Access::Known), Progress::Failed));
    assert!(!is_second_free(continued(required(Access::Known)), Progress::Missed(Miss::Refused)));
}

#[test]
fn only_a_clients_resend_that_was_never_sent_returns_to_the_budget() {
    let is_returned = |mut script: Script| {
        script.empty_budget();
        script.reply(Outcome::Indeterminate);
        script.operation.withdraw(Millis::ZERO)
    };
    assert!(is_returned(Script::resending(false)));
    assert!(!is_returned(Script::resending(true)));
    assert!(!is_returned(Script::claiming(|_| {})));
}

#[test]
fn fifth_crash_stops_a_request_that_is_at_fault_and_limits_its_crashes() {
    assert_eq!(crashed(4, true, true).cause(), Cause::Crashing);
    assert_eq!(crashed(3, true, true).cause(), Cause::Reset);
    assert_eq!(crashed(4, false, true).cause(), Cause::Reset);
    assert_eq!(crashed(4, true, false).cause(), Cause::Reset);
}

#[test]
fn crash_beside_another_extends_the_time_for_resends_up_to_the_tenth() {
    let is_extended =
        |earlier, is_alone| crashed(earlier, is_alone, false).until.unwrap() > Millis::new(MINUTE);
    assert_eq!(
        [1, 2, 9, 10].map(|earlier| is_extended(earlier, false)),
        [false, true, true, false]
    );
    assert!(!is_extended(2, true));
}

#[test]
fn late_response_is_awaited_only_if_no_resend_follows() {
    let timed_out = |has_journal| {
        let second = Millis::from_secs(1);
        let mut script = Script::begin(false, |claim| claim.terms.max_execution = second);
        script.operation.has_journal = Some(has_journal);
        script.send(Some(always()));
        script.wake_at(second);
        script.reply(Outcome::Unknown { takeover: true });
        script
    };
    assert_eq!(timed_out(false).resender.stage, Stage::Attempting);

    let mut script = timed_out(true);
    assert!(script.is_paused());
    script.sleep();
    assert_eq!(script.resender.stage, Stage::Preparing);
}

#[test]
fn jitter_covers_its_whole_range_and_no_more() {
    let mut resender = Script::claiming(|_| {}).resender;
    let spans = Vec::from_iter((0..200).map(|_| resender.jitter(Millis::new(8), 4).get()));
    assert_eq!((spans.iter().min(), spans.iter().max()), (Some(&2), Some(&8)));
}
