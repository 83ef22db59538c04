//! What a handler has reported about the steps of an unfinished request, and what operators have
//! decided about them.
//!
//! Values of type `Vec<u8>` are text that the edge may have encrypted. Empty ones are absent.

use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::envelope;
use crate::journal::Stop;
use crate::lease::Fence;
use crate::record::Generation;
use crate::time::Timestamp;

/// The cluster's knowledge of a journal's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Steps {
    /// The latest report, with what still holds of earlier ones.
    pub report: Option<Box<Report>>,
    /// The attempt from which the report's list comes.
    pub listed_by: Option<Fence>,
    /// The latest decision.
    pub decision: Option<Box<StepDecision>>,
    /// The operator who has stopped further attempts.
    pub paused_by: Option<String>,
    /// The last report before the request moved to a database that may lack its steps.
    pub lost: Option<Box<Report>>,
    /// The attempts whose steps are all in `report`.
    pub coverage: Coverage,
    /// Whether `lost` has every step that had started by then.
    pub lists_all_lost: bool,
}

/// The attempts that have ended, and have either run nothing or reported all their steps. Any other
/// attempt may have started a step unseen, or may yet. The order is part of the record format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Coverage {
    /// An earlier attempt is missing, or nobody has kept track.
    #[default]
    Partial,
    /// Every attempt before the current one.
    Earlier,
    /// Every attempt.
    All,
}

impl Coverage {
    /// The coverage once another attempt has been granted.
    pub(crate) const fn continued(self) -> Self {
        match self {
            Self::All => Self::Earlier,
            Self::Earlier | Self::Partial => Self::Partial,
        }
    }

    pub(crate) const fn has_earlier_attempts(self) -> bool {
        !matches!(self, Self::Partial)
    }

    pub(crate) const fn has_all_attempts(self) -> bool {
        matches!(self, Self::All)
    }

    pub(crate) const fn add_current(&mut self) {
        if self.has_earlier_attempts() {
            *self = Self::All;
        }
    }

    pub(crate) const fn lose(&mut self) {
        *self = Self::Partial;
    }
}

/// A handler's account of an attempt that left its journal unfinished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    /// `None` if the attempt could not read its journal.
    pub steps: Option<Vec<Step>>,
    /// How many steps have a result.
    pub finished: u32,
    /// How many steps are not listed.
    pub omitted: u32,
    /// The step that failed or is blocked.
    pub step: Option<String>,
    /// The type of the failure.
    pub error: Option<String>,
    /// Its message.
    pub message: Vec<u8>,
    /// Why the attempt was blocked.
    pub reason: Option<String>,
    /// What became of the decision that the attempt carried.
    pub decision: Option<DecisionStatus>,
    /// The journal's start time, if it has a step.
    pub began: Option<Timestamp>,
}

/// One step of a report. Its words are those of `sdk/docs/contract.md`, or newer ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Step {
    /// Unique within the journal.
    pub name: String,
    /// Such as `open` or `finished`.
    pub state: String,
    /// Such as `call` or `transaction`.
    pub kind: Option<String>,
    /// Identifies the latest start of an open step.
    pub start: Option<String>,
    /// The provider key.
    pub key: Vec<u8>,
    /// The type of its error.
    pub error: Option<String>,
    /// That error's message.
    pub message: Vec<u8>,
    /// The beginning of its result.
    pub result: Vec<u8>,
}

/// An operator's decision about one start of an open step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StepDecision {
    /// The step's name.
    pub step: String,
    /// See [`Step::start`].
    pub start: String,
    /// What the handler should do.
    pub verdict: StepVerdict,
    /// The operator.
    pub by: String,
    /// When it was made.
    pub at: Timestamp,
    /// What became of it.
    pub status: DecisionStatus,
    /// The JSON result of a step that happened.
    pub result: Vec<u8>,
}

/// What an operator has found out about an open step. The order is part of the record format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepVerdict {
    /// It took effect.
    Happened,
    /// It did not, and runs again.
    Again,
    /// It did not, and runs under a new provider key.
    NewKey,
}

