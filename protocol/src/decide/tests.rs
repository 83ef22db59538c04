//! Tests record limits, late body summaries and reads of applied state. `tests/table.rs` covers the
//! decision table.

mod claim;
mod evidence;
mod extensions;
mod fixtures;
mod hold;
mod journals;
mod miss;
mod operator;
mod quarantine;
mod reconcile;
mod report;
mod restore;
mod resumable;
mod resume;
mod steer;

use crate::command::{Claim, Grant, ShardPosition, Verdict};
use crate::lease::{HolderId, MAX_CLOCK_SKEW, Token};
use crate::lineage::Handover;
use crate::record::{HISTORY_MAX, OnUnknown, RecordPolicy, Retention};
use crate::response::{BodySummary, StoredBody};
use crate::scope::RecordName;
use crate::time::Millis;
use crate::{Fingerprint, ReleaseEvidence};

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_000_000);

#[test]
fn a_record_remembers_only_the_newest_decisions() {
    let earlier = |count: usize| (1..=count).map(|number| decision(number as u64)).collect();
    for (before, after) in [(0, 1), (HISTORY_MAX - 1, HISTORY_MAX), (HISTORY_MAX, HISTORY_MAX)] {
        let RecordChange::Put(Record::Tombstone(released)) = released(earlier(before)) else {
            panic!("a released key has a tombstone")
        };
        assert_eq!(released.history.len(), after);
        assert_eq!(released.history.last().map(|last| last.fence), Some(Fence::new(0, 99)));
        let dropped = (before + 1 - after) as u64;
        assert_eq!(
            released.history[0].fence.as_number(),
            if before == 0 { 99 } else { 1 + dropped }
        );
    }
}

/// Applies an operator release to an indeterminate record with this history.
fn released(history: Vec<Resolution>) -> RecordChange {
    let generation = generation(State::Indeterminate { since: Timestamp::ZERO }, history);
    let command = Command::Resolve {
        name: RecordName::from_bytes(vec![1]),
        fence: generation.fence,
        verdict: Verdict::Released(ReleaseEvidence::Operator),
        by: "ann".to_owned(),
        reason: "checked".to_owned(),
        force: false,
        handover: Handover::None,
    };
    decided(&generation, &command).next
}

#[test]
fn details_of_an_omitted_body_are_added_once_and_kept() {
    let measure = |bytes| StoredBody::Measured(BodySummary { bytes, sha256: [7; 32] });
    let omitted = done(vec![
        stored_response(201, StoredBody::Omitted),
        stored_response(200, whole("refunded")),
    ]);
    let result = complete(stored_response(201, measure(9)));
    let Decision { next: RecordChange::Put(Record::Live(known)), outcome, .. } =
        decided(&omitted, &result)
    else {
        panic!("the record holds what is known")
    };
    assert_eq!(outcome, Outcome::Completed);
    let wanted =
        done(vec![stored_response(201, measure(9)), stored_response(200, whole("refunded"))]);
    assert_eq!(*known, wanted);

    // Delayed duplicates of both the placeholder and the summary are accepted.
    for repeated in [StoredBody::Omitted, measure(9)] {
        let decision = decided(&wanted, &complete(stored_response(201, repeated)));
        assert_eq!((decision.next, decision.outcome), (RecordChange::Keep, Outcome::Completed));
    }
    for other in [
        stored_response(201, measure(8)),
        stored_response(202, measure(9)),
        stored_response(201, whole("late")),
    ] {
        for record in [&omitted, &wanted] {
            let decision = decided(record, &complete(other.clone()));
            let says_more = record == &omitted && other == stored_response(201, measure(8));
            assert_eq!(matches!(decision.outcome, Outcome::Stale { .. }), !says_more, "{other:?}");
        }
    }
    let kept = done(vec![stored_response(201, whole("all of it"))]);
    let decision = decided(&kept, &result);
    assert!(matches!(decision.outcome, Outcome::Stale { .. }), "{decision:?}");
}

fn decided(generation: &Generation, command: &Command) -> Decision {
    fixtures::decided_in(&fixtures::CONTEXT, generation, command)
}

fn complete(response: StoredResponse) -> Command {
    let grant = Grant { fence: Fence::new(0, 50), token: Token::new([0; 16]) };
    Command::Complete { name: RecordName::from_bytes(vec![1]), grant, response }
}

