//! A harness that sends events to an execution and asserts on its actions.

use std::collections::VecDeque;

use crate::ReleaseEvidence;
use crate::cause::Cause;
use crate::command::{Claim, Command, CommandOutput, Grant, Outcome, ShardPosition};
use crate::execution::{
    Action, ClientResponse, Disposition, Event, Execution, Failure, RecordAt, Upstream,
};
use crate::fingerprint::Fingerprint;
use crate::lease::{Fence, HolderId, Token};
use crate::record::{Generation, OnUnknown, Record, RecordPolicy, Retention, Revision, State};
use crate::response::{StoredBody, StoredResponse};
use crate::scope::RecordName;
use crate::time::{Millis, Timestamp};

/// The leader's time when the boot-time clock reads zero.
const LEADER_AT_ZERO: u64 = 1_000_000;

/// When the executions under test begin, on the boot-time clock.
pub(super) const BEGUN: u64 = 10_000;
pub(super) const LEASE: u64 = 10_000;
pub(super) const RESPONSE_TIMEOUT: u64 = 30_000;
pub(super) const MAX_EXECUTION: u64 = 60_000;

/// An execution, its clock and its pending actions. A test must consume every action before the
/// next event.
pub(super) struct Life {
    pub(super) execution: Execution,
    pub(super) now: u64,
    actions: VecDeque<Action>,
    /// The number of the last submission or read consumed.
    pub(super) number: u32,
    /// The shard's last applied index.
    index: u64,
}

impl Life {
    /// Creates an execution whose claim is in flight.
    pub(super) fn begin() -> Self {
        Self::begin_with(LEASE, RESPONSE_TIMEOUT)
    }

    pub(super) fn begin_with(lease: u64, answer_within: u64) -> Self {
        let claim =
            claim(lease, ShardPosition { time: leader_time(BEGUN), ..ShardPosition::default() });
        let (execution, actions) =
            Execution::begin(claim, Millis::new(answer_within), Millis::new(BEGUN));
        let actions = actions.into();
        Self { execution, now: BEGUN, actions, number: 0, index: 40 }
    }

    /// Creates an execution that was granted as `attempt_no` and is connecting.
    pub(super) fn granted(attempt_no: u32) -> Self {
        let mut life = Self::begin();
        life.claims();
        life.reply(granted(attempt_no));
        let fence = grant().fence;
        let generation = first_fence(attempt_no);
        let connect = Action::Connect { fence, generation, attempt_no, fresh: false };
        assert_eq!(life.next(), connect);
        life
    }

    /// Creates an execution whose request may have been sent.
    pub(super) fn sent(attempt_no: u32) -> Self {
        let mut life = Self::granted(attempt_no);
        life.upstream(Upstream::Ready);
        assert_eq!(life.next(), Action::Send);
        life
    }

    /// Sets the clock.
    pub(super) fn at(&mut self, now: u64) -> &mut Self {
        assert!(now >= self.now, "time does not go back");
        self.now = now;
        self
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.rests();
        self.actions = self.execution.handle(Millis::new(self.now), event).into();
    }

    /// Replies to the last submission with `outcome`.
    pub(super) fn reply(&mut self, outcome: Outcome) {
        self.reply_to(self.number, outcome);
    }

    pub(super) fn reply_to(&mut self, number: u32, outcome: Outcome) {
        self.index += 1;
        let position = ShardPosition { epoch: 0, index: self.index, time: leader_time(self.now) };
        self.handle(Event::Reply { number, reply: Ok(CommandOutput { outcome, basis: position }) });
    }

