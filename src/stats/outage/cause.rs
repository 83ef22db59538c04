//! Why a payment has not succeeded.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::problem::Code;

/// Processes exchange these, so no variant may be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cause {
    /// The API has answered with it. One of oncegate's errors has this as an extension.
    Status(u16),
    /// Its response has no error status, and has released the key.
    Released,
    HungUp,
    Timeout,
    NotSent,
    Unavailable,
    Quota,
    /// A worker does not know its outcome.
    Unknown,
}

impl Cause {
    /// `None` if the error is about its own request, or about an earlier attempt.
    pub(crate) fn of(code: Code) -> Option<Self> {
        match code {
            Code::OutcomeUnknownReset => Some(Self::HungUp),
            Code::OutcomeUnknown => Some(Self::Timeout),
            Code::UpstreamUnreachable => Some(Self::NotSent),
            Code::ShardUnavailable | Code::Internal => Some(Self::Unavailable),
            Code::QuotaExceeded => Some(Self::Quota),
            _ => None,
        }
    }

    /// Whether one caller can meet it while all others are served.
    pub(super) fn is_rejection(self) -> bool {
        matches!(self, Self::Status(..500) | Self::Released | Self::Quota)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Status(status) => return write!(f, "the API answers {status}"),
            Self::Released => "the API turns requests away",
            Self::HungUp => "the API closes the connection without a response",
            Self::Timeout => "no outcome arrives in time",
            Self::NotSent => "requests are not sent, because the API is unreachable or failing",
            Self::Unavailable => "oncegate cannot claim keys",
            Self::Quota => "tenants have reached their quotas",
            Self::Unknown => "workers report unknown outcomes",
        })
    }
}
