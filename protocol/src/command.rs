//! Commands that change records, and their outcomes.

use serde::{Deserialize, Serialize};

use crate::RequestDigest;
use crate::annex::QuarantineRule;
use crate::cause::Cause;
pub use crate::evidence::ReleaseEvidence;
use crate::journal::{Journal, JournalClaim, Marker, Miss};
use crate::lease::{Fence, HolderId, Token};
use crate::lineage::Handover;
use crate::record::{Record, RecordPolicy};
pub use crate::replay::Replay;
use crate::response::StoredResponse;
use crate::scope::RecordName;
use crate::steps::{Report, Steering};
use crate::stored::Obstacle;
use crate::time::{Millis, Timestamp};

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

/// A command that affects the whole shard. Every variant is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ShardCommand {
    /// Requires this naming version in all later claims. Ignored if the shard's version is higher.
    Naming(u64),
    /// Starts a restore from a backup. The shard rejects normal commands until it is opened.
    ///
    /// A shard that has ever issued a grant ignores this command. Check the epoch in its replies to
    /// see whether the restore started.
    Restore {
        /// The new epoch, greater than any epoch in the restored records.
        epoch: u8,
        /// Shard time up to which the backup contains every key of the shard.
        known_until: Timestamp,
        /// The latest shard time in the backup. The shard resumes from it.
        time: Timestamp,
    },
    /// Opens the shard, in quarantine, after all records have been restored.
    Open {
        /// The restore epoch that the command applies to.
        epoch: u8,
    },
    /// Ends quarantine at an operator's request. Keys missing from the backup are then treated as
    /// new.
    EndQuarantine {
        /// The restore epoch that the command applies to.
        epoch: u8,
    },
}

/// A position in a shard's history: the latest one known to the sender of a claim, or the one at
/// which a command was applied.
///
/// A copy of a claim is admitted only if the key has not become claimable since `index`, its TTL
/// from `time` has not expired, and the epoch matches. This prevents a delayed duplicate from
/// acquiring a grant that no one will use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The restore epoch.
    pub epoch: u8,
    /// Index of the last applied log entry, or 0 if the sender has had no reply from the shard.
    pub index: u64,
    /// Shard time. In a claim, the sender's estimate of the leader's clock when it sent the copy.
    pub time: Timestamp,
}

