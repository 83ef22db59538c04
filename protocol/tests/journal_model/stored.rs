//! Model-checks stored requests (`resume_for`), and verifies that removing any rule is detected.
//!
//! A client calls up to twice, and may stop at any point. Claims and releases are delayed or lost,
//! and gateways die. The shard is the production code. The handler has one step, which its journal
//! makes happen once; the parent model checks that.

use protocol::command::{Grant, Verdict};
use protocol::decide::{Context, RecordChange};
use protocol::journal::{JournalClaim, Marker};
use protocol::lineage::Handover;
use protocol::next::Operation;
use protocol::record::{Generation, OnUnknown, Retention, State};
use protocol::response::{StoredBody, StoredResponse};
use protocol::steps::{Report, Steering};
use protocol::stored::{Obstacle, Sealed, StoredRequest};
use protocol::{
    Claim, Command, Fence, Fingerprint, HolderId, Millis, Outcome, Record, RecordPolicy,
    ReleaseEvidence, ShardPosition, Timestamp, Token, decide,
};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::cluster::{RETENTION, declared, name};

const STAYS_TRUE: &str = "no background attempt follows \"not executed\"";
const AT_MOST_ONCE: &str = "no effect happens twice";
const STOPS: &str = "no background attempt follows a decision";
const AUTHORIZED: &str = "a background attempt has its caller's valid credential and service";

const LEASE: Millis = Millis::from_secs(10);
const RESUME_FOR: Millis = Millis::from_secs(3600);
const CALLS_MAX: usize = 2;
const ATTEMPTS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    OpenClaimIsUnknown,
    ReleaseIsDurable,
    RefusedRetryIsUnknown,
    MarkerFirst,
    UnjournaledStays,
    SameJournal,
    ShardChecksSchedule,
    NamesGrant,
    RestoredWaits,
    SameService,
    Authenticates,
    SameSubject,
}

/// Each happens once, in the order of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    BackUp,
    Restore,
    Pause,
    Resume,
    Erase,
    Resolve,
    TimePasses,
    RemoveSetting,
    /// The handler loses its journal, and another request succeeds without a marker.
    Suspend,
    /// A handler with a journal is deployed, and responds to another request.
    AddJournal,
    /// The journal is lost, after the record has seen all its steps.
    OtherDatabase,
    OtherService,
    Revoke,
    /// Another caller, who shares the key, makes the remaining calls.
    OtherCaller,
}

#[derive(Clone, Copy)]
struct Run {
    events: &'static [Event],
    removed: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Call,
    /// The gateway refuses a call without reading its record.
    Refuse,
    Schedule,
    Commit(usize),
    GiveUp(usize),
    Unreachable {
        attempt: usize,
        is_released: bool,
    },
    Send {
        attempt: usize,
        is_complete: Option<bool>,
    },
    EndLease,
    Event,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Attempt {
    Claiming(Box<Claim>),
    /// Its gateway has given up or died, but its claim may still commit.
    Abandoned(Box<Claim>),
    Granted {
        grant: Grant,
        is_first: bool,
        finished: u32,
    },
    Ended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    record: Option<Record>,
    backup: Option<Record>,
    now: Timestamp,
    epoch: u8,
    index: u64,
    grants: u64,
    attempts: Vec<Attempt>,
    calls: usize,
    /// The attempt for which the client waits.
    awaited: Option<usize>,
    events: usize,
    /// The caller whose request was stored first.
    owner: Option<u8>,
    is_journaled: bool,
    effects: u8,
    /// Whether the client's last response said that nothing was executed.
    is_told_no: bool,
    is_decided: bool,
    has_finished_alone: bool,
    violation: Option<&'static str>,
}

impl Run {
    fn has(&self, rule: Rule) -> bool {
        self.removed != Some(rule)
    }
}

impl World {
    fn after(&self, run: &Run, event: Event) -> bool {
        run.events[..self.events].contains(&event)
    }

    fn has_journal(&self, run: &Run) -> bool {
        !self.after(run, Event::Suspend) || self.after(run, Event::AddJournal)
    }

    fn generation(&self) -> Option<&Generation> {
        self.record.as_ref()?.generation()
    }

    fn apply(&mut self, command: &Command) -> Outcome {
        let Self { now, epoch, .. } = *self;
        let (index, next_fence) = (self.index + 1, Fence::new(epoch, self.grants + 1));
        let context =
            Context { now, index, epoch, next_fence, quarantine: None, claimable_from: 0 };
        let decision = decide(&context, self.record.as_ref(), command);
        match decision.next {
            RecordChange::Keep => {}
            RecordChange::Put(next) => (self.record, self.index) = (Some(next), index),
            RecordChange::Remove => self.record = None,
        }
        self.grants += u64::from(decision.took_fence);
        let stored = self.generation().and_then(|it| it.stored.as_ref()?.sealed.0.first().copied());
        self.owner = stored.and(self.owner.or(stored));
        decision.outcome
    }

