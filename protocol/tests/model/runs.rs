//! Run configurations small enough to test in seconds. The `model` example builds larger ones from
//! them.

use super::config::Config;
use super::goal::Goal;
use super::variant::Variant;
use super::witness::Rule;

/// Two executions of one request, with one delay.
pub(crate) const CALM: Config = Config {
    name: "calm",
    delays: 1,
    goals: &[Goal::Replay, Goal::Refusal],
    ..Config::UNDISTURBED
};

/// Two different requests with the same key.
pub(crate) const OTHER_BODY: Config =
    Config { name: "other body", requests: &[0, 1], goals: &[Goal::Refusal], ..CALM };

/// Three executions of one request.
pub(crate) const THREE: Config = Config { name: "three", requests: &[0, 0, 0], delays: 0, ..CALM };

/// Shard requests time out, and the client deadline passes before a third try.
pub(crate) const LOSS: Config = Config {
    name: "loss",
    warm: false,
    answer_within: 40,
    delays: 0,
    losses: 2,
    goals: &[Goal::GivenUp, Goal::GhostReleased],
    ..CALM
};

/// Requests to the shard arrive twice.
pub(crate) const DUPLICATE: Config = Config { name: "duplicate", delays: 0, duplicates: 1, ..CALM };

/// Requests to the shard are refused without having been proposed.
pub(crate) const REFUSAL: Config = Config { name: "refusal", delays: 0, refusals: 2, ..CALM };

/// Replies are delivered separately and may be late.
pub(crate) const SLOW: Config =
    Config { name: "slow replies", slow_replies: true, delays: 0, losses: 1, ..CALM };

/// A gateway pauses past a timer.
pub(crate) const NAP: Config = Config { name: "nap", requests: &[0], naps: 1, ..CALM_ALONE };

/// A gateway crashes.
pub(crate) const CRASH: Config =
    Config { name: "crash", warm: false, crashes: 1, goals: &[Goal::LeftOpen], ..CALM };

/// An operator resolves an outcome left unknown by a crash.
pub(crate) const OPERATOR: Config = Config {
    name: "operator",
    delays: 0,
    verdicts: 1,
    goals: &[Goal::OperatorReleased, Goal::OperatorCompleted],
    ..CRASH
};

/// An operator resolves a slow execution while its client is still waiting.
pub(crate) const PATIENT: Config = Config {
    name: "patient",
    requests: &[0],
    answer_within: 9_000,
    verdicts: 1,
    goals: &[Goal::OperatorCompleted],
    ..CALM
};

/// The reconciler resolves an outcome left unknown by a crash, and the client retries.
pub(crate) const RECONCILE: Config = Config {
    name: "reconcile",
    delays: 0,
    lookups: 2,
    goals: &[Goal::Reconciled, Goal::OperatorCompleted, Goal::RanAfterRelease],
    ..CRASH
};

/// The reconciler races with a late completion and a change to a leader with another clock.
pub(crate) const RECONCILE_RACE: Config = Config {
    name: "reconcile, race",
    lookups: 2,
    leaders: &[-500, 500],
    goals: &[Goal::Reconciled, Goal::LateCompletion],
    ..CALM_ALONE
};

/// Another attempt may take over.
pub(crate) const TAKEOVER: Config =
    Config { name: "takeover", takeover: Some(12_000), goals: &[Goal::TakenOver], ..CALM };

/// Takeover with shard timeouts.
pub(crate) const TAKEOVER_LOSS: Config =
    Config { name: "takeover, loss", delays: 0, losses: 1, ..TAKEOVER };

/// Another attempt may take over after a crash.
pub(crate) const TAKEOVER_CRASH: Config =
    Config { name: "takeover, crash", delays: 0, crashes: 1, ..TAKEOVER };

/// Maximum clock skew with a leader change.
pub(crate) const SKEW: Config =
    Config { name: "skew", leaders: &[-500, 500], estimates: &[-500, 500], ..CALM_ALONE };

/// Clock skew with shard timeouts, rejections and a short client deadline.
pub(crate) const SKEW_LOSS: Config = Config {
    name: "skew, loss",
    answer_within: 40,
    delays: 0,
    losses: 1,
    refusals: 1,
    goals: &[Goal::GivenUp, Goal::GhostReleased],
    ..SKEW
};

/// The minimum lease and a long client deadline, so late grants cause another claim round.
pub(crate) const RECLAIM: Config = Config {
    name: "reclaim",
    lease: 2_000,
    answer_within: 3_000,
    max_execution: 600,
    goals: &[Goal::ClaimedAgain],
    ..CALM
};

/// `RECLAIM` with one gateway and shard timeouts.
pub(crate) const RECLAIM_LOSS: Config =
    Config { name: "reclaim, loss", requests: &[0], losses: 1, ..RECLAIM };