/// A request to change one record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
        /// How the sender knows that the request did not execute.
        evidence: ReleaseEvidence,
    },
    /// Releases the grant that a claim created, if it is still provisional. Needs feature version
    /// 7. [`withdraw`](crate::untagged::Command::withdraw) explains why that is safe.
    Withdraw {
        /// The record.
        name: RecordName,
        /// The token of the sender's claim.
        token: Token,
    },
    /// Reports that the request may or may not have executed.
    Unknown {
        /// The record.
        name: RecordName,
        /// The grant whose outcome is unknown.
        grant: Grant,
        /// Why it is unknown. Any cause but `Reported` needs feature version 6.
        cause: Cause,
    },
    /// Reports a timeout, and for how long the holder keeps its connection to the API open. The
    /// handler keeps running meanwhile, so the drain period lasts at least that long. The outcome
    /// is `Unknown`.
    Listen {
        /// The record.
        name: RecordName,
        /// The grant whose outcome is unknown.
        grant: Grant,
        /// The time from the grant until the holder hangs up at the latest, or had a response.
        span: Millis,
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
        /// What a release passes on to the next generation.
        handover: Handover,
    },
    /// Removes a completed record on behalf of an operator.
    Forget {
        /// The record.
        name: RecordName,
        /// The fence that the operator saw.
        fence: Fence,
    },
    /// Reduces a completed generation to its fingerprint and statuses. The key stays used. Needs
    /// feature version 6.
    Erase {
        /// The record.
        name: RecordName,
        /// The generation to erase.
        generation: Fence,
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
    /// Stores what the API answered to a lookup of an indeterminate record. Needs feature version
    /// 8. The outcome is `Nothing`.
    NoteAnswer {
        /// The record.
        name: RecordName,
        /// The fence that was looked up.
        fence: Fence,
        /// A summary for operators, which the shard does not interpret.
        answer: Vec<u8>,
    },
    /// Puts off the next attempt of a [stored request](super::stored). The outcome is `Nothing`.
    Postpone {
        /// The record.
        name: RecordName,
        /// The grant that the attempt would succeed.
        fence: Fence,
        /// What prevents the attempt; `None` if the API has asked for a pause.
        obstacle: Option<Obstacle>,
        /// When to try again; `None` leaves that to a client or an operator.
        retry_at: Option<Timestamp>,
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
    /// Ends an attempt with its handler's marker and no response to store. A complete journal frees
    /// the key, and any other leaves the outcome unknown.
    Report {
        /// The record.
        name: RecordName,
        /// The holder's proof.
        grant: Grant,
        /// The state of the journal.
        marker: Marker,
        /// Whether an identical retry continues the complete journal, because it has effects.
        keeps_journal: bool,
        /// What the marker says about the steps.
        steps: Option<Box<Report>>,
        /// Whether nothing remains of the complete journal, even if it was revived.
        starts_over: bool,
    },
    /// Ends an attempt whose response did not come from its journal, and gives up the grant.
    Miss {
        /// The record.
        name: RecordName,
        /// The holder's proof.
        grant: Grant,
        /// What the response showed.
        miss: Miss,
        /// The marker's report, which may say why the journal could not begin.
        steps: Option<Box<Report>>,
    },
    /// Resumes, pauses or repairs a request with a journal. The outcome is `Resolved`.
    Steer {
        /// The record.
        name: RecordName,
        /// The fence that the operator has seen.
        fence: Fence,
        /// What the operator asks for.
        action: Steering,
    },
    /// Replaces a stored outcome under a new fence. The key is never free meanwhile.
    Correct {
        /// The record.
        name: RecordName,
        /// The fence that the operator has seen.
        fence: Fence,
        /// The response that retries get from now on.
        response: StoredResponse,
        /// The operator.
        by: String,
        /// Why the outcome was wrong.
        reason: String,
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
            | Self::Withdraw { name, .. }
            | Self::Erase { name, .. }
            | Self::Postpone { name, .. }
            | Self::Unknown { name, .. }
            | Self::Listen { name, .. }
            | Self::Report { name, .. }
            | Self::Miss { name, .. }
            | Self::Steer { name, .. }
            | Self::Resolve { name, .. }
            | Self::Forget { name, .. }
            | Self::Correct { name, .. }
            | Self::NoteAnswer { name, .. }
            | Self::Revise { name, .. }
            | Self::Restore { name, .. }
            | Self::Expire { name } => name,
            Self::Import(import) => &import.name,
        }
    }

    /// Returns the size of the variable-length payload (response, request digest and operation),
    /// excluding the name and fixed-size fields.
    pub fn content_bytes(&self) -> usize {
        match self {
            Self::Claim(claim) => {
                claim.print.bytes()
                    + claim.stored_request().map_or(0, |it| it.sealed.0.len())
                    + size_of_val(&claim.search_terms[..])
                    + claim.operation.as_ref().map_or(0, String::len)
            }
            Self::Complete { response, .. }
            | Self::Correct { response, .. }
            | Self::Resolve { verdict: Verdict::Completed(response), .. } => response.bytes(),
            Self::Revise { operation, response, .. } => {
                response.bytes() + operation.as_ref().map_or(0, String::len)
            }
            Self::Import(import) => {
                import.print.bytes()
                    + size_of_val(&import.search_terms[..])
                    + import.response.bytes()
                    + import.operation.as_ref().map_or(0, String::len)
            }
            Self::Restore { record, .. } => record.content_bytes(),
            Self::NoteAnswer { answer, .. } => answer.len(),
            Self::Report { steps: Some(report), .. } | Self::Miss { steps: Some(report), .. } => {
                report.bytes()
            }
            Self::Steer { action: Steering::Decide(decision), .. } => decision.result.len(),
            _ => 0,
        }
    }
}

/// A completed request imported from another idempotency store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Import {
    /// The record to create. A live record is never overwritten.
    pub name: RecordName,
    /// The operation, if it is not part of the name.
    pub operation: Option<String>,
    /// The digest that retries must match, or [`Fingerprint::UNKNOWN`](crate::Fingerprint::UNKNOWN)
    /// if the source store has none.
    pub print: RequestDigest,
    /// See [`super::record::Generation::search_terms`].
    pub search_terms: Vec<u64>,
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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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
    /// See [`super::record::Generation::search_terms`].
    pub search_terms: Vec<u64>,
    /// Whether the sender may [withdraw](Command::Withdraw) the grant. Needs feature version 7.
    pub provisional: bool,
    /// The rule for a shard in quarantine. Needs feature version 7.
    pub quarantine: Option<QuarantineRule>,
    /// The lease duration, measured from the grant. The edge rejects values below
    /// [`LEASE_MIN`](crate::lease::LEASE_MIN). The shard accepts them, but the lease may leave the
    /// holder no time to send.
    pub lease: Millis,
    /// The policy to store in the record.
    pub terms: RecordPolicy,
    /// Whether a takeover starts a [lineage](super::lineage). Needs feature version 8.
    pub keeps_attempts: bool,
    /// How many leading bytes of the fingerprint stand for the caller, if the API gets a derived
    /// key, and otherwise 0. See [`lineage`](crate::lineage). Needs feature version 21.
    pub caller_tag_bytes: u8,
    /// Set if a reconciler looks up indeterminate requests up to this age. While it does, the claim
    /// is told to retry. Needs feature version 8.
    pub lookup_max_age: Option<Millis>,
    /// The naming version used to build `name`. Must match the shard's.
    pub naming: u64,
    /// The secret for this grant. A retried claim from the same holder gets the original token.
    pub token: Token,
    /// Set if the operation resumes.
    pub journal: Option<Box<JournalClaim>>,
}

