use super::Life;
use super::life::{
    BEGUN, LEASE, RESPONSE_TIMEOUT, generation, grant, granted, leader_time, name, response,
};
use crate::command::{Command, CommandOutput, Outcome, Replay, ShardPosition};
use crate::execution::{
    Action, CLAIM_TIMEOUT, COPIES_MAX, COPY_PAUSE_MAX, ClientResponse, ELECTION_TIMEOUT, Event,
    Failure, ROUNDS_MAX, RecordAt, Upstream,
};
use crate::fingerprint::Fingerprint;
use crate::lease::{Fence, claim_ttl, send_window};
use crate::record::State;
use crate::time::Millis;
use crate::{ReleaseEvidence, RequestDigest};

fn send_before() -> u64 {
    BEGUN + send_window(Millis::new(LEASE)).get()
}

#[test]
fn every_rejection_is_returned_to_the_client_and_ends_the_execution() {
    let stored = Box::new(RequestDigest::from(Fingerprint { version: 1, digest: [8; 32] }));
    let replay = Replay {
        response: response(201),
        newest: None,
        generation: Fence::new(0, 1),
        completed_at: leader_time(1),
        retain_until: None,
    };
    let cases = [
        (
            Outcome::InProgress { lease_until: leader_time(BEGUN + 70) },
            ClientResponse::InProgress { lease_left: Millis::new(70) },
        ),
        (Outcome::Reused { stored: stored.clone() }, ClientResponse::Reused { stored }),
        (Outcome::OtherOperation, ClientResponse::OtherOperation),
        (Outcome::Indeterminate, ClientResponse::Indeterminate),
        (
            Outcome::Forgetting { until: leader_time(BEGUN + 30) },
            ClientResponse::Forgetting { free_in: Millis::new(30) },
        ),
        (Outcome::Replay(Box::new(replay.clone())), ClientResponse::Replay(Box::new(replay))),
    ];
    for (outcome, reply) in cases {
        let mut life = Life::begin();
        life.claims();
        life.reply(outcome);
        life.ends_with(reply);
    }
}

#[test]
fn only_the_reply_to_the_newest_copy_counts() {
    let mut life = Life::begin();
    life.claims();
    let first = life.number;
    // The first copy times out, so a second is sent.
    life.fail(Failure::Indefinite);
    life.sleep();
    life.claims();
    // A late reply to the first copy may be obsolete.
    life.reply_to(first, Outcome::InProgress { lease_until: leader_time(BEGUN + 1) });
    life.rests();
    life.reply_to(first, granted(1));
    life.rests();
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));
}

#[test]
fn claim_continues_with_the_digest_under_the_records_rules() {
    let request_digest = RequestDigest::from(Fingerprint { version: 1, digest: [9; 32] });
    let position = ShardPosition { index: 77, ..ShardPosition::default() };
    let reprinted = |number| Event::Reprinted {
        number,
        basis: position,
        print: Box::new(request_digest.clone()),
    };
    let mut life = Life::begin();
    let first = life.claims();
    life.handle(reprinted(life.number));
    let second = life.claims();
    assert_eq!((&second.print, second.seen.index), (&request_digest, 77));
    assert_eq!((second.holder, second.token), (first.holder, first.token));
    // The event is ignored for an older copy.
    life.handle(reprinted(life.number - 1));
    life.rests();
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));

    // Repeatedly recreating the record with different rules cannot stall the client.
    let mut life = Life::begin();
    for _ in 1..COPIES_MAX {
        life.claims();
        life.handle(reprinted(life.number));
    }
    life.claims();
    life.handle(reprinted(life.number));
    life.ends_with(ClientResponse::ShardUnavailable);
}

#[test]
fn new_copy_carries_the_position_of_the_last_reply() {
    let mut life = Life::begin();
    assert_eq!(life.claims().seen.index, 0);
    life.at(BEGUN + 30).reply(Outcome::Superseded);
    let copy = life.claims();
    assert_eq!(copy.seen.index, 41);
    assert_eq!(copy.seen.time, leader_time(BEGUN + 30));
    life.at(BEGUN + 90).fail(Failure::Indefinite);
    life.sleep();
    let copy = life.claims();
    assert_eq!(copy.seen.index, 41);
    assert_eq!(copy.seen.time, leader_time(life.now));
    assert!(life.now > BEGUN + 90, "a failed copy is followed by a pause");
}