/// What became of a decision. The order is part of the record format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DecisionStatus {
    /// No handler has reported on it.
    Pending,
    /// Likewise, and the latest handler predates decisions.
    LibraryTooOld,
    /// It has changed the journal.
    Applied,
    /// Its start was no longer open.
    Stale,
    /// It does not suit the step.
    Refused,
}

/// An operator's action on an unfinished request. The order is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Steering {
    /// Allows attempts again.
    Resume,
    /// Stops further attempts, in this operator's name.
    Pause(String),
    /// Allows attempts again, which carry this decision.
    Decide(Box<StepDecision>),
    /// Allows attempts in the database that the latest one met, although it may lack steps.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    Accept,
    /// Declares that no code without the journal has served a request whose journal is missing.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    Begin,
}

/// Why a record does not allow a [`Steering`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The request has ended.
    Ended,
    /// An attempt may have run without a journal.
    NoJournal,
    /// The request is not in the indeterminate queue.
    Running,
    /// The report comes from a backup.
    Restored,
    /// The report does not have this start of this step.
    NotOpen,
    /// The step has no provider key to replace.
    NoKey,
    /// The decision about another step has not reached the journal.
    OtherDecision,
    /// The call may be in flight until this time.
    Draining(Timestamp),
    /// The request has met no database that lacks its steps.
    NothingToAccept,
}

envelope! { struct Steps {
    report;
    1 @ 9 => listed_by,
    2 @ 9 => decision,
    3 @ 9 => paused_by,
    4 @ 10 => lost,
    5 @ 11 => coverage,
    6 @ 11 => lists_all_lost,
}}

envelope! { struct Report {
    steps, finished;
    1 @ 9 => omitted,
    2 @ 9 => step,
    3 @ 9 => error,
    4 @ 9 => message,
    5 @ 9 => reason,
    6 @ 9 => decision,
    7 @ 10 => began,
}}

envelope! { struct Step {
    name, state;
    1 @ 9 => kind,
    2 @ 9 => start,
    3 @ 9 => key,
    4 @ 9 => error,
    5 @ 9 => message,
    6 @ 9 => result,
}}

envelope! { struct StepDecision { step, start, verdict, by, at, status; 1 @ 9 => result } }

impl Steps {
    /// The steps, as last reported.
    pub fn list(&self) -> &[Step] {
        self.report.as_ref().and_then(|it| it.steps.as_deref()).unwrap_or_default()
    }

    /// The highest number of finished steps in any report.
    pub fn finished(&self) -> u32 {
        self.report.as_ref().map_or(0, |it| it.finished)
    }

    /// The steps that the journal must have although they have no result. A decision to run a step
    /// again removes its row for a moment.
    pub fn open(&self) -> impl Iterator<Item = &str> {
        let repeated =
            self.pending_decision().filter(|decision| decision.verdict == StepVerdict::Again);
        let open = self.list().iter().filter(|step| step.state == "open");
        open.map(|step| &*step.name)
            .filter(move |name| repeated.is_none_or(|decision| decision.step != *name))
    }

    /// The only steps that can have started before the database lost steps, if reports prove that.
    pub fn started_before_loss(&self) -> Option<impl Iterator<Item = &str>> {
        let lost = self.lost.iter().flat_map(|report| report.steps.iter().flatten());
        let started = lost.filter(|step| step.state != "pending").map(|step| &*step.name);
        self.lists_all_lost.then_some(started)
    }

    /// Notes whether the marker that ended the current attempt accounts for all its steps.
    pub(crate) fn cover(&mut self, report: Option<&Report>) {
        let is_whole = report.is_some_and(|report| match report.steps {
            Some(_) => report.omitted == 0 && report.finished >= self.finished(),
            // An attempt that could not begin says why. An unreadable report is empty.
            None => report.reason.is_some() || report.error.is_some(),
        });
        if is_whole { self.coverage.add_current() } else { self.coverage.lose() }
    }

