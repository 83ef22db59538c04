use super::Life;
use super::life::{BEGUN, LEASE, MAX_EXECUTION, RESPONSE_TIMEOUT, granted, leader_time, stored};
use crate::command::Outcome;
use crate::execution::{
    Action, ClientResponse, Disposition, Event, Failure, UnknownCause, Upstream,
};
use crate::lease::send_window;
use crate::time::Millis;

/// When the first renewal is due.
const THIRD: u64 = BEGUN + LEASE / 3;

fn renewed(life: &Life) -> Outcome {
    Outcome::Renewed { lease_until: leader_time(life.now + LEASE) }
}

#[test]
fn execution_claims_runs_completes_and_then_responds() {
    let mut life = Life::begin();
    life.claims();
    life.at(BEGUN + 5).reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { attempt_no: 1, fresh: false, .. }));
    life.at(BEGUN + 8).upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
    // The lease is renewed while the upstream works.
    life.sleep();
    assert_eq!(life.now, THIRD);
    life.renews();
    life.reply(renewed(&life));
    life.at(THIRD + 100).on_response(201, stored(201));
    // Nothing reaches the client before the outcome is durable.
    life.completes();
    life.rests();
    life.reply(Outcome::Completed);
    life.ends_with(ClientResponse::Own);
}

#[test]
fn nothing_is_sent_without_a_fresh_permission() {
    let mut life = Life::granted(1);
    let send_before = BEGUN + send_window(Millis::new(LEASE)).get();
    // Connecting times out, so the unused grant is released.
    life.sleep();
    assert_eq!(life.now, send_before);
    assert_eq!(life.next(), Action::CloseUpstream);
    life.releases();
    // A connection that becomes ready later is not used.
    life.upstream(Upstream::Ready);
    life.rests();
    life.reply(Outcome::Released);
    life.ends_with(ClientResponse::Unreachable { earlier_may_have_run: false });
}

#[test]
fn renewals_do_not_prolong_the_time_to_send() {
    let mut life = Life::sent(1);
    life.sleep();
    life.renews();
    life.reply(renewed(&life));
    // The pooled connection turns out to be dead.
    life.at(BEGUN + LEASE).upstream(Upstream::Unsent { pooled: true });
    assert!(matches!(life.next(), Action::Connect { fresh: true, .. }));
    assert_eq!(life.next(), Action::CloseUpstream);
    life.releases();
}

#[test]
fn a_dead_pooled_connection_is_replaced_once() {
    let mut life = Life::sent(1);
    life.upstream(Upstream::Unsent { pooled: true });
    assert!(matches!(life.next(), Action::Connect { fresh: true, .. }));
    life.upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
    life.upstream(Upstream::Unsent { pooled: true });
    life.releases();
    life.reply(Outcome::Released);
    life.ends_with(ClientResponse::Unreachable { earlier_may_have_run: false });
}

#[test]
fn an_upstream_that_refuses_connections_releases_the_claim() {
    for (attempt_no, earlier_may_have_run) in [(1, false), (2, true)] {
        let mut life = Life::granted(attempt_no);
        life.upstream(Upstream::Unsent { pooled: false });
        life.releases();
        // The client does not wait for an unavailable shard.
        life.fail(Failure::Indefinite);
        life.responses(ClientResponse::Unreachable { earlier_may_have_run });
        life.sleep();
        life.releases();
        life.reply(Outcome::Released);
        life.ends();
    }
}

#[test]
fn response_before_the_send_permission_is_ignored() {
    let mut life = Life::granted(1);
    life.on_response(201, stored(201));
    life.upstream(Upstream::Broken);
    life.rests();
}

#[test]
fn failing_renewals_do_not_end_the_execution() {
    let mut life = Life::sent(1);
    life.sleep();
    life.renews();
    life.fail(Failure::Indefinite);
    // The outage lasts until after the client's deadline and the end of the lease.
    let tries = life.outage(BEGUN + RESPONSE_TIMEOUT, Failure::Indefinite);
    assert!((8..40).contains(&tries), "renewals are repeated, with pauses: {tries}");
    life.handle(Event::Wake);
    life.responses(ClientResponse::OutcomePending);
    life.at(BEGUN + RESPONSE_TIMEOUT + 1).on_response(201, stored(201));
    life.completes();
    life.reply(Outcome::Completed);
    life.ends();
}