#[test]
fn a_new_copy_is_never_behind_the_shards_own_time() {
    let mut life = Life::begin();
    life.claims();
    // The previous leader's clock was ahead, so copies stamped with the current clock would look
    // old.
    let position = ShardPosition { epoch: 0, index: 41, time: leader_time(BEGUN + 900) };
    let decided = CommandOutput { outcome: Outcome::Superseded, basis: position };
    life.handle(Event::Reply { number: life.number, reply: Ok(decided) });
    assert_eq!(life.claims().seen, position);
}

#[test]
fn reply_from_an_earlier_position_does_not_set_the_next_copy_back() {
    let mut life = Life::begin();
    life.claims();
    for index in [50, 45] {
        let basis = ShardPosition { epoch: 0, index, time: leader_time(BEGUN) };
        let decided = CommandOutput { outcome: Outcome::Superseded, basis };
        life.handle(Event::Reply { number: life.number, reply: Ok(decided) });
        assert_eq!(life.claims().seen.index, 50);
    }
}

#[test]
fn superseded_copies_are_bounded_and_never_end_the_attempt() {
    let mut life = Life::begin();
    life.claims();
    for _ in 1..COPIES_MAX {
        life.reply(Outcome::Superseded);
        life.claims();
    }
    // The copy limit is reached, but a duplicate may still be granted, so cleanup continues.
    life.reply(Outcome::Superseded);
    life.responses(ClientResponse::ShardUnavailable);
    life.sleep();
    life.reads();
    life.found(Some(generation(5, 5, State::InFlight { lease_until: leader_time(BEGUN) })));
    life.releases();
}

#[test]
fn persistent_error_is_not_retried() {
    let mut life = Life::begin();
    life.claims();
    life.at(BEGUN + 10).fail(Failure::Lasting);
    life.ends_with(ClientResponse::ShardUnavailable);
}

#[test]
fn persistent_error_does_not_resolve_an_older_copy() {
    let mut life = Life::begin();
    life.claims();
    life.fail(Failure::Indefinite);
    life.sleep();
    life.claims();
    life.fail(Failure::Lasting);
    // The first copy may still be granted. The execution waits for it, but the client does not.
    life.responses(ClientResponse::ShardUnavailable);
    life.reads();
    life.found(Some(generation(5, 5, State::InFlight { lease_until: leader_time(BEGUN) })));
    life.releases();
}

#[test]
fn the_lease_counts_from_the_first_copy() {
    for (late, may_send) in [(false, true), (true, false)] {
        let mut life = Life::begin();
        life.claims();
        life.fail(Failure::Indefinite);
        life.at(BEGUN + 1_800).handle(Event::Wake);
        life.claims();
        // The first copy may have been granted, so the lease is measured from it.
        life.reply(granted(1));
        assert!(matches!(life.next(), Action::Connect { .. }));
        life.at(if late { send_before() } else { send_before() - 1 });
        life.upstream(Upstream::Ready);
        if may_send {
            assert_eq!(life.next(), Action::Send);
        } else {
            assert_eq!(life.next(), Action::CloseUpstream);
            life.releases();
        }
    }
}

#[test]
fn the_lease_does_not_count_from_a_copy_that_failed_definitely() {
    let mut life = Life::begin();
    life.claims();
    life.fail(Failure::Definite);
    life.at(BEGUN + 1_800).handle(Event::Wake);
    life.claims();
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));
    life.at(send_before() + 1_799).upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
}

#[test]
fn late_grant_is_released_before_claiming_again() {
    let mut life = Life::begin_with(2_000, RESPONSE_TIMEOUT);
    life.claims();
    life.at(BEGUN + 750).reply(granted(1));
    life.releases();
    // The release is unconfirmed, so it is not yet safe to claim again.
    life.fail(Failure::Indefinite);
    life.sleep();
    life.releases();
    life.reply(Outcome::Released);
    let copy = life.claims();
    assert_eq!(copy.seen.index, 42, "the new copy has seen the release");
    // The lease of the new round counts from its own first copy.
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));
    life.at(life.now + 749).upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
}