    /// Fails the last submission.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.handle(Event::Reply { number: self.number, reply: Err(failure) });
    }

    /// Replies to the last read with `record`, at the leader's current time.
    pub(super) fn found(&mut self, record: Option<Record>) {
        let found = RecordAt { at: leader_time(self.now), record: record.map(Box::new) };
        self.handle(Event::Read { number: self.number, reply: Ok(found) });
    }

    pub(super) fn upstream(&mut self, news: Upstream) {
        self.handle(Event::Upstream(news));
    }

    /// Delivers a complete upstream response.
    pub(super) fn on_response(&mut self, status: u16, disposition: Disposition) {
        self.upstream(Upstream::Answered { status, disposition });
    }

    /// Advances the clock to the next timer and fires it.
    pub(super) fn sleep(&mut self) {
        let at = self.execution.wake_at().expect("an execution that wants to be woken");
        self.now = self.now.max(at.get());
        self.handle(Event::Wake);
    }

    /// Advances the clock to `until`, firing timers and failing every shard request. Returns the
    /// number of requests.
    pub(super) fn outage(&mut self, until: u64, failure: Failure) -> usize {
        let mut submissions = 0;
        while self.execution.wake_at().is_some_and(|at| at.get() < until) {
            self.sleep();
            while let Some(action) = self.actions.pop_front() {
                match action {
                    Action::Submit { number, .. } | Action::Read { number, .. } => {
                        self.number = number;
                        submissions += 1;
                    }
                    other => panic!("{other:?} while the shard is away"),
                }
            }
            self.fail(failure);
        }
        self.at(until);
        submissions
    }

    /// The next action.
    pub(super) fn next(&mut self) -> Action {
        let action = self.actions.pop_front().expect("one more action");
        if let Action::Submit { number, .. } | Action::Read { number, .. } = &action {
            self.number = *number;
        }
        action
    }

    /// Expects a submission and returns its command.
    pub(super) fn submits(&mut self) -> Command {
        match self.next() {
            Action::Submit { command, .. } => command,
            other => panic!("{other:?} instead of a submission"),
        }
    }

    pub(super) fn claims(&mut self) -> Claim {
        match self.submits() {
            Command::Claim(claim) => claim,
            other => panic!("{other:?} instead of a claim"),
        }
    }

    pub(super) fn renews(&mut self) {
        assert!(matches!(self.submits(), Command::Renew { grant: g, .. } if g == grant()));
    }

    pub(super) fn completes(&mut self) {
        let command = Command::Complete { name: name(), grant: grant(), response: response(201) };
        assert_eq!(self.submits(), command);
    }

    pub(super) fn releases(&mut self) {
        self.releases_on(ReleaseEvidence::NotSent);
    }

    pub(super) fn releases_on(&mut self, evidence: ReleaseEvidence) {
        assert_eq!(self.submits(), Command::Release { name: name(), grant: grant(), evidence });
    }

    pub(super) fn says_unknown(&mut self) {
        assert_eq!(
            self.submits(),
            Command::Unknown { name: name(), grant: grant(), cause: Cause::Reported }
        );
    }

    /// Expects a read.
    pub(super) fn reads(&mut self) {
        assert!(matches!(self.next(), Action::Read { .. }));
    }

    /// Expects this client response.
    pub(super) fn responses(&mut self, response: ClientResponse) {
        assert_eq!(self.next(), Action::Answer(response));
    }

    /// Expects this client response, followed by `Finish`.
    pub(super) fn ends_with(&mut self, response: ClientResponse) {
        self.responses(response);
        self.ends();
    }

    pub(super) fn ends(&mut self) {
        assert_eq!(self.next(), Action::Finish);
        self.rests();
        assert_eq!(self.execution.wake_at(), None);
    }

    /// Asserts that no action is pending.
    pub(super) fn rests(&self) {
        assert_eq!(self.actions, [], "at {}", self.now);
    }
}

pub(super) fn leader_time(boot: u64) -> Timestamp {
    Timestamp::from_millis(LEADER_AT_ZERO + boot)
}

pub(super) fn name() -> RecordName {
    RecordName::from_bytes(b"name".to_vec())
}

pub(super) fn claim(lease: u64, seen: ShardPosition) -> Claim {
    Claim {
        naming: 0,
        operation: None,
        name: name(),
        holder: holder(),
        seen,
        print: Fingerprint { version: 1, digest: [7; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: false,
        caller_tag_bytes: 0,
        journal: None,
        lookup_max_age: None,
        lease: Millis::new(lease),
        terms: terms(),
        token: grant().token,
    }
}

pub(super) fn holder() -> HolderId {
    HolderId::of(b"gateway", b"attempt")
}

fn terms() -> RecordPolicy {
    RecordPolicy {
        retention: Retention::For(Millis::from_secs(86_400)),
        on_unknown: OnUnknown::FailClosed,
        max_execution: Millis::new(MAX_EXECUTION),
        expires_unknown: false,
    }
}

pub(super) fn grant() -> Grant {
    Grant { fence: Fence::new(0, 5), token: Token::new([9; 16]) }
}

/// Returns the first fence of the generation that [`grant`] belongs to.
fn first_fence(attempt_no: u32) -> Fence {
    Fence::new(0, 5 - u64::from(attempt_no - 1))
}

pub(super) fn granted(attempt_no: u32) -> Outcome {
    let generation = first_fence(attempt_no);
    let lease_until = leader_time(BEGUN + LEASE);
    Outcome::Granted { grant: grant(), generation, attempt_no, lease_until, journal: None }
}

pub(super) fn response(status: u16) -> StoredResponse {
    StoredResponse { status, headers: Vec::new(), body: StoredBody::Whole("order 1".into()) }
}

pub(super) fn stored(status: u16) -> Disposition {
    Disposition::Store(response(status))
}

/// A generation with these fences in this state, held by the execution under test.
pub(super) fn generation(first: u64, current: u64, state: State) -> Record {
    Record::Live(Box::new(Generation {
        id: Fence::new(0, first),
        fence: Fence::new(0, current),
        token: grant().token,
        holder: Some(holder()),
        print: Fingerprint { version: 1, digest: [7; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        cause: None,
        trail: None,
        release: None,
        lineage: None,
        stored: None,
        clock_lag: Millis::ZERO,
        journal: None,
        terms: terms(),
        first_granted_at: leader_time(BEGUN),
        granted_at: leader_time(BEGUN),
        lease: Millis::new(LEASE),
        attempts: 1,
        tainted: false,
        operation: None,
        state,
        history: Vec::new(),
    }))
}

/// Returns a state that was completed at `BEGUN` and expires at `retain_until`.
pub(super) fn done(retain_until: u64) -> State {
    State::Done {
        completed_at: leader_time(BEGUN),
        retain_until: Some(leader_time(retain_until)),
        revisions: vec![
            Revision { at: leader_time(BEGUN), response: response(200) },
            Revision { at: leader_time(BEGUN), response: response(299) },
        ],
        by_operator: true,
    }
}
