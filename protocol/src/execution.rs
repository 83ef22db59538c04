//! The gateway's part of the claim protocol: one execution, from the claim to the durable outcome.
//!
//! An [`Execution`] is a pure state machine. Its driver, an async loop in the gateway, passes it
//! each [`Event`] with the current boot-time clock reading and performs the returned [`Action`]s in
//! order. The driver makes no protocol decisions:
//!
//! ```text
//! let (mut execution, mut actions) = Execution::begin(claim, answer_within, now());
//! loop {
//!     perform `actions`; return after `Action::Finish`
//!     wait for a shard reply, an upstream event, or `execution.wake_at()`
//!     actions = execution.handle(now(), event);
//! }
//! ```
//!
//! A client disconnect is not an event: the execution continues and its outcome is stored.
//!
//! The phases of an execution:
//!
//! ```text
//! Claiming ── granted ──► Connecting ── may send ──► Running ──► Deciding ──► Finished
//!    │  ▲                     │ (nothing sent)          (an outcome)  ▲  │
//!    │  └──── claim again ◄───┴──────── release ─────────────────────┘  └─► Lingering ─► Finished
//!    └─ no reply ───► Settling ── held by us ──► Deciding (release)         (unknown; a late
//!                        └─ not held by us ──► Finished                     response completes)
//! ```

mod action;
mod claiming;
mod deciding;
mod early;
mod event;
mod listening;
mod renewal;
pub mod resend;
mod retry;
mod running;
#[cfg(test)]
mod tests;

pub use action::{Action, ClientResponse, UnknownCause};
pub use claiming::{CLAIM_TIMEOUT, COPIES_MAX, COPY_PAUSE_MAX, ELECTION_TIMEOUT, ROUNDS_MAX};
pub use event::{Disposition, Event, Failure, RecordAt, Upstream};
pub use listening::LISTEN_FOR;
pub use renewal::HEARTBEAT;
pub use retry::{BACKOFF_FIRST, BACKOFF_MAX};

use crate::command::{Claim, Grant, ShardPosition};
use crate::lease::Fence;
use crate::time::{Millis, Timestamp};

use deciding::{Deciding, OpenUpstream};
use early::Early;
use listening::Listening;
use retry::RetryLoop;
use running::Running;

/// One execution of a protected request by this process.
///
/// The outcome is made durable before it is returned to the client, unless an
/// [early response](Self::allow_early_response) is allowed. Each fence gets one terminal decision,
/// which is retried until the shard gives a definite reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Execution {
    /// The newest copy of the claim.
    claim: Claim,
    /// When the execution began, on the boot-time clock.
    begun: Millis,
    /// The estimate of the leader's clock at that moment.
    begun_leader: Timestamp,
    /// The latest shard position seen in a reply.
    seen_position: ShardPosition,
    /// The deadline for responding to the client.
    deadline: Millis,
    /// Whether the client has been sent a response.
    responded: bool,
    /// Whether the claim may take until [`ELECTION_TIMEOUT`].
    awaits_election: bool,
    early: Early,
    /// Whether to renew the lease at least every [`HEARTBEAT`].
    has_heartbeat: bool,
    /// See [`Self::renew_until_stored`].
    renews_until_stored: bool,
    /// See [`Self::keep_listening`].
    listening: Option<Listening>,
    /// The number of the next submission or read.
    next_number: u32,
    /// Copies of the claim made so far, over all rounds.
    copies: u32,
    /// Claim rounds started so far. Each after the first follows a confirmed release.
    rounds: u32,
    /// When this round sent its first copy that did not fail definitely. The lease is measured from
    /// this time.
    first_send: Millis,
    /// The last shard time at which an unanswered copy of this round may still be admitted.
    open_until: Option<Timestamp>,
    phase: Phase,
}

/// The phase of an execution.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Waiting for the reply to the latest copy of the claim, or backing off before the next.
    Claiming(RetryLoop),
    /// The client was told to retry later, but a copy of the claim may still be granted. Reads
    /// through the log determine whether one was.
    Settling {
        /// The number of the latest copy, while its reply is pending.
        copy: Option<u32>,
        /// Retry state of the read.
        read: RetryLoop,
    },
    /// The claim is granted and the driver is connecting to the upstream. Nothing has been sent.
    Connecting(ActiveGrant),
    /// The request may have been sent.
    Running(Running),
    /// Retrying the terminal decision until the shard acknowledges it.
    Deciding(Deciding),
    /// The outcome is recorded as unknown, but a late response may still complete the record.
    Lingering {
        /// The grant that a late response would complete.
        grant: Grant,
        open: OpenUpstream,
    },
    /// Nothing is left to do.
    Finished,
}

/// A grant that this execution holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ActiveGrant {
    grant: Grant,
    /// The generation's ID, which is its first fence.
    generation: Fence,
    /// 1 unless an earlier attempt of the same generation may have run.
    attempt_no: u32,
    /// Whether to open a new connection because a pooled one was dead.
    fresh: bool,
}

impl Execution {
    /// Starts an execution and submits its claim. `claim.seen.time` must be the current estimate of
    /// the leader's clock.
    ///
    /// `answer_within` is the client's timeout, measured from `now`. All times passed to an
    /// execution must come from one clock that advances during suspend (the boot-time clock), read
    /// after the event and before the actions are performed.
    pub fn begin(claim: Claim, answer_within: Millis, now: Millis) -> (Self, Vec<Action>) {
        Self::begin_at(0, claim, answer_within, now)
    }

