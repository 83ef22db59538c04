//! A shard with one key, and the events that can happen to it.

use crate::annex::{Lookup, LookupResult, QuarantineRule};
use crate::cause::Cause;
use crate::command::{Claim, Command, Grant, Outcome, ShardPosition, Verdict};
use crate::decide::{self, Context};
use crate::journal::{Access, Database, JournalClaim, Marker, Miss, Sender};
use crate::lineage::Handover;
use crate::naming::Qualifier;
use crate::next::Operation;
use crate::record::{Generation, OnUnknown, Retention};
use crate::steps::{Report, Steering};
use crate::stored::{Obstacle, StoredRequest};
use crate::{
    Fence, Fingerprint, HolderId, Millis, Record, RecordName, RecordPolicy, ReleaseEvidence,
    Timestamp, Token,
};

const START: Timestamp = Timestamp::from_millis(1_000_000);

/// How an operation handles an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Setting {
    FailClosed,
    Expire,
    Takeover,
    Resume,
    Suspended,
    ResumeFor,
    /// `resume_for` with `journal = "required"` in place of `"always"`.
    Required,
    /// `resume_for`, in a request that began without `journal`.
    Unpinned,
    /// The same, while its operation was suspended.
    Unjournaled,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// This many seconds pass, and the leader applies what is due.
    Waits(u64),
    Retried,
    Unknown(Cause),
    Listens,
    Fails,
    TimesOutByName,
    Blocks,
    RejectsAfterEffects,
    Misses(fn() -> Miss),
    Postponed(Obstacle),
    LookedUp(LookupResult),
    Paused,
    Resumed,
    Released,
    Erased,
    Restored,
}

#[derive(Clone, Debug)]
pub(super) struct Shard {
    pub(super) record: Option<Record>,
    pub(super) now: Timestamp,
    pub(super) epoch: u8,
    pub(super) index: u64,
    /// That of the first claim.
    pub(super) setting: Setting,
}

impl Setting {
    pub(super) const ALL: [Self; 9] = [
        Self::FailClosed,
        Self::Expire,
        Self::Takeover,
        Self::Resume,
        Self::Suspended,
        Self::ResumeFor,
        Self::Required,
        Self::Unpinned,
        Self::Unjournaled,
    ];
}

impl Event {
    pub(super) const ALL: &[Self] = &[
        Self::Waits(11),
        Self::Waits(130),
        Self::Retried,
        Self::Unknown(Cause::Reset),
        Self::Unknown(Cause::UpstreamStatus(401)),
        Self::Unknown(Cause::Crashing),
        Self::Listens,
        Self::Fails,
        Self::TimesOutByName,
        Self::Blocks,
        Self::RejectsAfterEffects,
        Self::Misses(|| Miss::UnmarkedSuccess(200)),
        Self::Misses(|| Miss::UnmarkedError(500)),
        Self::Misses(|| Miss::NotBegun(200)),
        Self::Misses(|| Miss::WrongDatabase { database: database("standby"), is_conclusive: true }),
        Self::Misses(|| Miss::Absent),
        Self::Misses(|| Miss::Rejection { status: 403, is_retryable: false }),
        Self::Postponed(Obstacle::CredentialRejected),
        Self::Postponed(Obstacle::Rerouted),
        Self::Postponed(Obstacle::Unreadable),
        Self::LookedUp(LookupResult::Inconclusive),
        Self::LookedUp(LookupResult::Unproven),
        Self::Paused,
        Self::Resumed,
        Self::Released,
        Self::Erased,
        Self::Restored,
    ];
}

fn database(id: &str) -> Database {
    Database { id: id.to_owned(), ..Database::default() }
}

fn name() -> RecordName {
    RecordName::from_bytes(vec![1])
}

impl Shard {
    pub(super) fn with_first_claim(setting: Setting) -> Self {
        Self { record: None, now: START, epoch: 0, index: 0, setting }.after(Event::Retried)
    }

    pub(super) fn with_first_claim_after_restore(setting: Setting) -> Self {
        Self { record: None, now: START, epoch: 1, index: 0, setting }.after(Event::Retried)
    }

    pub(super) fn generation(&self) -> Option<&Generation> {
        self.record.as_ref()?.generation()
    }

    pub(super) fn operation(&self, setting: Setting) -> Operation {
        let hold = QuarantineRule::HoldUntilDecided { restored_at: self.now, lookup_max_age: None };
        Operation {
            resumes: !matches!(setting, Setting::FailClosed | Setting::Expire | Setting::Takeover),
            has_journal: Some(!matches!(setting, Setting::Suspended | Setting::Unjournaled)),
            stores_requests: matches!(
                setting,
                Setting::ResumeFor | Setting::Required | Setting::Unpinned
            ),
            lease: Millis::from_secs(10),
            epoch: self.epoch,
            quarantine: (self.epoch > 0).then_some(hold),
            ..Operation::default()
        }
    }

    pub(super) fn after(mut self, event: Event) -> Self {
        match event {
            Event::Retried => drop(self.retry(&self.operation(self.setting))),
            event => drop(self.prepare(event).map(|command| self.apply(&command))),
        }
        self
    }