    /// Only what shows that a journal is behind, without any value of the application.
    pub(crate) fn outline(&self) -> Self {
        let step = |name: &str| Step { name: name.into(), state: "open".into(), ..Step::default() };
        let steps = Some(self.open().map(step).collect());
        let report = Report { steps, finished: self.finished(), ..Report::default() };
        Self { report: Some(Box::new(report)), ..Self::default() }
    }

    /// The decision that the next attempt carries.
    pub fn pending_decision(&self) -> Option<&StepDecision> {
        self.decision.as_deref().filter(|it| it.is_pending())
    }

    /// The values that the edge may have encrypted.
    pub fn opaque_values_mut(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        let reported =
            self.report.iter_mut().chain(&mut self.lost).flat_map(|it| it.opaque_values_mut());
        reported.chain(self.decision.iter_mut().map(|it| &mut it.result))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.report.as_deref().map_or(0, Report::bytes)
            + self.lost.as_deref().map_or(0, Report::bytes)
            + self.decision.as_ref().map_or(0, |it| it.result.len())
    }

    /// Takes in the marker that ended the attempt `fence`. A decision gets a fence of its own, so
    /// that attempt has carried the pending one.
    pub(crate) fn note(&mut self, fence: Fence, report: Option<&Report>) {
        if let Some(decision) = self.decision.as_mut().filter(|it| it.is_pending()) {
            decision.status = report.map_or(DecisionStatus::LibraryTooOld, |it| {
                it.decision.unwrap_or(DecisionStatus::Pending)
            });
        }
        let earlier = self.report.take();
        if report.is_none() && earlier.is_none() {
            return;
        }
        let (mut report, earlier) =
            (report.cloned().unwrap_or_default(), earlier.unwrap_or_default());
        // A journal that is behind must not hide what another one has done.
        if report.steps.is_none() || report.finished < earlier.finished {
            (report.steps, report.finished, report.omitted) =
                (earlier.steps, earlier.finished, earlier.omitted);
        } else {
            self.listed_by = Some(fence);
            let unexplained = report.steps.iter_mut().flatten().filter(|it| it.error.is_none());
            for step in unexplained.filter(|it| it.start.is_some()) {
                let is_same = |it: &&Step| it.name == step.name && it.start == step.start;
                if let Some(same) = earlier.steps.iter().flatten().find(is_same) {
                    (step.error, step.message) = (same.error.clone(), same.message.clone());
                }
            }
        }
        self.report = Some(Box::new(report));
    }
}

impl Report {
    /// See [`Steps::opaque_values_mut`].
    pub fn opaque_values_mut(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        let steps = self.steps.iter_mut().flatten();
        let values = steps.flat_map(|it| [&mut it.key, &mut it.message, &mut it.result]);
        values.chain([&mut self.message])
    }

    pub(crate) fn bytes(&self) -> usize {
        let bytes = |it: &Step| it.name.len() + it.key.len() + it.message.len() + it.result.len();
        self.message.len() + self.steps.iter().flatten().map(bytes).sum::<usize>()
    }
}

impl StepDecision {
    const fn is_pending(&self) -> bool {
        matches!(self.status, DecisionStatus::Pending | DecisionStatus::LibraryTooOld)
    }
}

impl StepVerdict {
    /// The word in the header and the admin API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Happened => "happened",
            Self::Again => "again",
            Self::NewKey => "new_key",
        }
    }
}

impl Generation {
    /// Whether this unfinished request has a journal that a retry would continue, and nothing shows
    /// that it is without effects.
    pub fn may_have_steps(&self) -> bool {
        let Some(journal) = &self.journal else { return false };
        let steps = &journal.steps;
        if steps.finished() > 0 || steps.list().iter().any(|it| it.state == "open") {
            return true;
        }
        match journal.stop {
            _ if journal.is_lost => true,
            _ if journal.has_run_nothing() => false,
            Some(Stop::Unjournaled) => false,
            // The journal is closed, or another request's.
            Some(Stop::Blocked(None)) if self.cause() == Cause::Blocked => false,
            _ => !self.is_held() && steps.listed_by != Some(self.fence),
        }
    }
}
