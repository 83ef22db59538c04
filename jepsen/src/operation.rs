//! Requests and responses as recorded in a history.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The full name of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The tenant.
    pub tenant: String,
    /// The sub-account; empty if the operation has none.
    pub account: String,
    /// The operation's name in the policy.
    pub operation: String,
    /// The key.
    pub key: String,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tenant, account, operation, key } = self;
        write!(f, "{tenant}/{account}/{operation}/{key}")
    }
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The target process.
    pub node: u8,
    /// The target record.
    pub name: Name,
    /// The operation.
    pub verb: Verb,
    /// Whether this is a final read.
    pub last: bool,
}

/// An operation and its arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// A request through a gateway.
    Post {
        /// The body variant. Equal variants have equal fingerprints.
        variant: u32,
        /// How the upstream should behave if it is called for this request.
        how: Behavior,
    },
    /// `POST /v1/claims`.
    Claim {
        /// The attempt id.
        attempt: String,
        /// The payload variant.
        variant: u32,
        /// The requested lease, in milliseconds.
        lease_ms: u64,
    },
    /// `POST /v1/claims/renew`.
    Renew {
        /// The grant's fence.
        fence: u64,
        /// The requested lease, in milliseconds.
        lease_ms: u64,
    },
    /// `POST /v1/claims/complete`.
    Complete {
        /// The grant's fence.
        fence: u64,
        /// A unique identifier of the outcome.
        nonce: String,
    },
    /// `POST /v1/claims/release`.
    Release {
        /// The grant's fence.
        fence: u64,
    },
    /// `POST /v1/claims/unknown`.
    Unknown {
        /// The grant's fence.
        fence: u64,
    },
    /// `GET /v1/claims`.
    Read,
    /// An operator resolves an indeterminate record.
    Resolve {
        /// The fence that the operator saw.
        fence: u64,
        /// The outcome's nonce; `None` releases the key.
        nonce: Option<String>,
        /// Whether the waiting time is skipped.
        force: bool,
    },
}

impl Verb {
    /// Whether the call goes through a gateway, and not to the claims or admin API.
    pub fn is_post(&self) -> bool {
        matches!(self, Self::Post { .. })
    }

    /// The body variant of a claiming call.
    pub fn variant(&self) -> Option<u32> {
        match self {
            Self::Post { variant, .. } | Self::Claim { variant, .. } => Some(*variant),
            _ => None,
        }
    }
}

/// How the upstream behaves when it is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    /// Executes and returns 201 after this many milliseconds.
    After(u64),
    /// Executes and returns this status.
    Status(u16),
    /// Executes and never responds.
    Hang,
    /// Closes the connection without executing.
    ResetBefore,
    /// Executes and closes the connection.
    ResetAfter,
    /// Executes, and returns this proxy's error for a connection that the API closed.
    ProxyLost(Proxy),
    /// Returns this proxy's error for a refused connection, without executing.
    ProxyUnsent(Proxy),
}

/// A proxy whose errors the upstream imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proxy {
    /// Answers 503 in both cases, with different bodies.
    Envoy,
    /// Answers 500 for a lost request and 502 for an unsent one.
    Linkerd,
}

/// The expected classification of an upstream result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The response is stored, and the key never executes again.
    Final,
    /// The key is released for a retry.
    Retryable,
    /// The outcome is unknown, and the key must not execute again automatically.
    Lost,
}

impl Behavior {
    /// The expected classification of this behavior.
    pub fn verdict(self) -> Verdict {
        match self {
            Self::After(_) => Verdict::Final,
            Self::Status(401 | 407 | 421 | 425 | 429 | 503) => Verdict::Retryable,
            Self::Status(408 | 502 | 504) => Verdict::Lost,
            Self::Status(status) if status > 500 => Verdict::Lost,
            Self::Status(_) => Verdict::Final,
            Self::Hang | Self::ResetBefore | Self::ResetAfter => Verdict::Lost,
            Self::ProxyLost(_) => Verdict::Lost,
            Self::ProxyUnsent(_) => Verdict::Retryable,
        }
    }
}

