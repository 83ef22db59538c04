//! Inputs to the execution state machine.

use crate::RequestDigest;
use crate::command::{CommandOutput, ShardPosition};
use crate::record::Record;
use crate::response::StoredResponse;
use crate::time::Timestamp;

/// An event reported by the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The result of an [`Action::Submit`](super::Action::Submit). The driver sets a deadline on
    /// every submission and reports a timeout as indefinite.
    Reply {
        /// The submission's number.
        number: u32,
        /// The shard's reply, or the failure.
        reply: Result<CommandOutput, Failure>,
    },
    /// Replaces an [`Outcome::Reused`](crate::Outcome::Reused) reply when the record uses
    /// different fingerprint rules and the request matches under those rules.
    Reprinted {
        /// The submission's number.
        number: u32,
        /// The shard position in the reply.
        basis: ShardPosition,
        /// The request's digest under the record's rules. It matches the record's digest.
        print: Box<RequestDigest>,
    },
    /// The result of an [`Action::Read`](super::Action::Read). Reads have deadlines like
    /// submissions.
    Read {
        /// The read's number.
        number: u32,
        /// The record, or the failure.
        reply: Result<RecordAt, Failure>,
    },
    /// Progress of the upstream request started by [`Action::Connect`](super::Action::Connect).
    Upstream(Upstream),
    /// The timer set by [`Execution::wake_at`](super::Execution::wake_at) fired.
    Wake,
}

/// How a request to the shard failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The command was not applied and never will be.
    Definite,
    /// A definite failure whose cause will outlast the client's timeout.
    Lasting,
    /// The command may have been applied, or may be applied later.
    Indefinite,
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
    /// A connection is ready. The driver must wait for [`Action::Send`](super::Action::Send) before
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
