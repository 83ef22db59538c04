//! The rules that can be removed, and the runs.

use Event::*;
use Kind::*;

use crate::handler::Move;

/// A rule of `docs/internals/protocol.md`, or one half of one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    OneRequest,
    KeptAfterRelease,
    NewRequest,
    UnfinishedContinues,
    EarlierRefused,
    Restored,
    RestoredUntilFinished,
    FinishedKept,
    UnfinishedKept,
    OldRequestBlocked,
    HolderStarts,
    HolderFinishes,
    IntentFirst,
    KeylessStops,
    OldCallStops,
    OneTransaction,
    SameStepsToStart,
    SameStepsToFinish,
    ErrorIsNoResult,
    FinishedIsClosed,
    Marker,
    MarkerWhenRestored,
    SameDigest,
    WithdrawsUnsent,
    OperatorCloses,
    ResendNamesGrant,
    ReleasedIsFound,
    RenamedIsQuarantined,
    KeyWithoutHome,
    Guard,
    HolderFails,
    ResultWins,
    NewKindsBlock,
    StepKeepsKey,
    RejectionOnlyFirst,
    RunningStopsFinish,
    KeptAfterEffects,
    RevivedOnce,
    CorrectionTakesFence,
    EarlyOnlyComplete,
}

/// The kind of a handler's step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Call,
    CallOnce,
    Transaction,
}

/// Something that happens at most once in a run, at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Event {
    /// New attempts give their first step another name.
    Deploy,
    /// New attempts give their calls a key of the application's own.
    ChangeKey,
    /// New attempts use the client of 0.4.0.
    RollBack,
    /// New attempts use the current client again.
    RollForward,
    /// Until this event, the handler keeps no journal, and the gateway has noticed that.
    AddJournal,
    /// The client retries under a policy that does not resume, so a grant runs every step.
    RetryWithoutResume,
    /// More than the retention passes. Records expire, and the provider forgets its keys.
    Age,
    Prune,
    Forget,
    /// An operator corrects the outcome, while another's forget of the former one is on its way.
    Correct,
    /// An operator releases an unfinished request, without waiting for it to drain.
    Release,
    /// An operator finds no step in the journal, and stores a rejection.
    Cancel,
    Backup,
    Restore,
    /// A backup that lacks the key is restored, and its quarantine is ended.
    Lose,
    /// The gateway cannot reach the handler, and releases its latest grant.
    NotSent,
    /// The gateway blames the request for a crash, although its attempt may still run.
    Crashing,
    /// The client gets the first attempt's success, which the gateway may never store.
    RespondEarly,
    Rename,
    Reshard,
}

#[derive(Clone, Copy)]
pub(crate) struct Config {
    pub(crate) steps: &'static [Kind],
    pub(crate) attempts: usize,
    pub(crate) events: &'static [Event],
    /// Whether calls fail and handlers reject requests.
    pub(crate) has_errors: bool,
    /// What else handlers do.
    pub(crate) moves: &'static [Move],
    /// Whether the second request has another fingerprint.
    pub(crate) changes_request: bool,
    pub(crate) removed: Option<Rule>,
}

impl Config {
    const fn with(self, attempts: usize, moves: &'static [Move]) -> Self {
        Self { attempts, moves, has_errors: false, ..self }
    }

    pub(crate) fn has(&self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }
}

const fn run(steps: &'static [Kind], events: &'static [Event]) -> Config {
    Config {
        steps,
        attempts: 2,
        events,
        has_errors: true,
        moves: &[],
        changes_request: false,
        removed: None,
    }
}

pub(crate) const PAYMENT: Config = run(&[Call, CallOnce, Transaction], &[]);
pub(crate) const THREE_ATTEMPTS: Config = Config { attempts: 3, ..run(&[Call], &[]) };
pub(crate) const DEPLOY: Config = run(&[Call, Transaction], &[Deploy]);
pub(crate) const EXPIRY: Config = run(&[Call], &[Age, Prune]);
pub(crate) const FORGET: Config = Config { attempts: 3, ..run(&[Transaction], &[Forget]) };
pub(crate) const OPERATOR: Config = run(&[CallOnce], &[Release, Cancel]);
pub(crate) const CRASHING: Config = run(&[Call], &[Crashing, Release]);
pub(crate) const LATE_RETRY: Config =
    Config { has_errors: false, ..run(&[Call], &[Release, Age, Prune]) };
pub(crate) const RESTORE: Config =
    Config { changes_request: true, ..run(&[Call], &[Backup, Restore]) };
pub(crate) const RESTORE_AND_REUSE: Config =
    Config { events: &[Backup, Restore, Forget], steps: &[Transaction], ..RESTORE };
pub(crate) const AFTER_QUARANTINE: Config =
    Config { attempts: 3, events: &[Lose, Forget], ..RESTORE_AND_REUSE };
pub(crate) const UNSENT: Config =
    Config { events: &[Lose, NotSent], has_errors: false, ..AFTER_QUARANTINE };
pub(crate) const RENAMING: Config =
    Config { has_errors: false, ..run(&[Transaction], &[Rename, Release, Backup, Restore]) };
pub(crate) const RESHARDING: Config =
    Config { events: &[Reshard, Release, Backup, Restore], ..RENAMING };
pub(crate) const RESUME_REMOVED: Config =
    Config { has_errors: false, ..run(&[Transaction], &[Release, Event::RetryWithoutResume]) };
pub(crate) const NO_JOURNAL: Config =
    Config { has_errors: false, ..run(&[Transaction], &[AddJournal]) };
pub(crate) const DECLINE: Config = run(&[Call], &[]).with(3, &[Move::Decline]);
pub(crate) const REFUND: Config = run(&[Call, Transaction], &[RollBack]).with(2, &[Move::Decline]);
pub(crate) const OWN_KEY: Config = run(&[Call], &[ChangeKey, RollBack]);
pub(crate) const CONCURRENT: Config =
    run(&[Call, CallOnce], &[]).with(2, &[Move::Detach, Move::ProceedDetached]);
pub(crate) const LATE_REJECTION: Config =
    run(&[Transaction, Transaction], &[RollBack]).with(3, &[Move::RejectLate]);
pub(crate) const LATE_REJECTION_AND_RESTORE: Config =
    run(&[Call, Transaction], &[Backup, Restore]).with(2, &[Move::RejectLate]);
pub(crate) const EARLY: Config = run(&[Call, Transaction], &[RespondEarly, Deploy, Cancel]);
pub(crate) const EARLY_AND_LATE: Config =
    run(&[Call], &[RespondEarly, Release, Age, Prune]).with(2, &[]);
pub(crate) const PAYOUT: Config = run(&[Transaction, Transaction], &[]);
pub(crate) const CORRECTION: Config = run(&[Transaction], &[Correct]).with(3, &[]);
pub(crate) const MIXED_CLIENTS: Config = Config { events: &[RollBack, RollForward], ..DECLINE };
