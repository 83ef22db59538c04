use super::Life;
use super::life::{BEGUN, RESPONSE_TIMEOUT, done, generation, leader_time, response, stored};
use crate::ReleaseEvidence;
use crate::command::{Outcome, Replay};
use crate::execution::{
    BACKOFF_MAX, ClientResponse, Disposition, Event, Failure, UnknownCause, Upstream,
};
use crate::lease::Fence;
use crate::record::{Record, State};

#[test]
fn an_outcome_that_cannot_be_made_durable_is_tried_for_ever() {
    let mut life = Life::sent(1);
    life.on_response(201, stored(201));
    life.completes();
    life.fail(Failure::Indefinite);
    life.outage(BEGUN + RESPONSE_TIMEOUT, Failure::Definite);
    life.handle(Event::Wake);
    life.responses(ClientResponse::OutcomeUnknown(UnknownCause::NotDurable));
    // Retries continue indefinitely at a bounded rate.
    let hour = 3_600_000;
    let tries = life.outage(life.now + hour, Failure::Indefinite) as u64;
    let rate = hour / BACKOFF_MAX.get();
    assert!((rate - 20..=rate + 20).contains(&tries), "{tries}");
    life.sleep();
    life.completes();
    // The client already has a response.
    life.reply(Outcome::Completed);
    life.ends();
}

#[test]
fn request_sent_without_a_response_is_unknown_and_never_released() {
    let mut life = Life::sent(1);
    life.upstream(Upstream::Broken);
    life.says_unknown();
    life.reply(Outcome::Unknown { takeover: false });
    life.ends_with(ClientResponse::OutcomeUnknown(UnknownCause::Reset));
}

#[test]
fn ambiguous_response_makes_the_outcome_unknown() {
    let mut life = Life::sent(1);
    life.on_response(502, Disposition::Unknown);
    life.says_unknown();
    // The response is correct whether or not the shard has recorded it.
    life.fail(Failure::Indefinite);
    life.responses(ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous));
    life.sleep();
    life.says_unknown();
    life.reply(Outcome::Unknown { takeover: true });
    life.ends();
}

#[test]
fn retryable_response_is_passed_through_after_the_release() {
    let mut life = Life::sent(1);
    life.on_response(429, Disposition::Retryable);
    life.releases_on(ReleaseEvidence::Response);
    life.rests();
    life.reply(Outcome::Released);
    life.ends_with(ClientResponse::PassThrough);
}

#[test]
fn retryable_response_is_passed_through_while_the_release_is_retried() {
    let mut life = Life::sent(1);
    life.on_response(429, Disposition::Retryable);
    life.releases_on(ReleaseEvidence::Response);
    life.fail(Failure::Definite);
    life.responses(ClientResponse::PassThrough);
    life.sleep();
    life.releases_on(ReleaseEvidence::Response);
    // The first release was applied, and the record has changed since.
    life.reply(Outcome::Stale { record: None });
    life.ends();
}

#[test]
fn client_gets_a_response_at_its_deadline_if_the_decision_stalls() {
    let cases = [
        (stored(201), ClientResponse::OutcomeUnknown(UnknownCause::NotDurable)),
        (Disposition::Retryable, ClientResponse::PassThrough),
        (Disposition::Unknown, ClientResponse::OutcomeUnknown(UnknownCause::Ambiguous)),
    ];
    for (disposition, response) in cases {
        let mut life = Life::sent(1);
        life.on_response(201, disposition);
        life.next();
        life.sleep();
        assert_eq!(life.now, BEGUN + RESPONSE_TIMEOUT);
        life.responses(response);
    }
}

#[test]
fn there_is_one_decision_for_a_grant() {
    let mut life = Life::sent(1);
    life.on_response(201, stored(201));
    life.completes();
    // Later upstream events are ignored.
    life.upstream(Upstream::Broken);
    life.upstream(Upstream::Unsent { pooled: false });
    life.on_response(429, Disposition::Retryable);
    life.rests();
    life.fail(Failure::Indefinite);
    life.sleep();
    life.completes();
}

#[test]
fn lost_grant_is_served_from_the_record_not_from_the_gateways_response() {
    let replay = ClientResponse::Replay(Box::new(Replay {
        response: response(200),
        newest: Some(response(299)),
        generation: Fence::new(0, 3),
        completed_at: leader_time(BEGUN),
        retain_until: Some(leader_time(BEGUN + 1)),
    }));
    let lost = ClientResponse::OutcomeUnknown(UnknownCause::GrantLost);
    let in_flight = State::InFlight { lease_until: leader_time(BEGUN) };
    let cases: [(Option<Record>, &ClientResponse); 6] = [
        // The grant's own generation, completed by an operator or a takeover, is replayed.
        (Some(generation(3, 8, done(BEGUN + 1))), &replay),
        // An outcome that has just expired is not.
        (Some(generation(3, 8, done(BEGUN))), &lost),
        // Nor is the outcome of a later or earlier generation.
        (Some(generation(6, 6, done(BEGUN + 1))), &lost),
        (Some(generation(3, 4, done(BEGUN + 1))), &lost),
        (Some(generation(3, 8, in_flight)), &lost),
        (None, &lost),
    ];
    for (record, reply) in cases {
        for disposition in [stored(201), Disposition::Retryable] {
            let mut life = Life::sent(2);
            life.on_response(201, disposition);
            life.next();
            life.reply(Outcome::Stale { record: record.clone().map(Box::new) });
            life.ends_with(reply.clone());
        }
    }
}

#[test]
fn rejected_unknown_is_served_from_the_record() {
    let mut life = Life::sent(1);
    life.upstream(Upstream::Broken);
    life.says_unknown();
    let record = generation(5, 6, done(BEGUN + 1));
    life.reply(Outcome::Stale { record: Some(Box::new(record)) });
    assert!(matches!(life.next(), crate::execution::Action::Answer(ClientResponse::Replay(_))));
    life.ends();
}

#[test]
fn a_refused_release_of_an_unreached_upstream_says_that_others_may_have_run() {
    let mut life = Life::granted(1);
    life.upstream(Upstream::Unsent { pooled: false });
    life.releases();
    life.reply(Outcome::Stale { record: None });
    life.ends_with(ClientResponse::Unreachable { earlier_may_have_run: true });
}

#[test]
fn unused_grant_that_lost_to_an_outcome_replays_it() {
    let mut life = Life::begin();
    life.claims();
    life.reply(Outcome::Spent { grant: super::life::grant() });
    life.releases();
    let record = generation(5, 6, done(BEGUN + 1));
    life.reply(Outcome::Stale { record: Some(Box::new(record)) });
    assert!(matches!(life.next(), crate::execution::Action::Answer(ClientResponse::Replay(_))));
    life.ends();
}
