//! The state stored for each record name.

use serde::{Deserialize, Serialize};

use crate::RequestDigest;
use crate::annex::{Release, Trail};
use crate::cause::Cause;
use crate::journal::{Journal, QUEUED_AFTER};
use crate::lease::{DRAIN_MARGIN, Fence, HolderId, Token};
use crate::lineage::Lineage;
use crate::response::StoredResponse;
use crate::stored::StoredRequest;
use crate::time::{Millis, Timestamp};

/// The maximum number of resolutions per record. The oldest are dropped first.
///
/// The limit keeps records small. Resolutions are manual, so the latest ones are enough to diagnose
/// a key that reaches it.
pub const HISTORY_MAX: usize = 32;

/// The maximum number of revisions, including the original outcome. Further ones are rejected.
///
/// A payment has only a few states. Even with maximum-size bodies (1 MiB), a record stays small
/// enough to read, send and write in one piece.
pub const REVISIONS_MAX: usize = 16;

/// The state stored for a name. A name without a record is *absent*.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// A generation of the key. [`Record::generation`] leaves out released ones.
    Live(Box<Generation>),
    /// A marker for a key that became claimable again.
    Tombstone(Tombstone),
}

impl Record {
    /// Returns the shard time at which the leader should propose
    /// [`Expire`](crate::Command::Expire), if ever.
    ///
    /// This is the earliest time at which that command changes the record.
    pub fn due_at(&self) -> Option<Timestamp> {
        match self {
            Self::Live(generation) => {
                let stored = generation.stored_expiry().map(|(at, _)| at);
                generation.due_at().into_iter().chain(stored).min()
            }
            Self::Tombstone(tombstone) => tombstone.keep_until.following(),
        }
    }

    /// Returns the size of the variable-length content, excluding the name and fixed-size fields.
    pub fn content_bytes(&self) -> usize {
        let (own, history) = match self {
            Self::Live(generation) => (generation.content_bytes(), &generation.history),
            Self::Tombstone(tombstone) => (0, &tombstone.history),
        };
        own + history
            .iter()
            .map(|decision| decision.by.len() + decision.reason.len())
            .sum::<usize>()
    }

    /// Returns when the record became indeterminate, or `None` in any other state.
    pub fn indeterminate_since(&self) -> Option<Timestamp> {
        match self {
            Self::Live(generation) => match generation.state {
                State::Indeterminate { since } => Some(since),
                _ => None,
            },
            Self::Tombstone(_) => None,
        }
    }
}

impl From<Generation> for Record {
    fn from(generation: Generation) -> Self {
        Self::Live(Box::new(generation))
    }
}

impl From<Tombstone> for Record {
    fn from(tombstone: Tombstone) -> Self {
        Self::Tombstone(tombstone)
    }
}

/// One use of a key, from its first grant until release or expiry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Generation {
    /// The first fence, which identifies the generation.
    pub id: Fence,
    /// The current fence.
    pub fence: Fence,
    /// The current grant's secret.
    pub token: Token,
    /// The current holder, or `None` after a tainted grant is released.
    pub holder: Option<HolderId>,
    /// The digest that retries must match.
    pub print: RequestDigest,
    /// Opaque digests under which the record store indexes the record, sorted and distinct.
    pub search_terms: Vec<u64>,
    /// Whether the current grant can still be [withdrawn](crate::Command::Withdraw).
    pub provisional: bool,
    /// The last cause that an attempt reported. [`Self::cause()`] supplies the default.
    pub cause: Option<Cause>,
    /// What happened after the outcome became unknown.
    pub trail: Option<Box<Trail>>,
    /// Set once the key is free and the generation only stands for a [tombstone](Self::tombstone).
    pub release: Option<Release>,
    /// The policy from the generation's first claim. Later policy changes do not affect it.
    pub terms: RecordPolicy,
    /// When the generation began.
    pub first_granted_at: Timestamp,
    /// When the current fence was granted.
    pub granted_at: Timestamp,
    /// The lease duration of the current grant.
    pub lease: Millis,
    /// How many grants the generation has had.
    pub attempts: u32,
    /// Whether an earlier fence of the generation may have executed.
    pub tainted: bool,
    /// The operation, if it is not part of the name. Other operations are rejected.
    pub operation: Option<String>,
    /// The key's attempts and released requests, once an outcome has been unknown.
    pub lineage: Option<Box<Lineage>>,
    /// The lifecycle state.
    pub state: State,
    /// Operators' decisions, oldest first, those of earlier generations included; at most
    /// [`HISTORY_MAX`].
    pub history: Vec<Resolution>,
    /// The handler's journal, if the operation resumes.
    pub journal: Option<Box<Journal>>,
    /// The request itself, until it has an outcome, if the operation has `resume_for`.
    pub stored: Option<Box<StoredRequest>>,
    /// How far `first_granted_at` is known to be too early, until the request has ended. See
    /// [`Self::age`].
    pub clock_lag: Millis,
}