#[test]
fn a_refused_renewal_ends_the_renewals_and_not_the_execution() {
    let mut life = Life::sent(1);
    life.sleep();
    life.renews();
    life.reply(Outcome::Stale { record: None });
    life.rests();
    life.sleep();
    assert_eq!(life.now, BEGUN + RESPONSE_TIMEOUT, "nothing is due before the client's deadline");
    life.responses(ClientResponse::OutcomePending);
    life.on_response(201, stored(201));
    life.completes();
}

#[test]
fn the_longest_execution_ends_as_unknown_with_the_connection_open() {
    let mut life = renewing_until_timed_out();
    life.reply(Outcome::Unknown { takeover: false });
    // The last renewal was submitted at most a third of a lease ago.
    life.sleep();
    let timed_out = BEGUN + MAX_EXECUTION;
    assert!(life.now > timed_out + LEASE / 2 && life.now <= timed_out + LEASE);
    assert_eq!(life.next(), Action::CloseUpstream);
    life.ends();
}

#[test]
fn late_complete_response_is_still_stored() {
    // The response may arrive before or after the shard acknowledges the unknown outcome.
    for unknown_is_definite in [false, true] {
        let mut life = renewing_until_timed_out();
        if unknown_is_definite {
            life.reply(Outcome::Unknown { takeover: false });
        }
        life.at(life.now + 100).on_response(201, stored(201));
        life.completes();
        life.reply(Outcome::Completed);
        life.ends();
    }
}

#[test]
fn late_response_that_is_not_an_outcome_changes_nothing() {
    for disposition in [Disposition::Retryable, Disposition::Unknown] {
        let mut life = renewing_until_timed_out();
        life.on_response(503, disposition);
        life.rests();
        life.fail(Failure::Indefinite);
        life.sleep();
        life.says_unknown();
        life.reply(Outcome::Unknown { takeover: false });
        life.ends();
    }
    let mut life = renewing_until_timed_out();
    life.reply(Outcome::Unknown { takeover: false });
    life.upstream(Upstream::Broken);
    life.ends();
}

#[test]
fn the_connection_is_closed_when_the_lease_has_ended_long_ago() {
    let mut life = Life::sent(1);
    life.sleep();
    life.renews();
    life.reply(Outcome::Stale { record: None });
    life.sleep();
    life.responses(ClientResponse::OutcomePending);
    life.sleep();
    assert_eq!(life.now, BEGUN + MAX_EXECUTION);
    life.says_unknown();
    assert_eq!(life.next(), Action::CloseUpstream);
    life.reply(Outcome::Unknown { takeover: false });
    life.ends();
}

#[test]
fn in_use_response_to_a_second_attempt_is_unknown() {
    for status in [409, 425] {
        let mut life = Life::sent(2);
        life.on_response(status, stored(status));
        life.says_unknown();
        life.reply(Outcome::Unknown { takeover: true });
        life.ends_with(ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous));
    }
    // On the first attempt, 409 is an ordinary response.
    let mut life = Life::sent(1);
    life.on_response(409, stored(201));
    life.completes();
    // A late 409 does not complete a second attempt either.
    let mut life = timed_out(Life::sent(2));
    life.on_response(409, stored(409));
    life.rests();
}

fn renewing_until_timed_out() -> Life {
    timed_out(Life::sent(1))
}

/// Runs an execution until the upstream times out, granting every renewal.
fn timed_out(mut life: Life) -> Life {
    let ends = BEGUN + MAX_EXECUTION;
    loop {
        life.sleep();
        if life.now == ends {
            life.says_unknown();
            life.rests();
            return life;
        }
        if life.now == BEGUN + RESPONSE_TIMEOUT {
            life.responses(ClientResponse::OutcomePending);
        } else {
            life.renews();
            life.reply(renewed(&life));
        }
    }
}

#[test]
fn lease_is_renewed_until_the_completion_is_acknowledged() {
    let mut life = Life::sent(1);
    life.execution.renew_until_stored();
    life.on_response(201, stored(201));
    life.completes();
    let completion = life.number;

    life.sleep();
    assert_eq!(life.now, THIRD);
    life.renews();

    // The completion has reached the shard first. Only its own reply decides the outcome.
    life.reply(Outcome::Stale { record: None });
    life.reply_to(completion, Outcome::Completed);
    life.ends_with(ClientResponse::Own);
}
