//! Tests when a client gets an attempt's result, and when it waits for another attempt.

use super::script::Script;
use super::*;
use crate::journal::Stop;
use crate::journal::fixtures::{always, continued, required, restored, stopped};

const AMBIGUOUS: ClientResponse = ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous);

fn answers_after(journal: Journal, progress: Progress, takeover: bool) -> Vec<ClientResponse> {
    let mut script = Script::sent(journal);
    script.respond(progress);
    script.reply(Outcome::Unknown { takeover });
    script.answers
}

#[test]
fn response_is_early_only_if_the_schedule_says_so() {
    for journal in [None, Some(always())] {
        for responds_early in [false, true] {
            let mut script = Script::begin(responds_early, |claim| {
                claim.journal.take_if(|_| journal.is_none());
            });
            script.send(journal.clone());
            let stored = StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
            script.handle(response(201, Disposition::Store(stored), 0));
            assert_eq!(script.answers == [ClientResponse::Own], responds_early, "{journal:?}");
        }
    }
}

#[test]
fn client_waits_only_after_a_response_that_invites_a_resend() {
    assert_eq!(answers_after(always(), Progress::Failed, true), []);
    assert_eq!(answers_after(always(), Progress::Missed(Miss::NotBegun(403)), true), [AMBIGUOUS]);
    assert_eq!(answers_after(required(Access::Known), Progress::Missed(Miss::Refused), true), []);
}

#[test]
fn client_is_told_at_once_that_its_request_waits_for_an_operator() {
    let blocked = Progress::Marked(Marker::Blocked(None));
    assert_eq!(answers_after(always(), blocked, false), [ClientResponse::Indeterminate]);
    let missed = |takeover| {
        answers_after(required(Access::Known), Progress::Missed(Miss::Unstarted), takeover)
    };
    assert_eq!(missed(false), [ClientResponse::Indeterminate]);
    assert_eq!(missed(true), []);
}

#[test]
fn stop_is_blamed_on_the_attempt_only_after_a_miss_under_an_unstopped_grant() {
    assert_eq!(answers_after(always(), Progress::Failed, false), []);
    let last = stopped(always(), Stop::Unjournaled);
    let miss = Miss::UnmarkedError(500);
    assert_eq!(answers_after(last, Progress::Missed(miss), false), [AMBIGUOUS]);
}

#[test]
fn under_a_false_declaration_only_a_crash_makes_the_client_wait_for_a_marker() {
    let unjournaled = || {
        let mut script = Script::sent(always());
        script.operation.has_journal = Some(false);
        script
    };
    let (mut failed, mut crashed) = (unjournaled(), unjournaled());
    failed.fail(Progress::Failed);
    assert_eq!(failed.answers, [AMBIGUOUS]);

    crashed.crash();
    assert_eq!(crashed.answers, []);
    crashed.sleep();
    assert_eq!(crashed.answers, [ClientResponse::OutcomeUnknown(UnknownCause::Reset)]);
    assert_eq!(crashed.resender.stage, Stage::Finished);
}

#[test]
fn unreachable_api_is_tried_again_only_if_an_earlier_attempt_may_have_run() {
    let after = |journal| {
        let mut script = Script::sent(journal);
        script.upstream(Upstream::Unsent { pooled: false });
        script.reply(Outcome::Released);
        (script.answers, script.resender.attempt.withheld)
    };
    let unreachable = |earlier_may_have_run| ClientResponse::Unreachable { earlier_may_have_run };
    assert_eq!(after(always()), (vec![unreachable(false)], None));
    assert_eq!(after(continued(always())), (vec![], Some(unreachable(true))));
    assert_eq!(after(restored(always())), (vec![], Some(unreachable(true))));
}

#[test]
fn unavailable_shard_is_tried_again_only_by_a_resend_and_unless_the_failure_lasts() {
    let after = |mut script: Script, failure| {
        script.now = Millis::from_secs(2);
        script.fail_submission(failure);
        script.answers
    };
    let unavailable = [ClientResponse::ShardUnavailable];
    assert_eq!(after(Script::resending(false), Failure::Definite), []);
    assert_eq!(after(Script::resending(false), Failure::Lasting), unavailable);
    assert_eq!(after(Script::claiming(|_| {}), Failure::Definite), unavailable);
}

#[test]
fn rejection_of_a_resend_is_reported_as_a_lost_grant() {
    let after = |mut script: Script| {
        script.reply(Outcome::OtherOperation);
        script.answers
    };
    assert_eq!(after(Script::claiming(|_| {})), [ClientResponse::OtherOperation]);
    let lost = ClientResponse::OutcomeUnknown(UnknownCause::GrantLost);
    assert_eq!(after(Script::resending(false)), [lost]);
}

#[test]
fn process_that_must_not_claim_gives_the_client_the_withheld_result() {
    let mut script = Script::sent(always());
    script.fail(Progress::Failed);
    script.sleep();
    script.handle(Input::Prepared(None));
    assert_eq!((script.answers, script.resender.stage), (vec![AMBIGUOUS], Stage::Finished));
}

#[test]
fn abandoned_claim_is_only_settling_unless_a_client_depends_on_its_resend() {
    let is_only_settling = |mut script: Script| {
        assert!(!script.resender.is_only_settling());
        script.wake_at(Millis::from_secs(2));
        script.resender.is_only_settling()
    };
    assert!(is_only_settling(Script::claiming(|_| {})));
    assert!(is_only_settling(Script::resending(true)));
    assert!(!is_only_settling(Script::resending(false)));
}
