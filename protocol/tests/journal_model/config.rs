//! The rules that can be removed, and the runs.
//!
//! # The cluster's rules
//!
//! - Every attempt has the same journal key and `since`, also after the release of an unknown
//!   outcome and under a former name. *Prevents:* a retry replaces its own finished journal, and
//!   runs every step again.
//! - The journal key omits the home and the shard set. *Prevents:* after a resharding and a
//!   restore, a request has two journals.
//! - A request that the backup lacks or has as unfinished carries `restored`. *Prevents:* a retry
//!   passes for a new request.
//! - A freed key keeps `restored` unless its journal is known to be finished. *Prevents:* the retry
//!   after an unsent or rejected attempt passes for a new request.
//! - That request is quarantined, unless every policy since the backup resumed and named it alike.
//!   *Prevents:* the lost cluster used another journal key, or none.
//! - A rejection without a marker counts only on the first attempt, and never with `restored`.
//!   *Prevents:* a 403 is stored although an earlier attempt has charged.
//! - Only a new journal's retention includes the lag of cluster time. *Prevents:* after an outage,
//!   a retry finds its journal pruned, and starts again.
//! - A resend is a new execution whose claim can only succeed its own previous grant. *Prevents:*
//!   the gateway starts a new request after the key was freed.
//! - A rejection that follows effects, and that a default releases, passes its journal on to an
//!   identical retry. *Prevents:* the retry gets new provider keys, and charges again.
//! - A request that began while its handler seemed to keep no journal is not resumed. *Prevents:*
//!   the handler finds an empty journal, and runs again.
//!
//! # The handler's rules
//!
//! - A later `since` replaces a finished journal and continues an unfinished one. An earlier one is
//!   refused. *Prevents:* a new request gets the results of the previous one, or an old attempt
//!   runs in the new journal.
//! - A journal with another digest is never continued. *Prevents:* after a restore, a reused key
//!   gets another request's results.
//! - A journal is pruned only a retention after it has finished, and an older request without one
//!   is blocked. *Prevents:* a retry finds no journal, and starts again.
//! - Only the attempt that began last starts a step or finishes, and a finished journal starts no
//!   step. *Prevents:* one attempt charges while another rejects the request.
//! - A call is recorded before it is made, and is withdrawn only if it sent nothing. *Prevents:* a
//!   crash hides a call that took effect.
//! - A started call is repeated only while its provider remembers the key. *Prevents:* the provider
//!   executes it twice.
//! - A transaction step commits its effects and its row together. *Prevents:* a crash between the
//!   two repeats the effects.
//! - If a hook follows its commit, the step gets its result only after that hook, and is not
//!   repeated. *Prevents:* a success that lacks the hook's effect.
//! - While a recorded step is unvisited, no step starts and the journal does not finish.
//!   *Prevents:* a deploy renames a step, which runs again.
//! - An attempt cannot finish while a step runs, or after an error that is not final. The rollback
//!   of a first step is final. *Prevents:* a timeout after the charge becomes a rejection.
//! - Only the holder records a final error, and never over a result. *Prevents:* a superseded
//!   attempt's decline hides its successor's charge.
//! - A step keeps its provider key, and older clients block on an application's key or an error.
//!   *Prevents:* a deploy repeats a call under another key, or runs a refused step.
//! - The retry of a released rejection reopens its journal only once. *Prevents:* a frozen attempt
//!   continues after the next rejection.
//! - An operator closes the journal before resolving its request. *Prevents:* a frozen handler
//!   charges after the request was cancelled.

use Event::*;
use Kind::*;

use crate::handler::Move;

/// One of the rules above, or one half of one.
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
    ResultAfterHook,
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
    ExpiryFixed,
}

/// The kind of a handler's step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Call,
    CallOnce,
    Transaction,
    /// A transaction whose commit is followed by the `Hook` in the next position.
    WithHook,
    /// An effect that has no row of its own.
    Hook,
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
    /// The same time passes for the database and the provider, but not for the cluster.
    Outage,
    /// Cluster time catches up with them.
    AcceptClock,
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
pub(crate) const HOOK: Config = run(&[WithHook, Hook], &[]);
pub(crate) const THREE_ATTEMPTS: Config = Config { attempts: 3, ..run(&[Call], &[]) };
pub(crate) const DEPLOY: Config = run(&[Call, Transaction], &[Deploy]);
pub(crate) const EXPIRY: Config = run(&[Call], &[Age, Prune]);
pub(crate) const OUTAGE: Config =
    Config { has_errors: false, ..run(&[Call], &[Outage, AcceptClock, Prune]) };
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