impl fmt::Display for Behavior {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::After(millis) => write!(f, "after-{millis}"),
            Self::Status(status) => write!(f, "status-{status}"),
            Self::Hang => f.write_str("hang"),
            Self::ResetBefore => f.write_str("reset-before"),
            Self::ResetAfter => f.write_str("reset-after"),
            Self::ProxyLost(Proxy::Envoy) => f.write_str("envoy-lost"),
            Self::ProxyLost(Proxy::Linkerd) => f.write_str("linkerd-lost"),
            Self::ProxyUnsent(Proxy::Envoy) => f.write_str("envoy-unsent"),
            Self::ProxyUnsent(Proxy::Linkerd) => f.write_str("linkerd-unsent"),
        }
    }
}

impl FromStr for Behavior {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = |rest: &str| rest.parse().map_err(drop);
        match text {
            "hang" => Ok(Self::Hang),
            "reset-before" => Ok(Self::ResetBefore),
            "reset-after" => Ok(Self::ResetAfter),
            "envoy-lost" => Ok(Self::ProxyLost(Proxy::Envoy)),
            "linkerd-lost" => Ok(Self::ProxyLost(Proxy::Linkerd)),
            "envoy-unsent" => Ok(Self::ProxyUnsent(Proxy::Envoy)),
            "linkerd-unsent" => Ok(Self::ProxyUnsent(Proxy::Linkerd)),
            _ => match text.split_once('-') {
                Some(("after", rest)) => Ok(Self::After(number(rest)?)),
                Some(("status", rest)) => Ok(Self::Status(rest.parse().map_err(drop)?)),
                _ => Err(()),
            },
        }
    }
}

/// A parsed response. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The HTTP status; 0 if no complete response arrived.
    pub status: u16,
    /// The problem code.
    pub code: String,
    /// The problem's `executed` field.
    pub executed: String,
    /// The record's state, if included.
    pub state: String,
    /// Whether it is marked as a replay.
    pub replayed: bool,
    /// The fence of a grant, or of a record that was read.
    pub fence: u64,
    /// The nonce of the outcome.
    pub nonce: String,
    /// Digest of the status, stored headers and body.
    pub digest: String,
    /// The transport error.
    pub error: String,
}

impl Answer {
    /// Whether the response carries an outcome, new or replayed.
    pub fn has_outcome(&self) -> bool {
        !self.nonce.is_empty()
    }

    /// Whether the call failed because the system was unavailable.
    pub fn is_unavailable(&self) -> bool {
        self.status == 0
            || matches!(self.code.as_str(), "shard-unavailable" | "config-mismatch" | "internal")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaviors_round_trip() {
        for how in [
            Behavior::After(20),
            Behavior::Status(503),
            Behavior::Hang,
            Behavior::ResetBefore,
            Behavior::ResetAfter,
            Behavior::ProxyLost(Proxy::Envoy),
            Behavior::ProxyLost(Proxy::Linkerd),
            Behavior::ProxyUnsent(Proxy::Envoy),
            Behavior::ProxyUnsent(Proxy::Linkerd),
        ] {
            assert_eq!(how.to_string().parse(), Ok(how));
        }
        assert!("later".parse::<Behavior>().is_err() && "after-x".parse::<Behavior>().is_err());
    }

    #[test]
    fn only_retryable_statuses_release_the_key() {
        assert_eq!(Behavior::Status(503).verdict(), Verdict::Retryable);
        assert_eq!(Behavior::Status(422).verdict(), Verdict::Final);
        assert_eq!(Behavior::Status(504).verdict(), Verdict::Lost);
        assert_eq!(Behavior::ResetAfter.verdict(), Verdict::Lost);
    }
}