impl Generation {
    /// Returns the last shard time at which an attempt with `lease` may take over, if any.
    ///
    /// The attempt must finish while the downstream still retains the key:
    /// `now + lease + max_execution <= first_granted_at + downstream_retention`.
    ///
    /// For a request with a journal, this is when it enters the indeterminate queue.
    pub fn takeover_until(&self, lease: Millis) -> Option<Timestamp> {
        if let Some(journal) = &self.journal {
            let began = self.first_granted_at.max(journal.since);
            return self.is_resumable().then(|| began.plus(QUEUED_AFTER));
        }
        self.terms.takeover_until(self.first_granted_at, lease)
    }

    /// Returns the end of the drain period, after which nothing sent by the current holder can
    /// still be executing. An operator may then release the key without `force`.
    pub fn drained_at(&self) -> Timestamp {
        let usual = self.granted_at.plus(self.usual_drain());
        self.listens_until().map_or(usual, |until| usual.max(until.plus(DRAIN_MARGIN)))
    }

    /// Returns the length of the drain period if the holder waits for no late response.
    pub fn usual_drain(&self) -> Millis {
        self.lease.plus(self.terms.max_execution).plus(DRAIN_MARGIN)
    }

    /// Returns when the holder hangs up, if it has [said so](super::Command::Listen).
    pub fn listens_until(&self) -> Option<Timestamp> {
        let span = self.trail()?.listens_for;
        (span > Millis::ZERO).then(|| self.granted_at.plus(span))
    }

    /// Returns when a generation that is indeterminate from `since` expires without a verdict, or
    /// `None` if it never does.
    ///
    /// The retention counts from the later of that time and the grant, which a restore or a clock
    /// step moves forward. A short retention must not free the key while its request may still run.
    pub fn blocked_until(&self, since: Timestamp) -> Option<Timestamp> {
        if !self.terms.expires_unknown || self.journal.is_some() {
            return None;
        }
        let retained_until = self.terms.retention.until(since.max(self.granted_at))?;
        Some(retained_until.max(self.drained_at()))
    }

    fn content_bytes(&self) -> usize {
        let responses = match &self.state {
            State::Done { revisions, .. } => {
                revisions.iter().map(|revision| revision.response.bytes()).sum()
            }
            _ => 0,
        };
        self.print.bytes()
            + self.operation.as_ref().map_or(0, String::len)
            + size_of_val(&self.search_terms[..])
            + self.lineage.as_deref().map_or(0, Lineage::bytes)
            + self.journal.as_ref().map_or(0, |it| it.steps.bytes())
            + self.stored.as_ref().map_or(0, |it| it.sealed.0.len())
            + responses
    }

    fn due_at(&self) -> Option<Timestamp> {
        if let Some(release) = self.release {
            return release.keep_until.following();
        }
        match &self.state {
            State::InFlight { lease_until } => Some(*lease_until),
            State::Over { watermark: None } => Some(Timestamp::ZERO),
            State::Over { watermark: Some(_) } => match self.takeover_until(self.lease) {
                Some(last) => last.following(),
                None => Some(Timestamp::ZERO),
            },
            State::Indeterminate { since } => self.blocked_until(*since),
            State::Done { retain_until, .. } => *retain_until,
            State::Forgotten { until } => Some(*until),
        }
    }
}

/// The lifecycle state of a generation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum State {
    /// The key is granted. The lease may have expired since.
    InFlight {
        /// When the lease ends.
        lease_until: Timestamp,
    },
    /// The lease ended and another attempt may take over.
    Over {
        /// Only claims sent after this event are admitted. If unset, none are.
        watermark: Option<Watermark>,
    },
    /// The request may or may not have executed.
    Indeterminate {
        /// When this state was recorded.
        since: Timestamp,
    },
    /// The outcome is known.
    Done {
        /// When the first outcome was stored.
        completed_at: Timestamp,
        /// When retention ends, or `None` if it never does.
        retain_until: Option<Timestamp>,
        /// The first outcome, then every revision of it; never empty, at most [`REVISIONS_MAX`].
        revisions: Vec<Revision>,
        /// Whether an operator supplied the outcome.
        by_operator: bool,
    },
    /// Removed by an operator, or [released](Generation::tombstone).
    Forgotten {
        /// Claims are told to retry later until this time.
        until: Timestamp,
    },
}

