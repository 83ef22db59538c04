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

use super::convert::{all, boxed, variants};
use crate::command::Replay;
use crate::fingerprint::RequestDigest;
use crate::internal::execution as internal;
use crate::{
    Claim, Command, CommandOutput, Fence, Millis, Record, RecordName, ShardPosition,
    StoredResponse, Timestamp,
};

#[doc(hidden)]
pub use crate::compat::execution::*;
pub use crate::internal::execution::{
    BACKOFF_FIRST, BACKOFF_MAX, CLAIM_TIMEOUT, COPIES_MAX, COPY_PAUSE_MAX, Failure, ROUNDS_MAX,
    UnknownCause,
};

/// One execution of a protected request by this process.
///
/// The outcome is made durable before it is returned to the client, unless an
/// [early response](Self::allow_early_response) is allowed. Each fence gets one terminal decision,
/// which is retried until the shard gives a definite reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Execution(internal::Execution);

impl Execution {
    /// Starts an execution and submits its claim. `claim.seen.time` must be the current estimate of
    /// the leader's clock.
    ///
    /// `answer_within` is the client's timeout, measured from `now`. All times passed to an
    /// execution must come from one clock that advances during suspend (the boot-time clock), read
    /// after the event and before the actions are performed.
    pub fn begin(claim: Claim, answer_within: Millis, now: Millis) -> (Self, Vec<Action>) {
        let (execution, actions) = internal::Execution::begin(claim.into(), answer_within, now);
        (Self(execution), all(actions))
    }

    /// Handles an event and returns the actions to perform, in order.
    ///
    /// Obsolete events, such as replies to abandoned submissions, are ignored, so the driver need
    /// not filter them.
    pub fn handle(&mut self, now: Millis, event: Event) -> Vec<Action> {
        all(self.0.handle(now, event.into()))
    }

    /// Returns when to deliver [`Event::Wake`] if no other event occurs first. The time is always
    /// after the last event, because each event runs all due work. Returns `None` while only
    /// waiting for a reply, and after [`Action::Finish`].
    pub fn wake_at(&self) -> Option<Millis> {
        self.0.wake_at()
    }

    /// Lets a successful response reach the client before it is durable. The execution still
    /// continues until the shard has decided the completion.
    ///
    /// This has no effect unless the record fails closed, so that a lost completion cannot lead to
    /// another execution.
    pub fn allow_early_response(&mut self) {
        self.0.allow_early_response();
    }

    /// Whether the client has an early response that will never be stored, because the key was
    /// resolved or restored first.
    pub fn has_lost_early_response(&self) -> bool {
        self.0.has_lost_early_response()
    }

    /// Returns the claim deadline, at which the client is told to retry later.
    ///
    /// The driver must time out each copy by then. Knowing that a copy was never submitted, and so
    /// needs no cleanup, is useful only before the deadline.
    pub fn patience_ends(&self) -> Millis {
        self.0.patience_ends()
    }

    /// Returns the deadline for starting to send. It is measured from the first copy that may have
    /// been granted, and renewals do not extend it.
    ///
    /// The driver must check it again when writing the first byte, because a task can be delayed
    /// between [`Action::Send`] and the write.
    pub fn send_before(&self) -> Millis {
        self.0.send_before()
    }
}

/// An event reported by the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The result of an [`Action::Submit`]. The driver sets a deadline on
    /// every submission and reports a timeout as indefinite.
    Reply {
        /// The submission's number.
        number: u32,
        /// The shard's reply, or the failure.
        reply: Result<CommandOutput, Failure>,
    },
    /// Replaces an [`Outcome::Reused`](crate::Outcome::Reused) reply when the record uses different
    /// fingerprint rules and the request matches under those rules.
    Reprinted {
        /// The submission's number.
        number: u32,
        /// The shard position in the reply.
        basis: ShardPosition,
        /// The request's digest under the record's rules. It matches the record's digest.
        print: Box<RequestDigest>,
    },
    /// The result of an [`Action::Read`]. Reads have deadlines like
    /// submissions.
    Read {
        /// The read's number.
        number: u32,
        /// The record, or the failure.
        reply: Result<RecordAt, Failure>,
    },
    /// Progress of the upstream request started by [`Action::Connect`].
    Upstream(Upstream),
    /// The timer set by [`Execution::wake_at`] fired.
    Wake,
}

/// The result of a read through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordAt {
    /// Shard time after the log entry of the read.
    pub at: Timestamp,
    /// The record; `None` when the name is absent.
    pub record: Option<Box<Record>>,
}

/// An event on the upstream connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Upstream {
    /// A connection is ready. The driver must wait for [`Action::Send`] before
    /// writing. That action depends on the time passed with this event, so read the clock as late
    /// as possible.
    Ready,
    /// No byte of the request was sent: connecting failed, or the connection closed before the
    /// first write.
    Unsent {
        /// Whether the connection came from the pool, in which case a new one may succeed.
        pooled: bool,
    },
    /// A complete response was received.
    Answered {
        /// Its status code.
        status: u16,
        /// Its classification under the operation's policy.
        disposition: Disposition,
    },
    /// The request may have been sent, and the connection closed without a complete response.
    Broken,
}