/// Executions that take long enough for a renewal.
pub(crate) const RENEWAL: Config = Config {
    name: "renewal",
    max_execution: 2_000,
    goals: &[Goal::Renewed, Goal::LateCompletion],
    ..CALM
};

/// `RENEWAL` with one gateway and shard timeouts.
pub(crate) const RENEWAL_LOSS: Config =
    Config { name: "renewal, loss", requests: &[0], losses: 1, ..RENEWAL };

/// Outcomes are kept for a short time.
pub(crate) const RETENTION: Config = Config {
    name: "retention",
    retention: Some(1_500),
    goals: &[Goal::SecondGeneration, Goal::Absent],
    ..CALM
};

/// An unknown outcome expires, with a retention that ends before its drain period.
pub(crate) const EXPIRE: Config = Config {
    name: "expire",
    expires: true,
    warm: false,
    retention: Some(100),
    goals: &[Goal::RanAfterExpiry, Goal::Refusal],
    ..CALM
};

/// A crash leaves an outcome unknown for a long retention, and an operator may decide it first.
pub(crate) const EXPIRE_OPERATOR: Config = Config {
    name: "expire, operator",
    expires: true,
    retention: Some(5_000),
    goals: &[Goal::RanAfterExpiry, Goal::OperatorReleased, Goal::OperatorCompleted],
    ..OPERATOR
};

/// A lagging replica serves claims.
pub(crate) const REPLICA: Config =
    Config { name: "replica", delays: 0, catch_ups: 1, goals: &[Goal::Replay], ..CALM };

/// An operator removes an outcome while a lagging replica serves claims.
pub(crate) const FORGET: Config =
    Config { name: "forget", warm: false, forgets: 1, goals: &[Goal::SecondGeneration], ..REPLICA };

/// The shard is lost at any time, and restored from any state that it had before.
pub(crate) const RESTORE: Config =
    Config { name: "restore", delays: 0, restores: 1, goals: &[Goal::StaysShut], ..CALM };

/// A restore after which an operator ends the quarantine.
pub(crate) const RESTORE_END: Config =
    Config { name: "restore, end of quarantine", ends_quarantine: true, ..RESTORE };

/// A restore with an idempotent downstream.
pub(crate) const RESTORE_TAKEOVER: Config =
    Config { name: "restore, takeover", takeover: Some(12_000), goals: &[], ..RESTORE };

/// A gateway waits for a late response, and an operator decides the key at any time.
pub(crate) const LISTEN: Config = Config {
    name: "listen",
    listens_for: Some(6_000),
    verdicts: 1,
    goals: &[Goal::CompletedInOvertime],
    ..CALM_ALONE
};

/// The shard's acknowledgements get lost while a gateway listens.
pub(crate) const LISTEN_LOSS: Config = Config { name: "listen, loss", losses: 1, ..LISTEN };

/// A gateway listens under leaders with different clocks.
pub(crate) const LISTEN_SKEW: Config =
    Config { name: "listen, skew", leaders: &[-500, 500], ..LISTEN };

/// The reconciler looks a key up while its gateway listens.
pub(crate) const LISTEN_RECONCILE: Config =
    Config { name: "listen, reconcile", verdicts: 0, lookups: 3, ..LISTEN };

/// A gateway crashes while the upstream has its request in a queue, which outlasts two misses.
pub(crate) const LISTEN_CRASH: Config = Config {
    name: "listen, crash",
    listens_for: Some(11_000),
    queues: true,
    crashes: 1,
    lookups: 2,
    goals: &[Goal::Reconciled, Goal::ReleasedAfterCrash],
    ..LISTEN_RECONCILE
};

/// A gateway listens for longer than its shard exists.
pub(crate) const LISTEN_RESTORE: Config =
    Config { name: "listen, restore", listens_for: Some(7_000), restores: 1, ..LISTEN };

/// Early responses, with a crash before the completion commits.
pub(crate) const EARLY: Config =
    Config { name: "early", early: true, goals: &[Goal::Replay, Goal::EarlyResponseLost], ..CRASH };

/// An operator resolves a key whose early response is delayed or lost.
pub(crate) const EARLY_OPERATOR: Config =
    Config { name: "early, operator", early: true, ..OPERATOR };

/// The reconciler resolves a key whose early response is lost.
pub(crate) const EARLY_RECONCILE: Config =
    Config { name: "early, reconcile", early: true, ..RECONCILE };

/// Early responses of long executions, with shard timeouts and clock skew.
pub(crate) const EARLY_RENEWAL: Config = Config {
    name: "early, renewal",
    early: true,
    answer_within: 9_000,
    leaders: &[-500, 500],
    goals: &[Goal::Renewed, Goal::EarlyResponseLost],
    ..RENEWAL_LOSS
};

/// The shard is restored while a response is early.
pub(crate) const EARLY_RESTORE: Config = Config { name: "early, restore", early: true, ..RESTORE };

