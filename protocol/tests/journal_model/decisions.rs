//! Model-checks operators' decisions about an open step.
//!
//! One call is attempted by clients with and without decisions. An attempt stalls and wakes between
//! any two statements, and its call can reach the provider after the attempt has ended. The shard
//! is the production code. The operator is truthful about what the provider showed when asked.

use protocol::command::Grant;
use protocol::journal::{JournalClaim, Marker};
use protocol::steps::{DecisionStatus, Report, Steering, Step, StepDecision, StepVerdict};
use protocol::{Command, Fence, Millis, Outcome};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::cluster::{Cluster, RETENTION, name};

/// A fourth attempt multiplies the states by about 50.
const ATTEMPTS: usize = 3;
const DRAIN: Millis = Millis::from_secs(60);
const SAFE: &str = "the call has at most one effect, and one result, which it has earned";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    NamesStart,
    NamesFence,
    RecordedResultWins,
    Drain,
    ProcessEnded,
    KeyIsRecordedFirst,
    OldClientBlocks,
}

#[derive(Clone, Copy)]
struct Config {
    has_keys: bool,
    without: Option<Rule>,
}

/// The step's row. The derived key is 0, and a start is its attempt's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Row {
    start: usize,
    key: usize,
    result: Option<Author>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Author {
    Handler,
    Operator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Granted,
    Loaded,
    Started,
    Sent,
    Answered,
    Blocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Attempt {
    grant: Grant,
    is_old: bool,
    decision: Option<(usize, StepVerdict)>,
    status: Option<DecisionStatus>,
    stage: Stage,
    /// The row as the attempt knows it.
    row: Option<Row>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    cluster: Cluster,
    /// `None` once it has ended.
    attempts: Vec<Option<Attempt>>,
    holder: usize,
    row: Option<Row>,
    /// The key of each attempt's call while that is in flight.
    calls: [Option<usize>; ATTEMPTS],
    /// A bit for each key that has had an effect.
    effects: u8,
    /// The fence and the start that the operator saw, and whether the call had happened.
    finding: Option<(Fence, usize, bool)>,
    verdict: Option<StepVerdict>,
    has_replaced_result: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Retry { is_old: bool },
    Advance(usize),
    Arrive(usize),
    Report(usize),
    Ask { waits: bool },
    Decide(StepVerdict),
}

impl Config {
    fn has(self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl World {
    fn steer(&mut self, seen: Option<Fence>, action: Steering) -> Option<()> {
        let fence = seen.unwrap_or(self.cluster.generation(0)?.fence);
        let outcome = self.cluster.apply(&Command::Steer { name: name(0), fence, action });
        matches!(outcome, Outcome::Resolved { .. }).then_some(())
    }

    /// Another operator may resume the request at any time.
    fn retry(&mut self, is_old: bool) -> Option<()> {
        self.steer(None, Steering::Resume);
        let claim = Some(JournalClaim::new(&name(0), RETENTION));
        let (grant, journal) = self.cluster.claim(0, self.attempts.len(), 0, claim)?;
        let steps = journal?.steps;
        let decision =
            steps.pending_decision().map(|it| (it.start.parse().expect("a number"), it.verdict));
        let stage = Stage::Granted;
        self.attempts.push(Some(Attempt {
            grant,
            is_old,
            decision,
            status: None,
            stage,
            row: None,
        }));
        Some(())
    }

    fn advance(&mut self, config: Config, index: usize) -> Option<()> {
        let mut it = self.attempts[index]?;
        it.stage = match it.stage {
            Stage::Granted => {
                (self.holder, it.row) = (index, self.row);
                Stage::Loaded
            }
            Stage::Loaded => self.reach(config, index, &mut it)?,
            Stage::Started => {
                self.calls[index] = Some(if config.has_keys { it.row?.key } else { index });
                Stage::Sent
            }
            Stage::Answered => {
                self.row.as_mut()?.result.get_or_insert(Author::Handler);
                self.attempts[index] = None;
                return Some(());
            }
            Stage::Sent | Stage::Blocked => return None,
        };
        self.attempts[index] = Some(it);
        Some(())
    }

    /// Runs the statement with which the attempt reaches the step. `None` if it has nothing to do.
    fn reach(&mut self, config: Config, index: usize, it: &mut Attempt) -> Option<Stage> {
        let fresh = Row { start: index, key: 0, result: None };
        let decision = it.decision.filter(|_| it.status.is_none());
        let started = match (it.row, decision) {
            (Some(Row { result: Some(_), .. }), _) => return None,
            (Some(row), _) if it.is_old => {
                let is_expired = decision.is_some() && config.has(Rule::OldClientBlocks);
                let repeats = config.has_keys && row.key == 0 && !is_expired;
                return Some(if repeats { Stage::Started } else { Stage::Blocked });
            }
            _ if self.holder != index => return None,
            (_, Some(decision)) if !it.is_old => return Some(self.apply(config, it, decision)),
            (None, _) => fresh,
            (Some(_), _) if config.has_keys => Row { start: index, ..self.row? },
            (Some(_), _) => return Some(Stage::Blocked),
        };
        (self.row, it.row) = (Some(started), Some(started));
        Some(Stage::Started)
    }

    /// Runs `settle`, `forget` or `renew` for the journal's holder.
    fn apply(&mut self, config: Config, it: &mut Attempt, decision: (usize, StepVerdict)) -> Stage {
        let (start, verdict) = decision;
        let open = self.row.filter(|it| it.start == start || !config.has(Rule::NamesStart));
        let open = open.filter(|it| it.result.is_none() || !config.has(Rule::RecordedResultWins));
        let Some(row) = open else {
            (it.status, it.row) = (Some(DecisionStatus::Stale), self.row);
            return Stage::Loaded;
        };
        self.has_replaced_result |= row.result.is_some();
        let restarted = Row { start: self.holder, ..row };
        let (next, stage) = match verdict {
            StepVerdict::Happened => {
                (Some(Row { result: Some(Author::Operator), ..row }), Stage::Loaded)
            }
            StepVerdict::Again => (None, Stage::Loaded),
            StepVerdict::NewKey => (Some(Row { key: start + 1, ..restarted }), Stage::Started),
        };
        let loses_key = stage == Stage::Started && !config.has(Rule::KeyIsRecordedFirst);
        self.row = if loses_key { Some(restarted) } else { next };
        (it.status, it.row) = (Some(DecisionStatus::Applied), next);
        stage
    }

    fn report(&mut self, config: Config, index: usize) -> Option<()> {
        let it = self.attempts[index].take()?;
        let marker = match it.stage {
            Stage::Sent | Stage::Answered => Marker::Incomplete,
            Stage::Blocked => Marker::Blocked(Some("call".into())),
            _ => return None,
        };
        let step = Step {
            name: "call".into(),
            state: "open".into(),
            kind: Some(if config.has_keys { "call" } else { "call_once" }.into()),
            start: Some(it.row?.start.to_string()),
            ..Step::default()
        };
        let report = Report { steps: Some(vec![step]), decision: it.status, ..Report::default() };
        let (name, grant, steps) = (name(0), it.grant, (!it.is_old).then(|| Box::new(report)));
        self.cluster.apply(&Command::Report {
            name,
            grant,
            marker,
            keeps_journal: false,
            steps,
            starts_over: false,
        });
        Some(())
    }

    /// Pauses the request and asks the provider. If that shows nothing, the operator has ended the
    /// processes that started the call, and those of old clients, which repeat it without a trace.
    fn ask(&mut self, config: Config, waits: bool) -> Option<()> {
        let generation = self.cluster.generation(0)?;
        let start = generation.journal.as_ref()?.steps.list().first()?.start.as_ref()?;
        self.finding = Some((generation.fence, start.parse().expect("a number"), self.effects > 0));
        self.steer(None, Steering::Pause(String::new()))?;
        if self.effects == 0 && config.has(Rule::ProcessEnded) {
            for attempt in &mut self.attempts {
                attempt.take_if(|it| it.is_old || it.stage == Stage::Started);
            }
        }
        if waits {
            self.cluster.wait(DRAIN);
            self.calls = self.calls.map(|it| it.filter(|_| !config.has(Rule::Drain)));
        }
        Some(())
    }

    fn decide(&mut self, config: Config, verdict: StepVerdict) -> Option<()> {
        let is_happened = verdict == StepVerdict::Happened;
        let (fence, start, _) = self.finding.take().filter(|it| it.2 == is_happened)?;
        if self.cluster.generation(0)?.fence != fence {
            // Time must not be what protects against an attempt that came after the question.
            self.steer(None, Steering::Pause(String::new()))?;
            self.cluster.wait(DRAIN);
        }
        let decision = StepDecision {
            step: "call".into(),
            start: start.to_string(),
            verdict,
            by: String::new(),
            at: self.cluster.now,
            status: DecisionStatus::Pending,
            result: Vec::new(),
        };
        self.verdict = Some(verdict);
        let seen = config.has(Rule::NamesFence).then_some(fence);
        self.steer(seen, Steering::Decide(Box::new(decision)))
    }

    fn result(&self) -> Option<Author> {
        self.row?.result
    }
}

impl Model for Config {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        if world.attempts.len() < ATTEMPTS {
            events.extend([false, true].map(|is_old| Event::Retry { is_old }));
            if world.finding.is_some() {
                let verdicts = [StepVerdict::Happened, StepVerdict::Again, StepVerdict::NewKey];
                events.extend(verdicts.map(Event::Decide));
            } else if world.verdict.is_none() {
                events.extend([false, true].map(|waits| Event::Ask { waits }));
            }
        }
        for index in 0..world.attempts.len() {
            events.extend(world.calls[index].map(|_| Event::Arrive(index)));
            if world.attempts[index].is_some() {
                events.extend([Event::Advance(index), Event::Report(index)]);
            }
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut next = world.clone();
        match event {
            Event::Retry { is_old } => next.retry(is_old)?,
            Event::Advance(index) => next.advance(*self, index)?,
            Event::Arrive(index) => {
                next.effects |= 1 << next.calls[index].take()?;
                next.attempts[index].iter_mut().for_each(|it| it.stage = Stage::Answered);
            }
            Event::Report(index) => next.report(*self, index)?,
            Event::Ask { waits } => next.ask(*self, waits)?,
            Event::Decide(verdict) => next.decide(*self, verdict)?,
        }
        // The other model covers requests without a decision.
        (next.attempts.len() < ATTEMPTS || next.verdict.is_some()).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, world: &World| {
                let least = u32::from(world.result().is_some());
                (least..=1).contains(&world.effects.count_ones()) && !world.has_replaced_result
            }),
            Property::sometimes("an operator's result finishes the step", |_, world: &World| {
                world.result() == Some(Author::Operator)
            }),
            Property::sometimes("running again finishes the step", |_, world: &World| {
                world.result().is_some() && world.verdict == Some(StepVerdict::Again)
            }),
            Property::sometimes("a new key finishes the step", |config: &Self, world: &World| {
                !config.has_keys || world.row.is_some_and(|it| it.result.is_some() && it.key > 0)
            }),
        ]
    }
}

#[test]
fn decisions_finish_a_step_with_one_effect() {
    for has_keys in [true, false] {
        let checker = Config { has_keys, without: None }.checker().spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn removing_any_rule_is_detected() {
    for rule in [
        Rule::NamesStart,
        Rule::NamesFence,
        Rule::RecordedResultWins,
        Rule::Drain,
        Rule::ProcessEnded,
        Rule::KeyIsRecordedFirst,
        Rule::OldClientBlocks,
    ] {
        let checker = Config { has_keys: true, without: Some(rule) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(checker.discovery(SAFE).is_some(), "{rule:?} is not needed");
    }
}
