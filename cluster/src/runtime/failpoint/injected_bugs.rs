//! Deliberate bugs that verify that the tests detect them. A bug is active either on one thread,
//! for a simulation, or in the whole process.

use std::cell::Cell;
use std::sync::OnceLock;

/// The process-wide bug.
static EVERYWHERE: OnceLock<Bug> = OnceLock::new();

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A vote is acknowledged before it is durable.
    VoteNotSynced,
    /// An append is acknowledged before it is durable.
    AppendNotSynced,
    /// A linearizable read is served from any replica's local state.
    StaleRead,
    /// A completion is accepted regardless of its fence.
    FenceIgnored,
    /// An indeterminate request is executed again.
    IndeterminateRunsAgain,
    /// Each replica expires leases and retention by its own clock.
    LocalClock,
    /// A snapshot omits in-flight records.
    SnapshotWithoutInFlight,
    /// A snapshot counts as installed before its records arrive.
    SnapshotWithoutRecords,
    /// A response is replayed without checking the fingerprint.
    FingerprintIgnored,
    /// The results within an entry go to the wrong callers.
    AnswersOutOfOrder,
    /// Record names omit the tenant.
    TenantLeftOut,
    /// A key is released although its holder reports that the request may have executed.
    ReleasedAfterSent,
    /// Log entries are purged before the record store is synced.
    CheckpointNotSynced,
    /// The results of two in-flight entries are swapped.
    EntriesOutOfOrder,
    /// A forwarded claim whose response was lost is retried with a new attempt ID.
    AttemptForgotten,
    /// A late completion overwrites an operator's resolution.
    CompleteOverwrites,
    /// A takeover does not record that an earlier attempt ran.
    FirstRunForgotten,
    /// A simulated gateway checks its lease when connecting, but not again before sending.
    SendsLate,
    /// A simulated gateway abandons a claim that timed out.
    GivesUp,
    /// A simulated gateway releases its grant when a renewal gets no response.
    ReleasesOnFailedRenewal,
    /// Nothing prevents a delayed duplicate of a claim from being granted.
    NoMemory,
    /// Delayed duplicates are rejected only if their claim was granted before.
    GrantedAttemptsOnly,
    /// Delayed duplicates are rejected only by age.
    TimeToLiveOnly,
    /// Lease expiry frees the key for claims issued before the expiry.
    LeaseEndFrees,
    /// Retention expiry frees the key for claims issued before the expiry.
    RetentionEndFrees,
    /// Each record has its own fence counter.
    FencePerRecord,
    /// A resolution does not advance the fence, so a completion overwrites it.
    ResolveTakesNoFence,
    /// A resolution is accepted regardless of its expected fence.
    ResolveWithoutCompare,
    /// An operator releases a key while its holder's request may still execute.
    ReleasedEarly,
    /// A key becomes free as soon as an operator deletes its outcome.
    ForgottenIsFree,
    /// A renewal revives an expired lease.
    RenewRevives,
    /// A released grant can still complete.
    UnheldCounts,
    /// A key's tombstone is removed immediately.
    TombstoneTooShort,
    /// A simulated gateway returns its own response after losing its grant.
    OwnAnswerOnStale,
    /// A simulated gateway treats the upstream's "in use" response as the final outcome.
    InUseIsFinal,
    /// A simulated gateway trusts the response to an older copy of its claim.
    OldReplyBelieved,
    /// A simulated gateway measures its lease from the newest copy of its claim.
    LeaseFromNewestCopy,
    /// A simulated gateway claims again before its release is confirmed.
    ClaimsAgainUnconfirmed,
    /// A simulated gateway abandons its claim when the first copy expires.
    GivesUpByFirstCopy,
    /// A replica that lags behind what the claim has seen reports the key as in progress.
    InProgressFromBehind,
    /// A simulated gateway resends with a claim that does not name its previous grant.
    ResendNamesNoGrant,
    /// A leader tells a follower of an entry before it has synced it.
    AnnouncedBeforeSync,
    /// A follower answers for an entry before it has synced it.
    AnswersBeforeSync,
    /// A follower takes an append that Raft has rejected as synced.
    RejectedAppendCounts,
    /// A follower takes what it has synced in an earlier term for the entries of this one.
    AnswersAcrossTerms,
    /// A follower answers although it is only a learner.
    AnswersAsLearner,
    /// A follower answers in a joint membership, as if the new voters were the only ones.
    AnswersInJointMembership,
    /// A follower answers although its records are disputed.
    AnswersWhileSidelined,
    /// A follower answers a claim although the leader has a record of its key.
    FollowerGrantsTakenKey,
    /// A leader's announcement renews its lease.
    AnnouncementRenewsLease,
    /// An announced entry is exempt from the check of its timestamp, like a committed one.
    AnnouncementSkipsClockCheck,
    /// An entry that a clock jump has put in the future is accepted in a later term or era.
    JumpTakenForStep,
    /// Commands share a ticket, as identical ones would if they were matched by their content.
    TicketsAreEqual,
    /// A follower answers from whichever entry has the announced index.
    MatchedByIndex,
    /// A follower answers with the first result of the announced entry.
    PositionIgnored,
    /// A rebuilt replica votes for a candidate that lacks entries which it had.
    DroppedLogForgotten,
    /// A replica votes although its data directory was rolled back.
    RollbackIgnored,
    /// A restarted follower votes for a log that lacks an entry which was announced to it.
    AnnouncementForgotten,
    /// A leader's read index ignores the entries that a follower has answered for.
    ConfirmsBehindAnswers,
    /// A leader's backups and queries ignore the entries that a follower has answered for.
    ReadsBehindAnswers,
}