/// One version of a generation's outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Revision {
    /// When it was stored.
    pub at: Timestamp,
    /// The response.
    pub response: StoredResponse,
}

/// The log event that made a key claimable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watermark {
    /// The event's log index. A claim is admitted only if its sender had seen it. The sentinel 0
    /// means that the event predates a restore or the key's later history is unknown.
    pub index: u64,
    /// The event's shard time.
    pub time: Timestamp,
}

/// Records that a key became claimable, for as long as older claims may still be in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tombstone {
    /// The event that made the key claimable.
    pub watermark: Watermark,
    /// The tombstone may be removed strictly after this shard time. `Timestamp::MAX` means never.
    pub keep_until: Timestamp,
    /// Resolutions from earlier generations, oldest first; at most [`HISTORY_MAX`].
    pub history: Vec<Resolution>,
}

impl Tombstone {
    /// Whether the tombstone comes from a backup, so the key may have executed since.
    pub const fn is_of_backup(&self) -> bool {
        self.watermark.index == 0
    }
}

/// An operator's decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resolution {
    /// When it was decided, in shard time.
    pub at: Timestamp,
    /// The generation that was resolved.
    pub generation: Fence,
    /// The fence allocated to the resolution.
    pub fence: Fence,
    /// Whether the key was released to run again; otherwise an outcome was stored.
    pub released: bool,
    /// Whether the drain period was skipped.
    pub forced: bool,
    /// The operator's identity.
    pub by: String,
    /// The reason given by the operator.
    pub reason: String,
}

/// The policy settings stored in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordPolicy {
    /// How long the outcome is kept, counted from completion.
    pub retention: Retention,
    /// How to handle an unknown outcome.
    pub on_unknown: OnUnknown,
    /// The maximum execution time, which also caps lease renewals.
    pub max_execution: Millis,
    /// Whether an indeterminate record ends with its retention, instead of waiting for a verdict.
    pub expires_unknown: bool,
}

impl RecordPolicy {
    /// Returns the last shard time at which another attempt with `lease` may start, if any, given
    /// that the downstream has held the key since `first_granted_at`.
    pub fn takeover_until(&self, first_granted_at: Timestamp, lease: Millis) -> Option<Timestamp> {
        match self.on_unknown {
            OnUnknown::FailClosed | OnUnknown::Forget => None,
            OnUnknown::Takeover { downstream_retention, .. } => {
                first_granted_at.plus(downstream_retention).minus(lease.plus(self.max_execution))
            }
        }
    }

    /// Like `takeover_until`, for a key whose generations may have been lost. The downstream must
    /// deduplicate across generations, which requires the client's key.
    pub fn repeatable_until(&self, since: Timestamp, lease: Millis) -> Option<Timestamp> {
        match self.on_unknown {
            OnUnknown::Takeover { by_client_key: true, .. } => self.takeover_until(since, lease),
            _ => None,
        }
    }
}

/// How long an outcome is kept. A longer retention is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Retention {
    /// For this long after completion.
    For(Millis),
    /// Indefinitely.
    Forever,
}

impl Retention {
    /// Returns the end of a retention period that begins at `start`, or `None` if it never ends.
    pub const fn until(self, start: Timestamp) -> Option<Timestamp> {
        match self {
            Self::For(span) => Some(start.plus(span)),
            Self::Forever => None,
        }
    }
}

/// How to handle a request that may or may not have executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OnUnknown {
    /// Mark the record indeterminate and block execution until it is resolved.
    FailClosed,
    /// Allow another attempt, because the downstream is idempotent.
    Takeover {
        /// How long the downstream retains the key, measured from the first grant.
        downstream_retention: Millis,
        /// Whether the downstream receives the client's key. A [derived](crate::derived) key
        /// changes with each generation.
        by_client_key: bool,
    },
    /// Free the key. Only for shadow mode, where requests execute regardless of the record.
    Forget,
}
