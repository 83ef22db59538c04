//! The state stored for each record name.

use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::fingerprint::RequestDigest;
use crate::internal::record as internal;
use crate::{Fence, HolderId, Millis, Timestamp, Token};

#[doc(hidden)]
pub use crate::compat::record::*;
pub use crate::internal::record::{
    HISTORY_MAX, REVISIONS_MAX, Resolution, Retention, Revision, State, Watermark,
};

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
        internal::Record::from(self.clone()).due_at()
    }

    /// Returns the size of the variable-length content, excluding the name and fixed-size fields.
    pub fn content_bytes(&self) -> usize {
        internal::Record::from(self.clone()).content_bytes()
    }

    /// Returns when the record became indeterminate, or `None` in any other state.
    pub fn indeterminate_since(&self) -> Option<Timestamp> {
        internal::Record::from(self.clone()).indeterminate_since()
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
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    /// The lifecycle state.
    pub state: State,
    /// Operators' decisions, oldest first, those of earlier generations included; at most
    /// [`HISTORY_MAX`].
    pub history: Vec<Resolution>,
}

impl Generation {
    /// Returns the last shard time at which an attempt with `lease` may take over, if any.
    ///
    /// The attempt must finish while the downstream still retains the key:
    /// `now + lease + max_execution <= first_granted_at + downstream_retention`.
    pub fn takeover_until(&self, lease: Millis) -> Option<Timestamp> {
        self.terms.takeover_until(self.first_granted_at, lease)
    }

    /// Returns the end of the drain period, after which nothing sent by the current holder can
    /// still be executing. An operator may then release the key without `force`.
    pub fn drained_at(&self) -> Timestamp {
        self.internal().drained_at()
    }

    /// Why the outcome is unknown: the last cause that any attempt reported, or else lease expiry.
    /// Only meaningful if the generation is or was indeterminate.
    pub fn cause(&self) -> Cause {
        self.internal().cause()
    }

    pub(super) fn internal(&self) -> internal::Generation {
        self.clone().into()
    }
}

/// Records that a key became claimable, for as long as older claims may still be in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

/// The policy settings stored in a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordPolicy {
    /// How long the outcome is kept, counted from completion.
    pub retention: Retention,
    /// How to handle an unknown outcome.
    pub on_unknown: OnUnknown,
    /// The maximum execution time, which also caps lease renewals.
    pub max_execution: Millis,
}

impl RecordPolicy {
    /// Returns the last shard time at which another attempt with `lease` may start, if any, given
    /// that the downstream has held the key since `first_granted_at`.
    pub fn takeover_until(&self, first_granted_at: Timestamp, lease: Millis) -> Option<Timestamp> {
        internal::RecordPolicy::from(*self).takeover_until(first_granted_at, lease)
    }

    /// Like `takeover_until`, for a key whose generations may have been lost. The downstream must
    /// deduplicate across generations, which requires the client's key.
    pub fn repeatable_until(&self, since: Timestamp, lease: Millis) -> Option<Timestamp> {
        internal::RecordPolicy::from(*self).repeatable_until(since, lease)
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