#[test]
fn rounds_of_claiming_are_bounded() {
    let mut life = Life::begin();
    for _ in 0..ROUNDS_MAX {
        life.claims();
        life.reply(Outcome::Spent { grant: grant() });
        life.releases();
        life.reply(Outcome::Stale { record: None });
    }
    life.ends_with(ClientResponse::ShardUnavailable);
}

#[test]
fn new_round_needs_a_copy_to_spare() {
    let released_after = |copies| {
        let mut life = Life::begin();
        for _ in 1..copies {
            life.claims();
            life.reply(Outcome::Superseded);
        }
        life.claims();
        life.reply(Outcome::Spent { grant: grant() });
        life.releases();
        life.reply(Outcome::Released);
        life
    };
    released_after(COPIES_MAX - 1).claims();
    released_after(COPIES_MAX).ends_with(ClientResponse::ShardUnavailable);
}

#[test]
fn new_round_begins_only_before_the_claim_times_out() {
    let released_after = |wait| {
        let mut life = Life::begin();
        life.claims();
        life.reply(Outcome::Spent { grant: grant() });
        life.releases();
        life.at(BEGUN + wait).reply(Outcome::Released);
        life
    };
    released_after(CLAIM_TIMEOUT.get() - 1).claims();
    released_after(CLAIM_TIMEOUT.get()).ends_with(ClientResponse::ShardUnavailable);
}

#[test]
fn claim_without_a_reply_is_abandoned_only_after_a_late_read() {
    let mut life = Life::begin();
    life.claims();
    let timeout = BEGUN + CLAIM_TIMEOUT.get();
    life.fail(Failure::Indefinite);
    let copies = life.outage(timeout, Failure::Indefinite);
    assert!(copies >= 8, "the client waits while copies go out: {copies}");
    // The client is told to retry later. The copies may still be granted.
    life.handle(Event::Wake);
    life.responses(ClientResponse::ShardUnavailable);
    life.reads();
    life.found(None);
    life.rests();
    // The newest copy was made shortly before that.
    let ttl = claim_ttl(Millis::new(LEASE)).get();
    life.sleep();
    life.reads();
    let newest_ends = life.now - 1;
    assert!((timeout - COPY_PAUSE_MAX.get()..=timeout).contains(&(newest_ends - ttl)));
    // A read is inconclusive if it fails or is stamped exactly at the end of the last copy's TTL.
    life.fail(Failure::Indefinite);
    life.rests();
    life.handle(Event::Read { number: life.number, reply: Err(Failure::Indefinite) });
    life.sleep();
    life.reads();
    let early = RecordAt { at: leader_time(newest_ends), record: None };
    life.handle(Event::Read { number: life.number, reply: Ok(early) });
    life.rests();
    life.sleep();
    life.reads();
    life.found(None);
    life.ends();
}

#[test]
fn claim_without_a_reply_is_abandoned_after_shard_time_steps_back() {
    let mut life = claim_without_reply();
    life.sleep();
    life.reads();
    let rewound = RecordAt { at: crate::Timestamp::from_millis(1), record: None };
    life.handle(Event::Read { number: life.number, reply: Ok(rewound) });
    life.ends();
}

#[test]
fn shard_time_has_stepped_back_only_if_the_copy_would_stay_open_for_over_a_minute() {
    let read_with_ttl_left = |left| {
        let mut life = claim_without_reply();
        life.sleep();
        life.reads();
        let ends = leader_time(BEGUN).plus(claim_ttl(Millis::new(LEASE)));
        let found = RecordAt { at: ends.minus(Millis::new(left)).unwrap(), record: None };
        life.handle(Event::Read { number: life.number, reply: Ok(found) });
        life
    };
    read_with_ttl_left(60_000).rests();
    read_with_ttl_left(60_001).ends();
}

#[test]
fn a_read_that_shows_the_execution_as_holder_is_followed_by_a_release() {
    let mut life = claim_without_reply();
    life.sleep();
    life.reads();
    let state = State::Indeterminate { since: leader_time(life.now) };
    life.found(Some(generation(5, 5, state)));
    life.releases();
    life.fail(Failure::Indefinite);
    life.sleep();
    life.releases();
    life.reply(Outcome::Released);
    life.ends();
}

#[test]
fn grant_after_a_retry_later_response_is_never_used() {
    let mut life = claim_without_reply();
    life.reply(granted(1));
    life.releases();
    life.reply(Outcome::Released);
    life.ends();
}

