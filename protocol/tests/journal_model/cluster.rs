//! The key's records, decided by the production code.
//!
//! Place 0 is the key's first name, and place 1 its name after a renaming or a resharding. The
//! other models check the barrier between them and the admission of delayed claims.

use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::decide::{Context, RecordChange};
use protocol::journal::{Access, Database, Journal, JournalClaim, Sender};
use protocol::record::{Generation, OnUnknown, Retention};
use protocol::{
    Claim, Command, Fence, Fingerprint, HolderId, Millis, Outcome, Record, RecordName,
    RecordPolicy, ShardPosition, Timestamp, Token, decide,
};

/// How long both the cluster and the provider keep a key.
pub(crate) const RETENTION: Millis = Millis::from_secs(86_400);

const LEASE: Millis = Millis::from_secs(10);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Cluster {
    pub(crate) now: Timestamp,
    pub(crate) records: [Option<Record>; 2],
    pub(crate) has_ended_quarantine: bool,
    epoch: u8,
    grants: u64,
}

pub(crate) fn name(place: usize) -> RecordName {
    RecordName::from_bytes(vec![place as u8])
}

pub(crate) const DATABASE: &str = "primary";

/// A gateway's claim under `journal = "always"`, with one database.
pub(crate) fn declared(place: usize) -> JournalClaim {
    let database = Database { id: DATABASE.into(), spans_restore: true, ..Database::default() };
    JournalClaim {
        sender: Some(Sender::Gateway(database)),
        is_required: true,
        needs_pin: true,
        access: Access::Always,
        ..JournalClaim::new(&name(place), RETENTION)
    }
}

impl Cluster {
    pub(crate) fn apply(&mut self, command: &Command) -> Outcome {
        let context = Context {
            now: self.now,
            index: 1,
            epoch: self.epoch,
            next_fence: Fence::new(self.epoch, self.grants + 1),
            quarantine: (self.epoch > 0 && !self.has_ended_quarantine).then_some(Timestamp::ZERO),
            claimable_from: 0,
        };
        let record = &mut self.records[usize::from(command.name().as_bytes()[0])];
        let decision = decide(&context, record.as_ref(), command);
        match decision.next {
            RecordChange::Keep => {}
            RecordChange::Put(next) => *record = Some(next),
            RecordChange::Remove => *record = None,
        }
        self.grants += u64::from(decision.took_fence);
        decision.outcome
    }

    pub(crate) fn generation(&self, place: usize) -> Option<&Generation> {
        self.records[place].as_ref()?.generation()
    }

    /// Ends the lease, if there is one. Its attempt may still be running.
    pub(crate) fn end_lease(&mut self, place: usize) {
        if let Some(&Generation { fence, token, .. }) = self.generation(place) {
            let grant = Grant { fence, token };
            self.apply(&Command::Unknown { name: name(place), grant, cause: Cause::LeaseExpired });
        }
    }

    /// Claims the key for a new attempt; `None` unless it is granted.
    pub(crate) fn claim(
        &mut self,
        place: usize,
        attempt: usize,
        digest: u8,
        journal: Option<JournalClaim>,
    ) -> Option<(Grant, Option<Box<Journal>>)> {
        self.end_lease(place);
        let claim = Command::Claim(Claim {
            name: name(place),
            operation: None,
            holder: HolderId::of(b"", &[attempt as u8]),
            seen: ShardPosition { epoch: self.epoch, index: 1, time: self.now },
            print: Fingerprint { version: 1, digest: [digest; 32] }.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            lease: LEASE,
            terms: RecordPolicy {
                retention: Retention::For(RETENTION),
                on_unknown: OnUnknown::FailClosed,
                max_execution: LEASE,
                expires_unknown: false,
            },
            naming: 0,
            keeps_attempts: true,
            caller_tag_bytes: 0,
            lookup_max_age: None,
            token: Token::new([0; 16]),
            journal: journal.map(Box::new),
        });
        match (0..2).map(|_| self.apply(&claim)).find(|it| *it != Outcome::Superseded)? {
            Outcome::Granted { grant, journal, .. } => Some((grant, journal)),
            _ => None,
        }
    }

    pub(crate) fn wait(&mut self, span: Millis) {
        self.now = self.now.plus(span);
        for place in 0..2 {
            self.apply(&Command::Expire { name: name(place) });
        }
    }

    pub(crate) fn restore(&mut self, backup: [Option<Record>; 2]) {
        *self = Self { now: self.now.plus(LEASE), epoch: 1, ..Self::default() };
        for (place, record) in backup.into_iter().enumerate() {
            if let Some(record) = record {
                self.apply(&Command::Restore { name: name(place), record: Box::new(record) });
            }
        }
    }
}