    /// Makes the changes that precede the event's command, and returns that command.
    fn prepare(&mut self, event: Event) -> Option<Command> {
        let Generation { id, fence, token, .. } = *self.generation()?;
        let grant = Grant { fence, token };
        let report = |marker, steps| Command::Report {
            name: name(),
            grant,
            marker,
            keeps_journal: true,
            steps,
            starts_over: false,
        };
        let name = name();
        let soon = Some(self.now.plus(Millis::from_secs(20)));

        Some(match event {
            Event::Retried => return None,
            Event::Waits(seconds) => {
                self.now = self.now.plus(Millis::from_secs(seconds));
                Command::Expire { name }
            }
            Event::Unknown(cause) => Command::Unknown { name, grant, cause },
            Event::Listens if self.setting != Setting::FailClosed => return None,
            Event::Listens => Command::Listen { name, grant, span: Millis::from_secs(600) },
            Event::Fails => report(Marker::Incomplete, None),
            Event::TimesOutByName => {
                let steps = Report { reason: Some("timeout_name".into()), ..Report::default() };
                report(Marker::Incomplete, Some(Box::new(steps)))
            }
            Event::Blocks => report(Marker::Blocked(Some("receipt".into())), None),
            Event::RejectsAfterEffects => report(Marker::Complete, None),
            Event::Misses(miss) => Command::Miss { name, grant, miss: miss(), steps: None },
            Event::Postponed(obstacle) => {
                Command::Postpone { name, fence, obstacle: Some(obstacle), retry_at: soon }
            }
            Event::LookedUp(result) => {
                let lookup = Lookup::new(self.now, result, None, soon);
                let note = Qualifier::LookedUp { fence, lookup };
                let command = Command::Expire { name };
                self.record = Some(note.updated(self.now, self.record.as_ref(), &command)?);
                command
            }
            Event::Paused => Command::Steer { name, fence, action: Steering::Pause("ann".into()) },
            Event::Resumed => Command::Steer { name, fence, action: Steering::Resume },
            Event::Released => Command::Resolve {
                name,
                fence,
                verdict: Verdict::Released(ReleaseEvidence::Operator),
                by: "ann".into(),
                reason: "checked".into(),
                force: true,
                handover: Handover::Queued,
            },
            Event::Erased => Command::Erase { name, generation: id },
            Event::Restored => {
                self.epoch += 1;
                Command::Restore { name, record: Box::new(self.record.take()?) }
            }
        })
    }

    /// Claims the key for a client.
    pub(super) fn retry(&mut self, operation: &Operation) -> Outcome {
        let claim = self.claim(operation);
        if operation.is_rerouted {
            let boundary = Fence::new(self.epoch, self.index);
            let former =
                Qualifier::FormerName { boundary, takeover: false, floor: Fence::new(0, 0) };
            let command = Command::Claim(claim.clone());
            if let Some(outcome) = former.rejection(self.now, 0, self.record.as_ref(), &command) {
                return outcome;
            }
        }
        self.submit(claim)
    }

    /// Claims the key for a background attempt.
    pub(super) fn resend(&mut self, operation: &Operation) -> Outcome {
        let mut claim = self.claim(operation);
        let journal = claim.journal.as_mut().unwrap();
        journal.resends = Some(self.generation().map_or(Fence::new(0, 0), |live| live.fence));
        journal.is_background = true;
        self.submit(claim)
    }

    /// Sends a superseded claim again, as a gateway does.
    fn submit(&mut self, mut claim: Claim) -> Outcome {
        for _ in 0..3 {
            claim.seen = ShardPosition { epoch: self.epoch, index: self.index, time: self.now };
            match self.apply(&Command::Claim(claim.clone())) {
                Outcome::Superseded => {}
                outcome => return outcome,
            }
        }
        Outcome::Superseded
    }

    fn claim(&self, operation: &Operation) -> Claim {
        let hour = Millis::from_secs(3600);
        let request = StoredRequest { resume_for: hour, ..StoredRequest::default() };
        let has_pin = !matches!(self.setting, Setting::Unpinned | Setting::Unjournaled)
            || self.record.is_some();
        let journal = JournalClaim {
            is_suspended: operation.has_journal == Some(false),
            spans_restore: operation.spans_restore,
            limits_crashes: true,
            is_required: has_pin,
            needs_pin: has_pin,
            access: if self.setting == Setting::Required { Access::Unused } else { Access::Always },
            sender: Some(Sender::Gateway(database("primary"))),
            request: operation.stores_requests.then_some(request),
            ..JournalClaim::new(&name(), hour)
        };
        let on_unknown = match self.setting {
            Setting::Takeover => OnUnknown::Takeover {
                downstream_retention: Millis::from_secs(600),
                by_client_key: operation.spans_restore || self.epoch == 0,
            },
            _ => OnUnknown::FailClosed,
        };
        let max_execution = Millis::from_secs(60);
        let expires_unknown = self.setting == Setting::Expire;
        let retention = match expires_unknown {
            true => Retention::For(Millis::from_secs(3000)),
            false => Retention::Forever,
        };

        let mut claim = Claim {
            name: name(),
            seen: ShardPosition::default(),
            holder: HolderId::of(b"tests", &self.index.to_be_bytes()),
            token: Token::new([0; 16]),
            journal: operation.resumes.then(|| Box::new(journal)),
            naming: 0,
            keeps_attempts: true,
            caller_tag_bytes: 0,
            lookup_max_age: operation.lookup_max_age,
            operation: None,
            print: Fingerprint { version: 1, digest: [1; 32] }.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: operation.quarantine,
            lease: operation.lease,
            terms: RecordPolicy { retention, on_unknown, max_execution, expires_unknown },
        };
        claim.print.set_details(vec![1]).unwrap();
        claim
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let context = Context {
            now: self.now,
            index: self.index,
            epoch: self.epoch,
            next_fence: Fence::new(self.epoch, self.index),
            quarantine: (self.epoch > 0).then_some(START),
            claimable_from: 0,
        };
        let decision = decide::decide(&context, self.record.as_ref(), command);
        match decision.next {
            decide::RecordChange::Keep => {}
            decide::RecordChange::Put(record) => self.record = Some(record),
            decide::RecordChange::Remove => self.record = None,
        }
        decision.outcome
    }
}