#[test]
fn rejection_resolves_a_claim_without_a_reply() {
    let mut life = claim_without_reply();
    life.reply(Outcome::InProgress { lease_until: leader_time(life.now) });
    life.ends();
}

#[test]
fn superseded_does_not_resolve_a_claim_without_a_reply() {
    let mut life = claim_without_reply();
    life.reply(Outcome::Superseded);
    life.rests();
    life.sleep();
    life.reads();
}

#[test]
fn a_claim_that_was_never_submitted_is_given_up_at_once() {
    let mut life = Life::begin();
    life.claims();
    life.fail(Failure::Definite);
    life.outage(BEGUN + CLAIM_TIMEOUT.get(), Failure::Definite);
    life.handle(Event::Wake);
    life.ends_with(ClientResponse::ShardUnavailable);
}

/// Without a quorum, the client gets a response within two seconds, including gateway overhead.
/// During an election, it waits and gets its grant.
#[test]
fn a_client_waits_longer_than_an_election_takes_and_less_than_two_seconds() {
    let mut life = Life::begin();
    life.claims();
    life.fail(Failure::Indefinite);
    let elected = BEGUN + 1_500;
    life.outage(elected, Failure::Indefinite);
    life.sleep();
    assert!(life.now <= elected + COPY_PAUSE_MAX.get(), "a new leader is asked soon");
    life.claims();
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));

    let mut life = Life::begin();
    life.claims();
    life.sleep();
    assert!(life.now < BEGUN + 2_000 - 100, "answered after {} ms", life.now - BEGUN);
    life.responses(ClientResponse::ShardUnavailable);
}

#[test]
fn a_claim_waits_longer_only_if_an_election_runs_when_it_would_time_out() {
    for (electing_at, timeout) in [(100, CLAIM_TIMEOUT), (1_800, ELECTION_TIMEOUT)] {
        let mut life = Life::begin();
        life.claims();
        for at in [100, 1_800] {
            life.execution.wait_through_election(Millis::new(BEGUN + at), |_| at == electing_at);
        }
        life.sleep();
        assert_eq!(life.now, BEGUN + timeout.get());
        life.responses(ClientResponse::ShardUnavailable);
    }
}

#[test]
fn an_abandoned_claim_that_was_granted_is_released_at_once() {
    let mut life = Life::begin();
    life.claims();
    life.at(BEGUN + CLAIM_TIMEOUT.get()).handle(Event::Wake);
    life.responses(ClientResponse::ShardUnavailable);
    life.reads();
    let state = State::Indeterminate { since: leader_time(life.now) };
    life.found(Some(generation(5, 5, state)));
    life.releases();
}

#[test]
fn short_client_deadline_shortens_the_claim_timeout() {
    let mut life = Life::begin_with(LEASE, 1_000);
    life.claims();
    life.at(BEGUN + 999).handle(Event::Wake);
    life.rests();
    life.sleep();
    assert_eq!(life.now, BEGUN + 1_000);
    life.responses(ClientResponse::ShardUnavailable);
}

#[test]
fn a_spent_claim_is_released_and_made_again() {
    let mut life = Life::begin();
    life.claims();
    life.fail(Failure::Indefinite);
    life.at(BEGUN + 1_500).handle(Event::Wake);
    life.claims();
    life.reply(Outcome::Spent { grant: grant() });
    assert_eq!(
        life.submits(),
        Command::Release { name: name(), grant: grant(), evidence: ReleaseEvidence::NotSent }
    );
    life.reply(Outcome::Released);
    life.claims();
    // The new round's lease is independent of the previous round's copies.
    life.reply(granted(1));
    assert!(matches!(life.next(), Action::Connect { .. }));
    life.at(send_before() + 1_499).upstream(Upstream::Ready);
    assert_eq!(life.next(), Action::Send);
}

/// Returns an execution whose claim timed out with the latest copy still in flight.
fn claim_without_reply() -> Life {
    let mut life = Life::begin();
    life.claims();
    life.at(BEGUN + CLAIM_TIMEOUT.get()).handle(Event::Wake);
    life.responses(ClientResponse::ShardUnavailable);
    let copy = life.number;
    life.reads();
    life.found(None);
    life.number = copy;
    life
}
