//! The state stored for each record name.

use serde::{Deserialize, Serialize};

use super::RequestDigest;
use crate::cause::Cause;
use crate::record::{OnUnknown, Resolution, Retention, State, Watermark};
use crate::{Fence, HolderId, Millis, Timestamp, Token};

/// The state stored for a name. A name without a record is *absent*.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// A generation of the key.
    Live(Box<Generation>),
    /// A marker for a key that became claimable again.
    Tombstone(Tombstone),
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
    /// `HISTORY_MAX`.
    pub history: Vec<Resolution>,
}

impl Generation {
    /// Why the outcome is unknown: the last cause that any attempt reported, or else lease expiry.
    /// Only meaningful if the generation is or was indeterminate.
    pub fn cause(&self) -> Cause {
        crate::record::Generation::from(self.clone()).cause()
    }
}

/// Records that a key became claimable, for as long as older claims may still be in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tombstone {
    /// The event that made the key claimable.
    pub watermark: Watermark,
    /// The tombstone may be removed strictly after this shard time. `Timestamp::MAX` means never.
    pub keep_until: Timestamp,
    /// Resolutions from earlier generations, oldest first; at most `HISTORY_MAX`.
    pub history: Vec<Resolution>,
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