    fn position(&self) -> ShardPosition {
        ShardPosition { epoch: self.epoch, index: self.index, time: self.now }
    }

    fn begin(&mut self, journal: JournalClaim) -> Option<()> {
        let (retention, on_unknown) = (Retention::For(RETENTION), OnUnknown::FailClosed);
        let mut claim = Claim {
            name: name(0),
            operation: None,
            holder: HolderId::of(b"", &[self.attempts.len() as u8]),
            seen: self.position(),
            print: Fingerprint { version: 1, digest: [0; 32] }.into(),
            search_terms: Vec::new(),
            provisional: false,
            quarantine: None,
            lease: LEASE,
            terms: RecordPolicy {
                retention,
                on_unknown,
                max_execution: LEASE,
                expires_unknown: false,
            },
            naming: 0,
            keeps_attempts: false,
            caller_tag_bytes: 0,
            lookup_max_age: None,
            token: Token::new([0; 16]),
            journal: Some(Box::new(journal)),
        };
        claim.print.set_details(vec![1]).ok()?;
        self.attempts.push(Attempt::Claiming(Box::new(claim)));
        (self.attempts.len() <= ATTEMPTS_MAX).then_some(())
    }

    fn call(&mut self, run: &Run) -> Option<()> {
        let caller = u8::from(self.after(run, Event::OtherCaller));
        let subject = Some(HolderId::of(&[caller * u8::from(run.has(Rule::SameSubject))], b""));
        let (sealed, resume_for) = (Sealed([caller].into()), RESUME_FOR);
        let request = Some(StoredRequest { sealed, resume_for, subject, ..Default::default() });
        // The parent model covers a client's retry against a handler without a journal.
        (self.calls == 0 || !run.events.contains(&Event::AddJournal)).then_some(())?;
        let is_suspended = !self.has_journal(run) && run.has(Rule::UnjournaledStays);
        (self.awaited, self.is_told_no) = (Some(self.attempts.len()), false);
        self.calls += 1;
        self.begin(JournalClaim { request, is_suspended, ..declared(0) })
    }

    fn park(&mut self, obstacle: Obstacle) -> Option<()> {
        self.record.as_ref().filter(|it| it.awaits_attempt())?;
        let (fence, obstacle) = (self.generation()?.fence, Some(obstacle));
        self.apply(&Command::Postpone { name: name(0), fence, obstacle, retry_at: None });
        Some(())
    }

    fn schedule(&mut self, run: &Run) -> Option<()> {
        let listed = self.record.as_ref().filter(|it| it.awaits_attempt())?.generation()?.clone();
        let has_journal = Some(self.has_journal(run));
        let operation = Operation { has_journal, stores_requests: true, ..Operation::default() };
        if operation.hold_on(&listed).is_some() && run.has(Rule::MarkerFirst) {
            return None;
        }
        for (event, rule) in
            [(Event::Revoke, Rule::Authenticates), (Event::OtherService, Rule::SameService)]
        {
            if self.after(run, event) {
                self.violation = Some((!run.has(rule)).then_some(AUTHORIZED)?);
            }
        }
        if listed.stored?.sealed.0.first() != self.owner.as_ref() {
            self.violation = Some(AUTHORIZED);
        }
        self.begin(JournalClaim {
            resends: run.has(Rule::NamesGrant).then_some(listed.fence),
            is_background: run.has(Rule::ShardChecksSchedule),
            ..declared(0)
        })
    }

    fn commit(&mut self, id: usize) -> Option<()> {
        let attempt = std::mem::replace(&mut self.attempts[id], Attempt::Ended);
        let is_alive = matches!(attempt, Attempt::Claiming(_));
        let (Attempt::Claiming(mut claim) | Attempt::Abandoned(mut claim)) = attempt else {
            return None;
        };
        let mut outcome = self.apply(&Command::Claim(*claim.clone()));
        while is_alive && outcome == Outcome::Superseded {
            claim.seen = self.position();
            outcome = self.apply(&Command::Claim(*claim.clone()));
        }
        let Outcome::Granted { grant, attempt_no, journal, .. } = outcome else {
            self.answer(id, false);
            return Some(());
        };
        match claim.stored_request() {
            Some(_) => self.is_decided = false,
            None if self.is_told_no => self.violation = Some(STAYS_TRUE),
            None if self.is_decided => self.violation = Some(STOPS),
            None => {}
        }
        if is_alive {
            let (is_first, finished) = (attempt_no == 1, journal?.steps.finished());
            self.attempts[id] = Attempt::Granted { grant, is_first, finished };
        }
        Some(())
    }