fn stored_response(status: u16, body: StoredBody) -> StoredResponse {
    StoredResponse { status, headers: vec![], body }
}

fn whole(text: &str) -> StoredBody {
    StoredBody::Whole(text.to_owned().into())
}

fn done(responses: Vec<StoredResponse>) -> Generation {
    let at = Timestamp::ZERO;
    let revisions = responses.into_iter().map(|response| Revision { at, response }).collect();
    let state = State::Done { completed_at: at, retain_until: None, revisions, by_operator: false };
    generation(state, Vec::new())
}

fn generation(state: State, history: Vec<Resolution>) -> Generation {
    let fence = Fence::new(0, 50);
    Generation {
        id: fence,
        fence,
        token: Token::new([0; 16]),
        holder: Some(HolderId::of(b"tests", b"1")),
        print: Fingerprint { version: 1, digest: [0; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        cause: None,
        trail: None,
        release: None,
        lineage: None,
        stored: None,
        clock_lag: Millis::ZERO,
        journal: None,
        terms: RecordPolicy {
            retention: Retention::Forever,
            on_unknown: OnUnknown::FailClosed,
            max_execution: Millis::new(1000),
            expires_unknown: false,
        },
        first_granted_at: Timestamp::ZERO,
        granted_at: Timestamp::ZERO,
        lease: Millis::new(2000),
        attempts: 1,
        tainted: false,
        operation: None,
        state,
        history,
    }
}

/// Decides a claim from applied state at time `local`.
fn applied(state: State, digest: u8, local: Timestamp) -> Option<Outcome> {
    applied_of(None, state, digest, local)
}

/// Like `applied`, with an operation on the claim. The record has none.
fn applied_of(
    operation: Option<&str>,
    state: State,
    digest: u8,
    local: Timestamp,
) -> Option<Outcome> {
    let generation = generation(state, Vec::new());
    let claim = Claim {
        naming: 0,
        name: RecordName::from_bytes(vec![1]),
        operation: operation.map(str::to_owned),
        holder: HolderId::of(b"tests", b"2"),
        seen: ShardPosition::default(),
        print: Fingerprint { version: 1, digest: [digest; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: false,
        caller_tag_bytes: 0,
        journal: None,
        lookup_max_age: None,
        lease: generation.lease,
        terms: generation.terms,
        token: Token::new([1; 16]),
    };
    answer_applied(Some(&generation.into()), &claim, local)
}

#[test]
fn local_replay_serves_only_outcomes_that_are_final_by_every_clock() {
    let response = StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
    let done = |retain_until| State::Done {
        completed_at: Timestamp::ZERO,
        retain_until,
        revisions: vec![Revision { at: Timestamp::ZERO, response: response.clone() }],
        by_operator: false,
    };
    let replayed = |outcome| matches!(outcome, Some(Outcome::Replay(_)));
    assert!(replayed(applied(done(None), 0, NOW)));
    assert!(matches!(applied(done(None), 1, NOW), Some(Outcome::Reused { .. })));
    for digest in [0, 1] {
        let other = applied_of(Some("other"), done(None), digest, NOW);
        assert_eq!(other, Some(Outcome::OtherOperation));
    }
    // The clock that ends the retention may be ahead of this one by twice the skew.
    let end = NOW.plus(MAX_CLOCK_SKEW.times(2));
    assert!(replayed(applied(done(Some(end.plus(Millis::new(1)))), 0, NOW)));
    for digest in [0, 1] {
        assert_eq!(applied(done(Some(end)), digest, NOW), None);
        for state in [
            State::InFlight { lease_until: Timestamp::MAX },
            State::InFlight { lease_until: Timestamp::ZERO },
            State::Over { watermark: None },
            State::Indeterminate { since: Timestamp::ZERO },
            State::Forgotten { until: Timestamp::MAX },
        ] {
            assert_eq!(applied(state, digest, NOW), None);
        }
    }
}

fn decision(fence: u64) -> Resolution {
    Resolution {
        at: Timestamp::ZERO,
        generation: Fence::new(0, 0),
        fence: Fence::new(0, fence),
        released: true,
        forced: false,
        by: "bob".to_owned(),
        reason: "asked the bank".to_owned(),
    }
}