    fn begin_at(number: u32, claim: Claim, within: Millis, now: Millis) -> (Self, Vec<Action>) {
        let mut execution = Self {
            begun: now,
            begun_leader: claim.seen.time,
            seen_position: claim.seen,
            deadline: now.plus(within),
            responded: false,
            awaits_election: false,
            early: Early::Off,
            has_heartbeat: false,
            renews_until_stored: false,
            listening: None,
            next_number: number,
            copies: 0,
            rounds: 0,
            first_send: now,
            open_until: None,
            phase: Phase::Finished,
            claim,
        };
        let mut actions = Vec::new();
        execution.claim_round(now, &mut actions);
        (execution, actions)
    }

    /// Handles an event and returns the actions to perform, in order.
    ///
    /// Obsolete events, such as replies to abandoned submissions, are ignored, so the driver need
    /// not filter them.
    pub fn handle(&mut self, now: Millis, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Reply { number, reply } => {
                if let Ok(decided) = &reply {
                    self.observe(decided.basis);
                }
                match self.phase {
                    Phase::Claiming(_) | Phase::Settling { .. } => {
                        self.claim_reply(now, number, reply, &mut actions);
                    }
                    Phase::Running(_) => self.renewal_reply(now, number, &reply),
                    Phase::Deciding(_) => {
                        self.renewal_reply(now, number, &reply);
                        self.decision_reply(now, number, reply, &mut actions);
                    }
                    Phase::Connecting(_) | Phase::Lingering { .. } | Phase::Finished => {}
                }
            }
            Event::Reprinted { number, basis: position, print: request_digest } => {
                self.observe(position);
                self.reprinted(now, number, *request_digest, &mut actions);
            }
            Event::Read { number, reply } => self.read_reply(now, number, reply, &mut actions),
            Event::Upstream(news) => self.upstream(now, news, &mut actions),
            Event::Wake => {}
        }
        self.keep_time(now, &mut actions);
        actions
    }

    /// Returns when to deliver [`Event::Wake`] if no other event occurs first. The time is always
    /// after the last event, because each event runs all due work. Returns `None` while only
    /// waiting for a reply, and after [`Action::Finish`].
    pub fn wake_at(&self) -> Option<Millis> {
        let phase = match &self.phase {
            Phase::Claiming(claim) => claim.due_at(),
            Phase::Settling { read, .. } => read.due_at(),
            Phase::Connecting(_) => Some(self.send_before()),
            Phase::Running(running) => Some(running.due_at(self.claim.terms.max_execution)),
            Phase::Deciding(deciding) => deciding.due_at(),
            Phase::Lingering { open, .. } => {
                Some(self.asks_again_at(*open).map_or(open.until, |at| at.min(open.until)))
            }
            Phase::Finished => None,
        };
        [phase, self.response_due_at()].into_iter().flatten().min()
    }

    /// Runs all work that is due.
    fn keep_time(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if self.response_due_at().is_some_and(|at| at <= now) {
            self.check_response_deadline(now, actions);
        }
        self.keep_claiming(now, actions);
        self.keep_running(now, actions);
        self.keep_renewing(now, actions);
        self.keep_deciding(now, actions);
    }

    /// Returns the deadline for responding to the client, or `None` after responding.
    fn response_due_at(&self) -> Option<Millis> {
        if self.responded {
            return None;
        }
        let at = match &self.phase {
            Phase::Claiming(_) => self.patience_ends(),
            Phase::Deciding(deciding) if deciding.claims_again() => self.patience_ends(),
            Phase::Finished => return None,
            _ => self.deadline,
        };
        Some(at)
    }

    /// Responds to a client whose deadline has passed.
    fn check_response_deadline(&mut self, now: Millis, actions: &mut Vec<Action>) {
        match &self.phase {
            Phase::Claiming(_) => self.stop_claiming(now, actions),
            Phase::Connecting(_) | Phase::Running(_) => {
                self.respond(ClientResponse::OutcomePending, actions);
            }
            Phase::Deciding(deciding) => {
                let response = deciding.response_when_overdue();
                self.respond(response, actions);
            }
            Phase::Settling { .. } | Phase::Lingering { .. } | Phase::Finished => {}
        }
    }

    /// Responds to the client, at most once.
    fn respond(&mut self, response: ClientResponse, actions: &mut Vec<Action>) {
        if !self.responded {
            self.responded = true;
            actions.push(Action::Answer(response));
        }
    }

    fn finish(&mut self, actions: &mut Vec<Action>) {
        self.phase = Phase::Finished;
        actions.push(Action::Finish);
    }

    fn take_number(&mut self) -> u32 {
        let number = self.next_number;
        self.next_number = number.wrapping_add(1);
        number
    }

    /// Advances the known shard position. Obsolete replies also carry a valid position.
    fn observe(&mut self, position: ShardPosition) {
        if position.epoch > self.seen_position.epoch {
            self.seen_position = position;
        } else if position.epoch == self.seen_position.epoch {
            self.seen_position.index = self.seen_position.index.max(position.index);
            self.seen_position.time = self.seen_position.time.max(position.time);
        }
    }

    /// Estimates the leader's clock. The estimate is at least the last known shard time; otherwise
    /// every copy could exceed its TTL before it arrives.
    fn leader_time(&self, now: Millis) -> Timestamp {
        self.begun_leader.plus(now.minus(self.begun)).max(self.seen_position.time)
    }
}