/// With takeover, allowing early responses has no effect.
pub(crate) const EARLY_TAKEOVER: Config =
    Config { name: "early, takeover", early: true, ..TAKEOVER_CRASH };

/// One execution alone, for runs that are large for other reasons.
const CALM_ALONE: Config = Config { requests: &[0], goals: &[], ..CALM };

/// Returns the rule that `variant` violates and the smallest run that detects it.
pub(crate) fn injected(variant: Variant) -> (Rule, Config) {
    let calm = Config { warm: false, goals: &[], ..CALM };
    let loss = Config { losses: 1, ..calm };
    let takeover = Config { takeover: Some(12_000), crashes: 1, ..calm };
    let lost = Config { delays: 0, restores: 1, ..calm };
    let patient = Config { goals: &[], ..PATIENT };
    let (rule, config) = match variant {
        Variant::NoMemory
        | Variant::GrantedAttemptsOnly
        | Variant::TimeToLiveOnly
        | Variant::WatermarkOnly
        | Variant::TombstoneTooShort
        | Variant::GivesUpByFirstCopy
        | Variant::SupersededIsFinal => (Rule::NoGhost, loss),
        Variant::LeaseEndFrees => (Rule::NoGhost, Config { losses: 1, ..takeover }),
        Variant::RetentionEndFrees => {
            (Rule::NoGhost, Config { retention: Some(500), delays: 0, ..loss })
        }
        Variant::GivesUp => (Rule::NoGhost, calm),
        Variant::SendsLate => (Rule::SentUnderLease, calm),
        Variant::LeaseFromNewestCopy => {
            (Rule::SentUnderLease, Config { requests: &[0], leaders: &[-500, 500], ..loss })
        }
        Variant::BelievesOldReply => (Rule::NoGhost, Config { slow_replies: true, ..loss }),
        Variant::ClaimsAgainUnconfirmed => {
            (Rule::GivenBackNeverRan, Config { goals: &[], ..RECLAIM_LOSS })
        }
        Variant::ReleasesOnFailedRenewal => {
            (Rule::GivenBackNeverRan, Config { goals: &[], ..RENEWAL_LOSS })
        }
        Variant::OwnAnswerOnStale => (Rule::OneResponse, patient),
        Variant::CompleteOverwrites => (Rule::OperatorDecisionHolds, patient),
        Variant::ResolveWithoutCompare => {
            let twice = Config { crashes: 2, verdicts: 1, duplicates: 1, delays: 0, ..calm };
            (Rule::OperatorDecisionHolds, twice)
        }
        Variant::ReleasesEarly => (Rule::ReleasedIsDrained, Config { verdicts: 1, ..calm }),
        Variant::LooksUpEarly | Variant::LookupErrorIsNotFound => {
            (Rule::ReconcilerIsRight, Config { requests: &[0], lookups: 2, ..calm })
        }
        Variant::ExpiresUndrained => (Rule::ExpiredIsDrained, Config { goals: &[], ..EXPIRE }),
        Variant::ExpiresUnretained => {
            (Rule::UnknownIsRetained, Config { goals: &[], ..EXPIRE_OPERATOR })
        }
        Variant::ListensUnrecorded => (Rule::ReleasedIsDrained, Config { goals: &[], ..LISTEN }),
        Variant::ListensPastRestore => {
            (Rule::ReleasedIsDrained, Config { goals: &[], ..LISTEN_RESTORE })
        }
        Variant::IgnoresLostListener => {
            (Rule::ReleasedIsDrained, Config { goals: &[], ..LISTEN_CRASH })
        }
        Variant::InUseIsFinal => (Rule::RealOutcome, takeover),
        Variant::EarlyWithTakeover => (Rule::EarlyResponseHolds, takeover),
        Variant::FencePerRecord => (Rule::FencesGrow, calm),
        Variant::ForgetsFirstRun => (Rule::GivenBackNeverRan, takeover),
        Variant::UnheldCounts => {
            (Rule::StaleChangesNothing, Config { duplicates: 1, delays: 0, ..takeover })
        }
        Variant::ForgetsAtOnce => {
            (Rule::OwnReplay, Config { requests: &[0, 0, 0], goals: &[], ..FORGET })
        }
        Variant::NoQuarantine => (Rule::OneExecutionOverRestores, lost),
        Variant::KeepsEpoch => (Rule::FencesGrow, Config { ends_quarantine: true, ..lost }),
        Variant::QuarantineEndsUnseen => {
            (Rule::NoGhost, Config { warm: true, losses: 1, ends_quarantine: true, ..lost })
        }
        Variant::InProgressFromBehind => (Rule::NoGhost, Config { catch_ups: 1, ..calm }),
    };
    (rule, Config { variant: Some(variant), ..config })
}
