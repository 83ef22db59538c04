use super::Life;
use super::life::{BEGUN, LEASE, claim, done, generation, leader_time, stored};
use crate::command::{Outcome, ShardPosition};
use crate::execution::{ClientResponse, Disposition, Execution, Failure};
use crate::lease::send_window;
use crate::record::OnUnknown;
use crate::time::Millis;

fn early(attempt_no: u32) -> Life {
    let mut life = Life::sent(attempt_no);
    life.execution.allow_early_response();
    life
}

#[test]
fn early_response_precedes_the_commit_which_is_still_retried() {
    let mut life = early(1);
    life.on_response(201, stored(201));
    life.completes();
    life.responses(ClientResponse::Own);
    life.fail(Failure::Indefinite);
    assert!(life.outage(BEGUN + 100 * LEASE, Failure::Definite) > 100);
    life.sleep();
    life.completes();
    life.reply(Outcome::Completed);
    life.ends();
    assert!(!life.execution.has_lost_early_response());
}

#[test]
fn early_response_is_reported_lost_if_the_key_was_resolved() {
    let mut life = early(1);
    life.on_response(201, stored(201));
    life.completes();
    life.responses(ClientResponse::Own);
    let record = Some(Box::new(generation(5, 6, done(BEGUN + LEASE))));
    life.reply(Outcome::Stale { record });
    life.ends();
    assert!(life.execution.has_lost_early_response());
}

#[test]
fn errors_and_releases_wait_for_the_commit() {
    for (status, disposition) in
        [(400, stored(400)), (307, Disposition::Retryable), (200, Disposition::Unknown)]
    {
        let mut life = early(1);
        life.on_response(status, disposition);
        life.submits();
        life.rests();
    }
}

#[test]
fn response_of_a_takeover_waits_for_the_commit() {
    let mut life = early(2);
    life.on_response(201, stored(201));
    life.completes();
    life.rests();
}

#[test]
fn response_waits_for_the_commit_if_the_lease_may_have_ended() {
    let mut life = early(1);
    life.at(BEGUN + send_window(Millis::new(LEASE)).get()).on_response(201, stored(201));
    life.completes();
    life.rests();
}

#[test]
fn response_waits_for_the_commit_once_max_execution_has_ended() {
    let answered_after = |wait| {
        let mut life = early(1);
        life.execution.claim.terms.max_execution = Millis::new(1_000);
        life.at(BEGUN + wait).on_response(201, stored(201));
        life.completes();
        life
    };
    answered_after(999).responses(ClientResponse::Own);
    answered_after(1_000).rests();
}

#[test]
fn early_response_is_not_allowed_with_takeover() {
    let mut claim = claim(LEASE, ShardPosition { time: leader_time(BEGUN), ..Default::default() });
    claim.terms.on_unknown =
        OnUnknown::Takeover { downstream_retention: Millis::from_secs(3600), by_client_key: true };
    let (mut execution, _) = Execution::begin(claim, Millis::new(LEASE), Millis::new(BEGUN));
    let before = execution.clone();
    execution.allow_early_response();
    assert_eq!(execution, before);
}
