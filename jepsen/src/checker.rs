//! Checkers, one property per submodule.
//!
//! A checker reads only the history and the ledger. It reports violations and undecided checks, and
//! either fails the run.

pub mod changes;
pub mod completions;
pub mod coverage;
pub mod credentials;
pub mod damage;
pub mod digests;
pub mod executions;
pub mod fences;
#[cfg(test)]
pub(crate) mod fixtures;
pub mod indeterminate;
pub mod linearizable;
pub mod refusals;
pub mod replays;
pub mod restored;
pub mod tenants;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::client::Certainty;
use crate::history::{Digest, Event, EventKind, Installation, Phase};
use crate::layout::NODES;
use crate::nemesis::Fault;
use crate::operation::{Answer, Call, Name, Verb};
use crate::operator::{Change, ChangeResponse};
use crate::upstream::Execution;

/// Clock skew tolerated by checks that depend on a node's clock, in microseconds.
pub const SKEW_US: u64 = 1_000_000;

/// Lower bound on the delay before oncegate retries a claim internally, in microseconds.
const RETRY_US: u64 = 40_000;

/// An invocation paired with its completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// The ID in the history.
    pub id: u64,
    /// The client process.
    pub process: u32,
    /// The request.
    pub call: Call,
    /// Invocation time, in microseconds.
    pub invoked: u64,
    /// Completion time, or `u64::MAX` if the run ended first.
    pub returned: u64,
    /// The completion type.
    pub end: Certainty,
    /// The response.
    pub answer: Answer,
}

impl Done {
    /// Whether the operation tries to claim its key.
    pub fn is_claiming(&self) -> bool {
        matches!(self.call.verb, Verb::Post { .. } | Verb::Claim { .. })
    }

    /// Whether a claim was slow enough for an internal retry to hide an earlier grant.
    pub fn may_have_been_granted_unheard(&self) -> bool {
        // 201 means a grant only in the claims API. From a gateway it is an outcome, possibly of a
        // request that took over.
        let is_grant = !self.call.verb.is_post() && self.answer.status == 201;
        self.is_claiming()
            && !is_grant
            && self.end != Certainty::Info
            && self.returned - self.invoked >= RETRY_US
    }

    /// Whether the response is the key's stored outcome. Retryable responses are not stored.
    pub fn tells_outcome(&self) -> bool {
        let kept = match self.call.verb {
            Verb::Post { .. } => !matches!(self.answer.status, 401 | 407 | 421 | 425 | 429 | 503),
            _ => true,
        };
        self.end == Certainty::Ok && self.answer.has_outcome() && kept
    }
}

/// One fault from injection to recovery. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The fault's name.
    pub fault: String,
    /// When injection started.
    pub begin: u64,
    /// The result of the injection.
    pub installed: Option<Installation>,
    /// The processes on the minority side of a partition.
    pub isolated: Vec<u8>,
    /// When the fault was healed.
    pub healed: Option<u64>,
    /// Time from healing to readiness, in milliseconds.
    pub recovered_ms: Option<u64>,
}

/// A cluster change that the operator requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The ID in the history.
    pub id: u64,
    /// The requested change.
    pub change: Change,
    /// Time of the first request, in microseconds.
    pub asked: u64,
    /// The last response and its time.
    pub said: Option<(u64, ChangeResponse)>,
    /// Completion time.
    pub ended: Option<u64>,
}

impl ChangeRequest {
    /// When the change was accepted, if it was.
    pub fn granted(&self) -> Option<u64> {
        self.said.as_ref().filter(|(_, said)| *said == ChangeResponse::Yes).map(|(at, _)| *at)
    }
}

/// The checkers' input: the parsed history and the ledger.
#[derive(Clone, Debug, Default)]
pub struct Case {
    /// The operations, in invocation order.
    pub calls: Vec<Done>,
    /// The ledger.
    pub executions: Vec<Execution>,
    /// The faults.
    pub windows: Vec<Window>,
    /// The requested cluster changes, in order.
    pub wishes: Vec<ChangeRequest>,
    /// Wrong cluster states observed after operator actions.
    pub amiss: Vec<String>,
    /// The final membership.
    pub members: Vec<u8>,
    /// Start time of the last backup, in microseconds.
    pub backup: Option<u64>,
    /// When a restored cluster replaced the original.
    pub restored: Option<u64>,
    /// The final replica digests.
    pub digests: Vec<Digest>,
    /// Faults that the system failed to report.
    pub undetected: Vec<String>,
    /// Total time the host was suspended, in microseconds. Wall-clock deadlines can expire this
    /// much earlier in history time.
    pub stood_still_us: u64,
    /// When the load began and ended, in microseconds.
    pub load: (u64, u64),
}

impl Case {
    /// Parses a history.
    pub fn new(events: &[Event], executions: Vec<Execution>) -> Self {
        let mut case = Self { executions, ..Self::default() };
        let mut indexes = BTreeMap::new();
        for event in events {
            case.take(event, &mut indexes);
        }
        case
    }