impl Bug {
    /// Every bug that random faults reveal. The others need a script.
    pub const ALL: [Self; 41] = [
        Self::VoteNotSynced,
        Self::AppendNotSynced,
        Self::StaleRead,
        Self::FenceIgnored,
        Self::IndeterminateRunsAgain,
        Self::LocalClock,
        Self::SnapshotWithoutInFlight,
        Self::SnapshotWithoutRecords,
        Self::FingerprintIgnored,
        Self::AnswersOutOfOrder,
        Self::TenantLeftOut,
        Self::ReleasedAfterSent,
        Self::CheckpointNotSynced,
        Self::EntriesOutOfOrder,
        Self::AttemptForgotten,
        Self::CompleteOverwrites,
        Self::FirstRunForgotten,
        Self::SendsLate,
        Self::GivesUp,
        Self::ReleasesOnFailedRenewal,
        Self::NoMemory,
        Self::GrantedAttemptsOnly,
        Self::TimeToLiveOnly,
        Self::LeaseEndFrees,
        Self::RetentionEndFrees,
        Self::FencePerRecord,
        Self::ResolveTakesNoFence,
        Self::ResolveWithoutCompare,
        Self::ReleasedEarly,
        Self::ForgottenIsFree,
        Self::RenewRevives,
        Self::UnheldCounts,
        Self::TombstoneTooShort,
        Self::OwnAnswerOnStale,
        Self::InUseIsFinal,
        Self::OldReplyBelieved,
        Self::LeaseFromNewestCopy,
        Self::ClaimsAgainUnconfirmed,
        Self::GivesUpByFirstCopy,
        Self::InProgressFromBehind,
        Self::ResendNamesNoGrant,
    ];

    /// Looks up a bug by its variant name.
    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}

/// Sets or clears this thread's injected bug.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Permanently injects a bug process-wide. Returns `false` if the name is unknown or one is already
/// set.
pub(super) fn plant_everywhere(name: &str) -> bool {
    Bug::named(name).is_some_and(|bug| EVERYWHERE.set(bug).is_ok())
}

/// Whether `bug` is active on this thread.
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get().as_ref().or(EVERYWHERE.get()) == Some(&bug)
}
