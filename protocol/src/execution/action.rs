//! Outputs of the execution state machine.

use crate::RequestDigest;
use crate::command::{Command, Replay};
use crate::lease::Fence;
use crate::scope::RecordName;
use crate::time::Millis;

/// An action for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to every command")]
pub enum Action {
    /// Submit the command and report the result as [`Event::Reply`](super::Event::Reply). The
    /// driver must not retry after an indefinite error.
    Submit {
        /// Correlates the submission with its reply.
        number: u32,
        /// The command to submit.
        command: Command,
    },
    /// Read the record through the log, so the result is current as of its timestamp, and report it
    /// as [`Event::Read`](super::Event::Read).
    Read {
        /// Correlates the read with its reply.
        number: u32,
        /// The record.
        name: RecordName,
    },
    /// Acquire an upstream connection and report [`Upstream::Ready`](super::Upstream::Ready), or
    /// [`Upstream::Unsent`](super::Upstream::Unsent) on failure.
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
    /// committing if the response is [early](super::Execution::allow_early_response).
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
    /// The claim could not be decided in time. This request did not run, and never will unless the
    /// claim has stored it.
    ShardUnavailable,
    /// The client's deadline passed and the execution is still running.
    OutcomePending,
    /// The request may have executed, but no durable outcome is available.
    OutcomeUnknown(UnknownCause),
}

/// Why an outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UnknownCause {
    /// The upstream connection closed without a complete response.
    Reset,
    /// The upstream did not respond within `max_execution`.
    TimedOut,
    /// The upstream response does not show whether the request executed.
    Ambiguous,
    /// The outcome is known but could not be made durable within the client's deadline.
    NotDurable,
    /// The grant was lost to an operator or another attempt, and the record has no outcome to
    /// replay for this request.
    GrantLost,
}
