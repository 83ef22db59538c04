//! Commands that change records.

use serde::{Deserialize, Serialize};

use super::{Record, RecordPolicy, RequestDigest};
use crate::command::{Grant, ShardCommand, ShardPosition};
use crate::machine::Directive;
use crate::{Fence, HolderId, Millis, RecordName, StoredResponse, Timestamp, Token};

/// One entry of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEntry {
    /// The timestamp and the commands. It comes first, so that an encoded entry starts with the
    /// timestamp.
    pub batch: Batch,
    /// Applied in order, before the batch.
    pub directives: Vec<Directive>,
}

impl From<Batch> for LogEntry {
    fn from(batch: Batch) -> Self {
        Self { batch, directives: Vec::new() }
    }
}

/// The commands of one log entry with the time at which the leader proposed them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's cluster time when it proposed the entry.
    pub at: Timestamp,
    /// A shard-wide command, applied before `commands`.
    pub order: Option<ShardCommand>,
    /// The commands, applied in order. Each sees the effects of earlier ones.
    pub commands: Vec<Command>,
}

/// A request to change one record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Requests the right to execute.
    Claim(Claim),
    /// Extends the lease of a grant.
    Renew {
        /// The record.
        name: RecordName,
        /// The grant to renew.
        grant: Grant,
        /// The lease duration, measured from when the command is applied.
        lease: Millis,
    },
    /// Stores the outcome of an execution.
    Complete {
        /// The record.
        name: RecordName,
        /// The grant under which the work was done.
        grant: Grant,
        /// The outcome.
        response: StoredResponse,
    },
    /// Releases a grant whose request did not execute.
    Release {
        /// The record.
        name: RecordName,
        /// The grant to release.
        grant: Grant,
    },
    /// Reports that the request may or may not have executed.
    Unknown {
        /// The record.
        name: RecordName,
        /// The grant whose outcome is unknown.
        grant: Grant,
    },
    /// Resolves an indeterminate record on behalf of an operator.
    Resolve {
        /// The record.
        name: RecordName,
        /// The fence that the operator saw. The command is stale if the fence has changed.
        fence: Fence,
        /// The operator's verdict.
        verdict: Verdict,
        /// The operator's identity.
        by: String,
        /// The reason for the verdict.
        reason: String,
        /// Whether a release may skip the drain period.
        force: bool,
    },
    /// Removes a completed record on behalf of an operator.
    Forget {
        /// The record.
        name: RecordName,
        /// The fence that the operator saw.
        fence: Fence,
    },
    /// Adds a revision of the outcome, reported by the upstream service or read from its resource.
    Revise {
        /// The record.
        name: RecordName,
        /// The expected generation, if known. Prevents a delayed command from revising a later
        /// generation.
        generation: Option<Fence>,
        /// The operation, if it is not part of the name. Must match the record's.
        operation: Option<String>,
        /// The revised response.
        response: StoredResponse,
    },
    /// Applies a time-based transition. Proposed by the leader when the record is due.
    Expire {
        /// The record.
        name: RecordName,
    },
    /// Imports an outcome from another idempotency store.
    Import(Box<Import>),
    /// Loads a record from a backup into a shard that is being restored.
    Restore {
        /// The record's name.
        name: RecordName,
        /// The record from the backup.
        record: Box<Record>,
    },
}

impl Command {
    /// Returns the name of the target record.
    pub fn name(&self) -> &RecordName {
        match self {
            Self::Claim(claim) => &claim.name,
            Self::Renew { name, .. }
            | Self::Complete { name, .. }
            | Self::Release { name, .. }
            | Self::Unknown { name, .. }
            | Self::Resolve { name, .. }
            | Self::Forget { name, .. }
            | Self::Revise { name, .. }
            | Self::Restore { name, .. }
            | Self::Expire { name } => name,
            Self::Import(import) => &import.name,
        }
    }
}

/// A completed request imported from another idempotency store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Import {
    /// The record to create. A live record is never overwritten.
    pub name: RecordName,
    /// The operation, if it is not part of the name.
    pub operation: Option<String>,
    /// The digest that retries must match, or [`Fingerprint::UNKNOWN`](crate::Fingerprint::UNKNOWN)
    /// if the source store has none.
    pub print: RequestDigest,
    /// The policy of the imported record.
    pub terms: RecordPolicy,
    /// The outcome.
    pub response: StoredResponse,
    /// When retention ends, or `None` to keep the record forever.
    pub retain_until: Option<Timestamp>,
    /// A secret that is never disclosed, so no holder command can match the record.
    pub token: Token,
}

/// One copy (submission) of a claim. A claim is resent until it gets a definite reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The record to claim.
    pub name: RecordName,
    /// The operation, if it is not part of the name. The record then rejects claims for other
    /// operations.
    pub operation: Option<String>,
    /// The claimant.
    pub holder: HolderId,
    /// The latest shard position known to the sender when it sent this copy.
    pub seen: ShardPosition,
    /// The digest used to compare requests.
    pub print: RequestDigest,
    /// The lease duration, measured from the grant. The edge rejects values below
    /// [`LEASE_MIN`](crate::lease::LEASE_MIN). The shard accepts them, but the lease may leave the
    /// holder no time to send.
    pub lease: Millis,
    /// The policy to store in the record.
    pub terms: RecordPolicy,
    /// The naming version used to build `name`. Must match the shard's.
    pub naming: u64,
    /// The secret for this grant. A retried claim from the same holder gets the original token.
    pub token: Token,
}

/// An operator's verdict on an indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The request executed and produced this response.
    Completed(StoredResponse),
    /// The request did not execute, so the key may be claimed again.
    Released,
}