impl Claim {
    /// Replaces the search terms. Needs feature version 7, unless there are none.
    pub fn set_search_terms(&mut self, terms: Vec<u64>) {
        self.search_terms = terms;
        self.search_terms.sort_unstable();
        self.search_terms.dedup();
    }
}

/// The proof of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The grant's fence.
    pub fence: Fence,
    /// The grant's secret.
    pub token: Token,
}

/// An operator's verdict on an indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The request executed and produced this response.
    Completed(StoredResponse),
    /// The request did not execute, so the key may be claimed again.
    Released(ReleaseEvidence),
}

/// A command's outcome and the shard position at which it was applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CommandOutput {
    /// The outcome of the command.
    pub outcome: Outcome,
    /// The shard's position after the command; the next copy of a claim carries it.
    pub basis: ShardPosition,
}

/// The result of a command. Rejections are outcomes, not errors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The claimant may execute the request.
    Granted {
        /// The proof that the holder must present in later commands.
        grant: Grant,
        /// The [fence of the derived key](super::record::Generation::key_fence) of all attempts.
        generation: Fence,
        /// 1 for the first grant of the generation, 2 for the first takeover, …
        attempt_no: u32,
        /// Shard time at which the lease ends.
        lease_until: Timestamp,
        /// The journal that the attempt begins or continues.
        journal: Option<Box<Journal>>,
    },
    /// Another holder is executing the request.
    InProgress {
        /// Shard time at which its lease ends.
        lease_until: Timestamp,
    },
    /// The record was created by a request with a different fingerprint.
    Reused {
        /// The record's digest. If it uses different rules, the sender must recompute its own
        /// digest with them before reporting key reuse.
        stored: Box<RequestDigest>,
    },
    /// The record belongs to a different operation that shares the key space.
    OtherOperation,
    /// The claimant's own earlier grant has expired. The gateway sent nothing under it, so it
    /// releases the grant.
    Spent {
        /// The expired grant.
        grant: Grant,
    },
    /// The copy is too old to be admitted. Resend the claim with the position in this reply.
    Superseded,
    /// The claim's naming version differs from the shard's, because the sender's policy differs
    /// from the cluster's.
    OtherNaming {
        /// The shard's naming version.
        naming: u64,
    },
    /// The shard is being restored from a backup. The command had no effect.
    Restoring,
    /// The request may or may not have executed.
    Indeterminate,
    /// An operator just removed the record. The key becomes free in a few seconds.
    Forgetting {
        /// Shard time at which it will be free.
        until: Timestamp,
    },
    /// The key has a stored outcome.
    Replay(Box<Replay>),
    /// The lease was renewed.
    Renewed {
        /// Shard time at which the lease ends.
        lease_until: Timestamp,
    },
    /// The outcome was stored, by this command or an earlier duplicate.
    Completed,
    /// The grant was released.
    Released,
    /// The record is now indeterminate, or open to a takeover.
    Unknown {
        /// Whether another attempt may take over.
        takeover: bool,
    },
    /// An operator's verdict is stored.
    Resolved {
        /// The fence allocated to the verdict.
        fence: Fence,
    },
    /// The outcome was removed. Claims are told to retry for a few seconds, then the key is free.
    Forgotten {
        /// Shard time at which the key is free.
        until: Timestamp,
    },
    /// The revision is stored; the first outcome is revision 0.
    Revised {
        /// The number of the newest revision.
        revision: u32,
    },
    /// The grant is no longer current, or the record's state has changed. The command had no
    /// effect.
    Stale {
        /// The current record, if any. A holder that lost its grant uses it to respond to its
        /// client.
        record: Option<Box<Record>>,
    },
    /// The record is in the wrong state, the drain period has not elapsed, or the revision limit is
    /// reached. The command had no effect.
    Conflict,
    /// The import or restore was applied, by this command or an earlier duplicate.
    Kept,
    /// No time-based transition was due.
    Nothing,
    /// A time-based transition was applied.
    Expired,
    /// The request requires a journal, and the claim declares none.
    JournalRequired,
}