/// The classification of a complete response under the operation's policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Store this as the outcome.
    Store(StoredResponse),
    /// The request did not execute. Pass the response through and allow a retry.
    Retryable,
    /// The response does not show whether the request executed.
    Unknown,
}

/// An action for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Submit the command and report the result as [`Event::Reply`]. The
    /// driver must not retry after an indefinite error.
    Submit {
        /// Correlates the submission with its reply.
        number: u32,
        /// The command to submit.
        command: Command,
    },
    /// Read the record through the log, so the result is current as of its timestamp, and report it
    /// as [`Event::Read`].
    Read {
        /// Correlates the read with its reply.
        number: u32,
        /// The record.
        name: RecordName,
    },
    /// Acquire an upstream connection and report [`Upstream::Ready`], or
    /// [`Upstream::Unsent`] on failure.
    Connect {
        /// The fencing token to send with the request.
        fence: Fence,
        /// The generation's ID: its first fence, shared by all its attempts.
        generation: Fence,
        /// The attempt number to send with the request.
        attempt_no: u32,
        /// Whether to bypass the connection pool.
        fresh: bool,
    },
    /// Write the request to the ready connection immediately.
    Send,
    /// Close the upstream connection or cancel connecting, and discard its later events.
    CloseUpstream,
    /// Respond to the client. Emitted exactly once, before [`Action::Finish`].
    Answer(ClientResponse),
    /// Drop the execution. This is always the last action.
    Finish,
}

/// The response to send to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientResponse {
    /// The upstream response held by the driver, which this execution has made durable, or is
    /// committing if the response is [early](Execution::allow_early_response).
    Own,
    /// The retryable upstream response held by the driver. It is not stored.
    PassThrough,
    /// The outcome of the record.
    Replay(Box<Replay>),
    /// Another holder is executing the request.
    InProgress {
        /// The time left on that holder's lease, an upper bound for the retry delay.
        lease_left: Millis,
    },
    /// The key was used for another request.
    Reused {
        /// The record's request digest.
        stored: Box<RequestDigest>,
    },
    /// The key was used for a request of another operation.
    OtherOperation,
    /// An earlier attempt may or may not have executed.
    Indeterminate,
    /// An operator just removed the record.
    Forgetting {
        /// How long until the key is free.
        free_in: Millis,
    },
    /// The upstream could not be reached. This request did not run.
    Unreachable {
        /// Whether an earlier attempt at the same key may have run.
        earlier_may_have_run: bool,
    },
    /// The claim could not be decided in time. This request did not run and never will.
    ShardUnavailable,
    /// The client's deadline passed and the execution is still running.
    OutcomePending,
    /// The request may have executed, but no durable outcome is available.
    OutcomeUnknown(UnknownCause),
}

impl From<Event> for internal::Event {
    fn from(event: Event) -> Self {
        let read = |RecordAt { at, record }| internal::RecordAt {
            at,
            record: record.map(|it| boxed(*it)),
        };
        match event {
            Event::Reply { number, reply } => Self::Reply { number, reply: reply.map(Into::into) },
            Event::Reprinted { number, basis, print } => {
                Self::Reprinted { number, basis, print: boxed(*print) }
            }
            Event::Read { number, reply } => Self::Read { number, reply: reply.map(read) },
            Event::Upstream(upstream) => Self::Upstream(upstream.into()),
            Event::Wake => Self::Wake,
        }
    }
}

impl From<Upstream> for internal::Upstream {
    fn from(upstream: Upstream) -> Self {
        variants!(upstream, Upstream => internal::Upstream, [
            Ready, Unsent { pooled }, Answered { status, disposition }, Broken
        ])
    }
}

impl From<Disposition> for internal::Disposition {
    fn from(it: Disposition) -> Self {
        variants!(it, Disposition => internal::Disposition, [Store(response), Retryable, Unknown])
    }
}

impl From<internal::Action> for Action {
    fn from(action: internal::Action) -> Self {
        variants!(action, internal::Action => Action, [
            Read { number, name }, Connect { fence, generation, attempt_no, fresh }, Send,
            CloseUpstream, Answer(response), Finish
        ] {
            internal::Action::Submit { number, command } => {
                let command = command.try_into().expect("a released claim needs no newer command");
                Self::Submit { number, command }
            }
        })
    }
}

impl From<internal::ClientResponse> for ClientResponse {
    fn from(response: internal::ClientResponse) -> Self {
        variants!(response, internal::ClientResponse => ClientResponse, [
            Own, PassThrough, Replay(replay), InProgress { lease_left }, OtherOperation,
            Indeterminate, Forgetting { free_in }, Unreachable { earlier_may_have_run },
            ShardUnavailable, OutcomePending, OutcomeUnknown(cause)
        ] {
            internal::ClientResponse::Reused { stored } => Self::Reused { stored: boxed(*stored) },
        })
    }
}
