use super::*;
use crate::ReleaseEvidence;
use crate::cause::Cause;
use crate::command::{Batch, Claim, Grant, Import, ShardPosition};
use crate::lease::{HolderId, Token};
use crate::machine::{Machine, MemoryRecords, RecordStore};
use crate::record::{OnUnknown, RecordPolicy};
use crate::response::{StoredBody, StoredResponse};
use crate::scope::RecordName;
use crate::time::Millis;

const LEASE: Millis = Millis::from_secs(10);
const HOUR: Millis = Millis::from_secs(3600);
const TERMS: RecordPolicy = RecordPolicy {
    retention: Retention::For(HOUR),
    on_unknown: OnUnknown::Takeover { downstream_retention: HOUR, by_client_key: true },
    max_execution: LEASE,
    expires_unknown: false,
};

#[derive(Default)]
struct Shard {
    machine: Machine,
    records: MemoryRecords,
    index: u64,
    now: Timestamp,
}

impl Shard {
    fn apply(&mut self, command: Command, qualifier: Option<Qualifier>) -> Outcome {
        self.index += 1;
        let batch = Batch { at: self.now, order: None, commands: vec![command] };
        let Ok(mut outputs) =
            self.machine.apply_qualified(&mut self.records, self.index, &batch, &[qualifier]);
        outputs.remove(0).outcome
    }

    fn claim(&mut self, holder: u8, qualifier: Option<Qualifier>) -> Outcome {
        let claim = Claim {
            name: name(),
            operation: None,
            holder: HolderId::of(b"caller", &[holder]),
            seen: ShardPosition { epoch: 0, index: self.index, time: self.now },
            print: Fingerprint::opaque("request").unwrap().into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            journal: None,
            lookup_max_age: None,
            lease: LEASE,
            terms: TERMS,
            naming: 0,
            token: Token::new([holder; 16]),
        };
        self.apply(Command::Claim(claim), qualifier)
    }

    fn grant(&mut self, holder: u8, qualifier: Option<Qualifier>) -> Grant {
        match self.claim(holder, qualifier) {
            Outcome::Granted { grant, .. } => grant,
            other => panic!("expected a grant, got {other:?}"),
        }
    }

    fn complete(&mut self, grant: Grant) {
        let complete = Command::Complete { name: name(), grant, response: response() };
        assert_eq!(self.apply(complete, None), Outcome::Completed);
    }

    fn raise(&mut self, retention: Retention) {
        self.apply(Command::Expire { name: name() }, Some(Qualifier::RaiseRetention(retention)));
    }

    fn due_at(&self) -> Option<Timestamp> {
        let Ok(record) = self.records.get(&name());
        record.unwrap().due_at()
    }
}

fn name() -> RecordName {
    RecordName::from_bytes(b"key".to_vec())
}

fn response() -> StoredResponse {
    StoredResponse { status: 201, headers: Vec::new(), body: StoredBody::Omitted }
}

fn former(boundary: Fence) -> Option<Qualifier> {
    Some(Qualifier::FormerName { boundary, takeover: true, floor: Fence::new(0, 0) })
}

const REJECTED: Outcome = Outcome::OtherNaming { naming: 0 };

#[test]
fn former_name_never_starts_a_generation() {
    let (mut shard, boundary) = (Shard::default(), Fence::new(0, 100));
    assert_eq!(shard.claim(1, former(boundary)), REJECTED);
    let grant = shard.grant(1, None);
    assert!(matches!(shard.claim(2, former(boundary)), Outcome::InProgress { .. }));
    shard.apply(Command::Release { name: name(), grant, evidence: ReleaseEvidence::NotSent }, None);
    assert_eq!(shard.claim(2, former(boundary)), REJECTED);
    let grant = shard.grant(3, None);
    shard.complete(grant);
    assert!(matches!(shard.claim(4, former(boundary)), Outcome::Replay(_)));
    shard.now = shard.now.plus(HOUR);
    assert_eq!(shard.claim(4, former(boundary)), REJECTED);
}

#[test]
fn former_name_ignores_a_generation_after_its_boundary() {
    let mut shard = Shard::default();
    let boundary = shard.machine.last_fence();
    let grant = shard.grant(1, None);
    shard.complete(grant);
    assert_eq!(shard.claim(2, former(boundary)), REJECTED);
    assert!(matches!(shard.claim(2, former(grant.fence)), Outcome::Replay(_)));
}

#[test]
fn takeover_under_a_former_name_keeps_the_generation_and_can_be_disabled() {
    let mut shard = Shard::default();
    let first = shard.grant(1, None);
    shard.apply(Command::Unknown { name: name(), grant: first, cause: Cause::Reported }, None);
    let disabled =
        Some(Qualifier::FormerName { boundary: first.fence, takeover: false, floor: first.fence });
    assert_eq!(shard.claim(2, disabled), Outcome::Indeterminate);
    assert_eq!(shard.claim(1, disabled), Outcome::Spent { grant: first });
    let second = shard.grant(2, former(first.fence));
    assert!(second.fence > first.fence);
    shard.complete(second);
    assert!(matches!(shard.claim(3, disabled), Outcome::Replay(_)));
}

#[test]
fn fence_floor_only_raises_the_counter_of_its_epoch() {
    for (floor, expected) in
        [(Fence::new(0, 40), 41), (Fence::new(0, 2), 8), (Fence::new(1, 40), 8)]
    {
        let mut shard = Shard::default();
        shard.machine.grants = 7;
        let grant = shard.grant(1, Some(Qualifier::FenceFloor(floor)));
        assert_eq!(grant.fence, Fence::new(0, expected));
    }
}

#[test]
fn import_of_another_naming_is_rejected() {
    let import = Command::Import(Box::new(Import {
        name: name(),
        operation: None,
        print: Fingerprint::UNKNOWN.into(),
        search_terms: Vec::new(),
        terms: TERMS,
        response: response(),
        retain_until: None,
        token: Token::new([0; 16]),
    }));
    let mut shard = Shard::default();
    assert_eq!(shard.apply(import.clone(), Some(Qualifier::Naming(1))), REJECTED);
    assert_eq!(shard.apply(import, Some(Qualifier::Naming(0))), Outcome::Kept);
    let Ok(record) = shard.records.get(&name());
    assert!(NameStatus::of(record.as_ref(), shard.machine.last_fence()).matches_any_request);
}

#[test]
fn raised_retention_covers_running_and_completed_requests_and_never_shortens() {
    let mut shard = Shard::default();
    let grant = shard.grant(1, None);
    shard.raise(Retention::For(HOUR.times(2)));
    shard.complete(grant);
    assert_eq!(shard.due_at(), Some(shard.now.plus(HOUR.times(2))));
    shard.raise(Retention::For(HOUR));
    assert_eq!(shard.due_at(), Some(shard.now.plus(HOUR.times(2))));
    shard.raise(Retention::For(HOUR.times(3)));
    assert_eq!(shard.due_at(), Some(shard.now.plus(HOUR.times(3))));
    shard.raise(Retention::Forever);
    assert_eq!(shard.due_at(), None);
}
