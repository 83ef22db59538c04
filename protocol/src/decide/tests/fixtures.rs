//! Shards, generations and claims for the tests of single rules.

use super::*;
use crate::cause::Cause;
use crate::journal::fixtures::MINUTE;
use crate::journal::{Journal, JournalClaim};
use crate::stored::StoredRequest;

/// The fence of each generation here, a later one, and the one that the shard allocates next.
pub(super) const FENCE: Fence = Fence::new(0, 50);
pub(super) const LATER: Fence = Fence::new(0, 51);
pub(super) const NEXT: Fence = Fence::new(0, 99);

pub(super) const GRANT: Grant = Grant { fence: FENCE, token: Token::new([0; 16]) };

pub(super) const CONTEXT: Context =
    Context { now: NOW, index: 7, epoch: 0, next_fence: NEXT, quarantine: None, claimable_from: 0 };

/// When the backup of [`QUARANTINED`] ends.
pub(super) const BACKUP: Timestamp = Timestamp::from_millis(900_000);

/// A restored shard, to which each generation here has come from the backup.
pub(super) const QUARANTINED: Context =
    Context { epoch: 1, next_fence: Fence::new(1, 99), quarantine: Some(BACKUP), ..CONTEXT };

/// When each generation here has drained, and the moment before.
pub(super) const DRAINED: Timestamp = Timestamp::from_millis(4000);
pub(super) const DRAINING: Timestamp = Timestamp::from_millis(3999);

pub(super) const LEASED: State = State::InFlight { lease_until: Timestamp::MAX };
pub(super) const OVER: State = State::Over { watermark: Some(Watermark { index: 1, time: NOW }) };
pub(super) const QUEUED: State = State::Indeterminate { since: Timestamp::ZERO };

pub(super) const DAY: Millis = Millis::from_secs(86_400);

pub(super) fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

pub(super) fn completed(status: u16) -> State {
    done(vec![stored_response(status, whole("body"))]).state
}

/// A generation without a journal. It has details, so it records causes.
pub(super) fn plain(state: State) -> Generation {
    let mut generation = generation(state, Vec::new());
    generation.print.set_details(b"details".to_vec()).unwrap();
    generation
}

pub(super) fn resuming(state: State, journal: Journal) -> Generation {
    Generation { journal: Some(Box::new(journal)), ..plain(state) }
}

/// A generation whose downstream deduplicates for a day.
pub(super) fn deduplicated(state: State, by_client_key: bool) -> Generation {
    let mut generation = plain(state);
    generation.terms.on_unknown = OnUnknown::Takeover { downstream_retention: DAY, by_client_key };
    generation
}

/// A claim that a quarantine has held.
pub(super) fn held() -> Generation {
    Generation { holder: None, ..plain(QUEUED) }.caused_by(Cause::Quarantined)
}

/// `generation` with a stored request that is resent for another minute.
pub(super) fn scheduled(generation: Generation) -> Generation {
    let request =
        StoredRequest { resume_for: MINUTE, stored_at: NOW, renewed_at: NOW, ..Default::default() };
    Generation { stored: Some(Box::new(request)), ..generation }
}

/// Another holder's claim for the same request, which [`CONTEXT`] admits.
pub(super) fn retry() -> Claim {
    let like = plain(LEASED);
    Claim {
        name: name(),
        naming: 0,
        operation: None,
        holder: HolderId::of(b"tests", b"2"),
        seen: ShardPosition { epoch: 0, index: 6, time: NOW },
        print: like.print,
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: false,
        caller_tag_bytes: 0,
        journal: None,
        lookup_max_age: None,
        lease: like.lease,
        terms: like.terms,
        token: Token::new([1; 16]),
    }
}

pub(super) fn retry_with(journal: JournalClaim) -> Claim {
    Claim { journal: Some(Box::new(journal)), ..retry() }
}

pub(super) fn decided_in(
    context: &Context,
    generation: &Generation,
    command: &Command,
) -> Decision {
    decide(context, Some(&generation.clone().into()), command)
}

/// The generation that `command` makes of `generation`.
pub(super) fn stored(generation: &Generation, command: &Command) -> Generation {
    written(decided(generation, command))
}

pub(super) fn written(decision: Decision) -> Generation {
    match decision.next {
        RecordChange::Put(Record::Live(next)) => *next,
        other => panic!("expected a changed generation: {other:?}"),
    }
}

pub(super) fn is_stale(decision: &Decision) -> bool {
    decision.next == RecordChange::Keep && matches!(decision.outcome, Outcome::Stale { .. })
}

pub(super) fn leaves_tombstone(decision: &Decision) -> bool {
    matches!(decision.next, RecordChange::Put(Record::Tombstone(_)))
}