    fn take(&mut self, event: &Event, indexes: &mut BTreeMap<u64, usize>) {
        let Event { at, process, id, what } = event;
        match what {
            EventKind::Invoke(call) => {
                indexes.insert(*id, self.calls.len());
                self.calls.push(Done {
                    id: *id,
                    process: *process,
                    call: call.clone(),
                    invoked: *at,
                    returned: u64::MAX,
                    end: Certainty::Info,
                    answer: Answer::default(),
                });
            }
            EventKind::Ok(response) => self.end(indexes.get(id), *at, Certainty::Ok, response),
            EventKind::Fail(response) => self.end(indexes.get(id), *at, Certainty::Fail, response),
            EventKind::Info(response) => self.end(indexes.get(id), *at, Certainty::Info, response),
            EventKind::Break(fault) => self.windows.push(Window {
                fault: fault.clone(),
                begin: *at,
                installed: None,
                isolated: Vec::new(),
                healed: None,
                recovered_ms: None,
            }),
            EventKind::Broken(installed) => {
                self.window(|it| it.installed = Some(installed.clone()))
            }
            EventKind::Isolated(node) => self.window(|it| it.isolated.push(*node)),
            EventKind::Healed => self.window(|it| it.healed = Some(*at)),
            EventKind::Recovered(took) => self.window(|it| it.recovered_ms = Some(*took)),
            EventKind::Phase(Phase::Load) => self.load.0 = *at,
            EventKind::Phase(Phase::Recovery) => self.load.1 = *at,
            EventKind::Digest(digest) => self.digests.push(digest.clone()),
            EventKind::StoodStill(millis) => self.stood_still_us += millis * 1000,
            EventKind::Undetected(damage) => self.undetected.push(damage.clone()),
            EventKind::Ask(change) => self.add_request(*id, *at, change),
            EventKind::Said(said) => self.request(*id, |it| it.said = Some((*at, said.clone()))),
            EventKind::Ended => self.request(*id, |it| it.ended = Some(*at)),
            EventKind::Amiss(message) => self.amiss.push(message.clone()),
            EventKind::Members(members) => self.members.clone_from(members),
            EventKind::BackedUp(begun) => self.backup = Some(*begun),
            EventKind::Phase(Phase::Restored) => self.restored = Some(*at),
            EventKind::Phase(_) | EventKind::Note(_) => {}
        }
    }

    /// Adds a change request unless it is a retry.
    fn add_request(&mut self, id: u64, at: u64, change: &Change) {
        if !self.wishes.iter().any(|request| request.id == id) {
            let change = change.clone();
            self.wishes.push(ChangeRequest { id, change, asked: at, said: None, ended: None });
        }
    }

    fn request(&mut self, id: u64, change: impl FnOnce(&mut ChangeRequest)) {
        if let Some(request) = self.wishes.iter_mut().rfind(|request| request.id == id) {
            change(request);
        }
    }

    /// The final membership.
    pub fn members(&self) -> Vec<u8> {
        if self.members.is_empty() { (1..=NODES).collect() } else { self.members.clone() }
    }

    fn end(&mut self, place: Option<&usize>, at: u64, end: Certainty, response: &Answer) {
        if let Some(done) = place.and_then(|place| self.calls.get_mut(*place)) {
            (done.returned, done.end, done.answer) = (at, end, response.clone());
        }
    }

    fn window(&mut self, change: impl FnOnce(&mut Window)) {
        // Fault windows do not overlap.
        if let Some(window) = self.windows.last_mut() {
            change(window);
        }
    }

    /// The operations, grouped by record.
    pub fn by_name(&self) -> BTreeMap<&Name, Vec<&Done>> {
        let mut names: BTreeMap<&Name, Vec<&Done>> = BTreeMap::new();
        for done in &self.calls {
            names.entry(&done.call.name).or_default().push(done);
        }
        names
    }

    /// The accepted executions, grouped by record, in ledger order.
    pub fn executed(&self) -> BTreeMap<&Name, Vec<&Execution>> {
        let mut names: BTreeMap<&Name, Vec<&Execution>> = BTreeMap::new();
        for execution in self.executions.iter().filter(|execution| !execution.refused) {
            names.entry(&execution.name).or_default().push(execution);
        }
        names
    }

    /// Whether an operator may have released `name` between `from` and `to`.
    pub fn released_between(&self, name: &Name, from: u64, to: u64) -> bool {
        self.calls.iter().any(|done| {
            matches!(done.call.verb, Verb::Resolve { nonce: None, .. })
                && done.call.name == *name
                && done.end != Certainty::Fail
                && done.invoked <= to
                && done.returned >= from
        })
    }
}

/// The result of one checker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The checker's name.
    pub checker: String,
    /// Violations of the property.
    pub violations: Vec<String>,
    /// Inconclusive checks.
    pub undecided: Vec<String>,
}

impl Finding {
    pub(crate) fn new(checker: &str) -> Self {
        Self { checker: checker.to_owned(), ..Self::default() }
    }

    pub(crate) fn violated(&mut self, what: String) {
        self.violations.push(what);
    }

    pub(crate) fn undecided(&mut self, what: String) {
        self.undecided.push(what);
    }

    /// Whether there are no violations and no inconclusive checks.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

/// Runs every checker on a randomized run.
pub fn check(case: &Case, fault: Fault) -> Vec<Finding> {
    let mut findings = check_safety(case, fault);
    findings.extend([changes::check(case), coverage::check(case, fault)]);
    findings
}

/// Runs the checkers on a scenario, whose coverage is fixed by its script.
pub(crate) fn check_scenario(case: &Case, fault: Fault) -> Vec<Finding> {
    let mut findings = check_safety(case, fault);
    findings.push(changes::check_outcomes(case));
    findings
}

fn check_safety(case: &Case, fault: Fault) -> Vec<Finding> {
    vec![
        executions::check(case),
        completions::check(case),
        replays::check(case),
        tenants::check(case),
        fences::check(case),
        linearizable::check(case),
        indeterminate::check(case),
        refusals::check(case),
        digests::check(case),
        damage::check(case),
        credentials::check(case),
        restored::check(case, fault),
    ]
}