    fn answer(&mut self, id: usize, is_no: bool) {
        if self.awaited.take_if(|it| *it == id).is_some() {
            self.is_told_no = is_no;
        }
    }

    /// With `is_complete` as `None`, the gateway dies before the response.
    fn send(&mut self, run: &Run, id: usize, is_complete: Option<bool>) -> Option<()> {
        let Attempt::Granted { grant, finished, .. } = self.attempts[id] else { return None };
        let name = name(0);
        let has_journal = self.has_journal(run);
        let is_behind = finished > self.is_journaled.into() && run.has(Rule::SameJournal);
        if !(is_behind || (self.is_journaled && has_journal)) {
            self.effects += 1;
            self.is_journaled |= has_journal;
        }
        match is_complete.filter(|_| !is_behind) {
            Some(true) => {
                let response =
                    StoredResponse { status: 201, headers: vec![], body: StoredBody::Omitted };
                let outcome = self.apply(&Command::Complete { name, grant, response });
                self.has_finished_alone |= outcome == Outcome::Completed && self.awaited.is_none();
            }
            Some(false) if has_journal => {
                let report = Report { steps: Some(vec![]), finished: 1, ..Report::default() };
                let (marker, steps) = (Marker::Incomplete, Some(Box::new(report)));
                self.apply(&Command::Report {
                    name,
                    grant,
                    marker,
                    keeps_journal: false,
                    steps,
                    starts_over: false,
                });
            }
            _ => {}
        }
        self.attempts[id] = Attempt::Ended;
        self.answer(id, false);
        Some(())
    }

    fn wait(&mut self, span: Millis) {
        self.now = self.now.plus(span);
        while self.apply(&Command::Expire { name: name(0) }) == Outcome::Expired {}
    }

    fn event(&mut self, run: &Run, event: Event) -> Option<()> {
        self.events += 1;
        let (name, fence) = (name(0), self.generation().map(|it| it.fence));
        let is_quiet = self.attempts.iter().all(|it| !matches!(it, Attempt::Granted { .. }));
        let command = match event {
            Event::Pause => {
                Command::Steer { name, fence: fence?, action: Steering::Pause("".into()) }
            }
            Event::Resume => Command::Steer { name, fence: fence?, action: Steering::Resume },
            Event::Erase => Command::Erase { name, generation: self.generation()?.id },
            Event::Resolve => {
                let (verdict, handover) =
                    (Verdict::Released(ReleaseEvidence::Lookup), Handover::Queued);
                let (fence, by, reason) = (fence?, String::new(), String::new());
                Command::Resolve { name, fence, verdict, by, reason, force: true, handover }
            }
            _ => Command::Expire { name },
        };
        (self.apply(&command) != Outcome::Conflict).then_some(())?;
        match event {
            Event::BackUp => self.backup = self.record.clone(),
            Event::Restore => self.restore(run)?,
            Event::Resume => (self.is_decided, self.is_told_no) = (false, false),
            Event::TimePasses => self.wait(RESUME_FOR),
            Event::RemoveSetting => self.park(Obstacle::SettingRemoved)?,
            // Nothing protects an attempt that is running when the declaration becomes false.
            Event::Suspend => self.attempts.iter().all(|it| *it == Attempt::Ended).then_some(())?,
            Event::OtherDatabase => {
                (is_quiet && self.generation()?.journal.as_ref()?.steps.finished() == 1)
                    .then_some(())?;
                self.is_journaled = false;
            }
            _ => {}
        }
        use Event::{Erase, Pause, RemoveSetting, Resolve, TimePasses};
        self.is_decided |= matches!(event, Erase | Pause | RemoveSetting | Resolve | TimePasses);
        Some(())
    }

    fn restore(&mut self, run: &Run) -> Option<()> {
        let record = Box::new(self.backup.take()?);
        (self.record, self.epoch) = (None, 1);
        self.apply(&Command::Restore { name: name(0), record });
        if let (Some(Record::Live(it)), false) = (&mut self.record, run.has(Rule::RestoredWaits)) {
            it.wake_stored(self.now);
        }
        Some(())
    }

