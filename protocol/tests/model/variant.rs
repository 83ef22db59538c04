//! Bugs that a run can inject.

/// An injected bug that the model must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variant {
    /// Admission checks neither the watermark nor the TTL.
    NoMemory,
    /// Admission checks apply only to attempts that were granted before.
    GrantedAttemptsOnly,
    /// Admission checks only the TTL.
    TimeToLiveOnly,
    /// Admission checks only the watermark.
    WatermarkOnly,
    /// Lease expiry admits claims that were sent before it.
    LeaseEndFrees,
    /// Retention expiry admits claims that were sent before it.
    RetentionEndFrees,
    /// The gateway gives up an unanswered claim.
    GivesUp,
    /// The gateway gives up an unanswered claim once its first copy is too old.
    GivesUpByFirstCopy,
    /// The gateway gives up when its newest copy is superseded.
    SupersededIsFinal,
    /// The gateway sends without checking the clock.
    SendsLate,
    /// The gateway counts its lease from the newest copy.
    LeaseFromNewestCopy,
    /// The gateway trusts a reply to an older copy.
    BelievesOldReply,
    /// The gateway claims again before its release is confirmed.
    ClaimsAgainUnconfirmed,
    /// The gateway gives up and releases when a renewal fails.
    ReleasesOnFailedRenewal,
    /// The gateway returns its own response after losing the grant.
    OwnAnswerOnStale,
    /// A takeover run stores the downstream's "in use".
    InUseIsFinal,
    /// Fences are counted per record.
    FencePerRecord,
    /// An operator's decision takes no fence, and a complete overwrites an outcome.
    CompleteOverwrites,
    /// An operator's decision does not compare fences.
    ResolveWithoutCompare,
    /// An operator releases before the drain period ends.
    ReleasesEarly,
    /// A takeover forgets that an earlier attempt may have run.
    ForgetsFirstRun,
    /// A released grant stays valid until another attempt takes over.
    UnheldCounts,
    /// A tombstone is removed at once.
    TombstoneTooShort,
    /// A forgotten record is free at once.
    ForgetsAtOnce,
    /// A replica reports "in progress" while behind the claim's position.
    InProgressFromBehind,
    /// A restored shard treats absent keys as new.
    NoQuarantine,
    /// A restored shard reuses the epoch of the lost one.
    KeepsEpoch,
    /// The end of the quarantine frees keys for claims that were made before it.
    QuarantineEndsUnseen,
    /// The reconciler counts a miss before the drain period ends.
    LooksUpEarly,
    /// The reconciler treats a failed lookup as "not found".
    LookupErrorIsNotFound,
    /// The gateway responds early although the record allows takeover.
    EarlyWithTakeover,
    /// An unknown outcome expires with a retention that is shorter than its drain period.
    ExpiresUndrained,
    /// An unknown outcome expires at the end of its drain period, whatever its retention.
    ExpiresUnretained,
    /// The record does not keep the time for which its gateway waits for a late response.
    ListensUnrecorded,
    /// A gateway that waits for a late response trusts the acknowledgement of a lost cluster.
    ListensPastRestore,
    /// The reconciler waits only the usual drain period for a gateway that has died before it could
    /// record its wait for a late response.
    IgnoresLostListener,
}

impl Variant {
    /// Every variant.
    pub(crate) const ALL: [Self; 36] = [
        Self::NoMemory,
        Self::GrantedAttemptsOnly,
        Self::TimeToLiveOnly,
        Self::WatermarkOnly,
        Self::LeaseEndFrees,
        Self::RetentionEndFrees,
        Self::GivesUp,
        Self::GivesUpByFirstCopy,
        Self::SupersededIsFinal,
        Self::SendsLate,
        Self::LeaseFromNewestCopy,
        Self::BelievesOldReply,
        Self::ClaimsAgainUnconfirmed,
        Self::ReleasesOnFailedRenewal,
        Self::OwnAnswerOnStale,
        Self::InUseIsFinal,
        Self::FencePerRecord,
        Self::CompleteOverwrites,
        Self::ResolveWithoutCompare,
        Self::ReleasesEarly,
        Self::ForgetsFirstRun,
        Self::UnheldCounts,
        Self::TombstoneTooShort,
        Self::ForgetsAtOnce,
        Self::InProgressFromBehind,
        Self::NoQuarantine,
        Self::KeepsEpoch,
        Self::QuarantineEndsUnseen,
        Self::LooksUpEarly,
        Self::LookupErrorIsNotFound,
        Self::EarlyWithTakeover,
        Self::ExpiresUndrained,
        Self::ExpiresUnretained,
        Self::ListensUnrecorded,
        Self::ListensPastRestore,
        Self::IgnoresLostListener,
    ];
}