    fn take(&mut self, run: &Run, step: Step) -> Option<()> {
        match step {
            Step::Call | Step::Refuse if self.calls == CALLS_MAX || self.awaited.is_some() => None?,
            Step::Call => self.call(run)?,
            Step::Refuse => self.is_told_no |= !run.has(Rule::RefusedRetryIsUnknown),
            Step::Schedule => self.schedule(run)?,
            Step::Commit(id) => self.commit(id)?,
            Step::GiveUp(id) => {
                let Attempt::Claiming(claim) = self.attempts[id].clone() else { return None };
                self.attempts[id] = Attempt::Abandoned(claim);
                self.answer(id, !run.has(Rule::OpenClaimIsUnknown));
            }
            Step::Unreachable { attempt: id, is_released } => {
                let Attempt::Granted { grant, is_first, .. } = self.attempts[id] else {
                    return None;
                };
                let release =
                    Command::Release { name: name(0), grant, evidence: ReleaseEvidence::NotSent };
                let is_certain = match is_released {
                    true => self.apply(&release) == Outcome::Released,
                    false => !run.has(Rule::ReleaseIsDurable),
                };
                self.attempts[id] = Attempt::Ended;
                self.answer(id, is_first && is_certain);
            }
            Step::Send { attempt, is_complete } => self.send(run, attempt, is_complete)?,
            Step::EndLease => {
                matches!(self.generation()?.state, State::InFlight { .. })
                    .then(|| self.wait(LEASE))?;
            }
            Step::Event => self.event(run, *run.events.get(self.events)?)?,
        }
        Some(())
    }
}

impl Model for Run {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::Call, Step::Refuse, Step::Schedule, Step::EndLease, Step::Event]);
        for attempt in (0..world.attempts.len()).filter(|it| world.attempts[*it] != Attempt::Ended)
        {
            steps.extend([Step::Commit(attempt), Step::GiveUp(attempt)]);
            steps.extend(
                [true, false].map(|is_released| Step::Unreachable { attempt, is_released }),
            );
            let ends = [None, Some(false), Some(true)];
            steps.extend(ends.map(|is_complete| Step::Send { attempt, is_complete }));
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        next.take(self, step).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(STAYS_TRUE, |_, it: &World| it.violation != Some(STAYS_TRUE)),
            Property::always(STOPS, |_, it: &World| it.violation != Some(STOPS)),
            Property::always(AUTHORIZED, |_, it: &World| it.violation != Some(AUTHORIZED)),
            Property::always(AT_MOST_ONCE, |_, it: &World| it.effects <= 1),
            Property::always("an outcome deletes the request", |_, world: &World| {
                let Some(Record::Live(it)) = &world.record else { return true };
                it.stored.is_none()
                    || !matches!(it.state, State::Done { .. } | State::Forgotten { .. })
            }),
            Property::sometimes("it finishes alone", |_, it: &World| it.has_finished_alone),
            Property::sometimes("all events happen", |run: &Self, it: &World| {
                it.events == run.events.len()
            }),
        ]
    }
}

/// The events of a run, and the invariant that fails in it without each rule.
macro_rules! runs {
    ($($test:ident: [$($event:ident),*] $(, $rule:ident => $invariant:ident)*;)*) => {$(
        #[test]
        fn $test() {
            let events: &[Event] = &[$(Event::$event),*];
            let checker = Run { events, removed: None }.checker().spawn_bfs().join();
            println!("{} states", checker.unique_state_count());
            checker.assert_properties();
            $(let checker = Run { events, removed: Some(Rule::$rule) }.checker();
            let checker = checker.finish_when(HasDiscoveries::AnyOf([$invariant].into()));
            checker.spawn_bfs().join().assert_any_discovery($invariant);)*
        }
    )*};
}

runs! {
    lost_messages: [], OpenClaimIsUnknown => STAYS_TRUE, ReleaseIsDurable => STAYS_TRUE,
        RefusedRetryIsUnknown => STAYS_TRUE, NamesGrant => STAYS_TRUE;
    no_journal: [Suspend, AddJournal], MarkerFirst => AT_MOST_ONCE,
        UnjournaledStays => AT_MOST_ONCE;
    other_database: [OtherDatabase], SameJournal => AT_MOST_ONCE;
    pause: [Pause, Resume];
    resolution: [Resolve];
    erasure: [Erase], ShardChecksSchedule => STOPS;
    time_passed: [TimePasses], ShardChecksSchedule => STOPS;
    setting_removed: [RemoveSetting], ShardChecksSchedule => STOPS;
    restore: [BackUp, Restore], RestoredWaits => STAYS_TRUE;
    other_service: [OtherService], SameService => AUTHORIZED;
    revocation: [Revoke], Authenticates => AUTHORIZED;
    other_caller: [OtherCaller], SameSubject => AUTHORIZED;
}
