//! The cluster's side of a handler's journal.
//!
//! The handler of an operation that resumes records its steps in its own database, so a request of
//! unknown outcome can be sent again. The cluster tells each attempt which journal it belongs to,
//! and the handler's [`Marker`] tells the cluster whether that journal is finished.

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::internal::record::{Retention, Watermark};
use crate::internal::steps::Steps;
use crate::internal::stored::StoredRequest;
use crate::lease::Fence;
use crate::scope::RecordName;
use crate::time::{Millis, Timestamp};

/// How long after its first attempt an unfinished request enters the indeterminate queue. It can
/// still be resumed from there.
pub const QUEUED_AFTER: Millis = Millis::from_secs(120);

/// The number of crashes after which a request that is at fault waits for an operator.
pub const CRASHES_MAX: u32 = 5;

/// The longest pause before the next attempt of a request with this many crashes, if it slows down.
pub(crate) fn crash_pause(crashes: u32) -> Option<Millis> {
    crashes.checked_sub(2).map(|doublings| Millis::from_secs(5 << doublings.min(2)))
}

/// The retention that stands for "forever" in the header: 100 years.
const FOREVER: Millis = Millis::from_secs(3_153_600_000);

/// The maximum length of a step's name.
const STEP_BYTES_MAX: usize = 128;

/// What a claim says about its operation's journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct JournalClaim {
    /// The journal key of a new request.
    pub key: [u8; 16],
    /// How long providers remember their keys.
    pub provider: Millis,
    /// Whether the handler seems to keep no journal. Such a claim resumes nothing.
    pub is_suspended: bool,
    /// Whether a lost cluster would have given the request this journal key too.
    pub spans_restore: bool,
    /// Until when a key without a record may be one that a lost cluster has served.
    pub restored_until: Timestamp,
    /// Set if the gateway resends by itself. The claim may then only succeed this grant.
    pub resends: Option<Fence>,
    /// Whether the request slows down if it keeps crashing its handler.
    pub limits_crashes: bool,
    /// The request, if the cluster is to finish it without its client.
    pub request: Option<StoredRequest>,
    /// Whether this resend comes from the stored request, which must still be scheduled.
    pub is_background: bool,
}

impl JournalClaim {
    /// The claim for a record whose `name` is given without its home and shard set.
    pub fn new(name: &RecordName, provider: Millis) -> Self {
        let mut digest = Context::new(&SHA256);
        digest.update(b"oncegate journal key 1\0");
        digest.update(name.as_bytes());
        let mut key = [0; 16];
        key.copy_from_slice(&digest.finish().as_ref()[..16]);
        Self {
            key,
            provider,
            is_suspended: false,
            spans_restore: false,
            restored_until: Timestamp::ZERO,
            resends: None,
            limits_crashes: false,
            request: None,
            is_background: false,
        }
    }
}

/// The journal of a request. It is displayed as the `Idempotency-Journal` header, without steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Journal {
    /// The journal key.
    pub key: [u8; 16],
    /// The time of the request's first attempt.
    pub since: Timestamp,
    /// The first attempt's fingerprint.
    pub digest: [u8; 32],
    /// The first attempt's retention. A longer one would hide that the journal has been pruned.
    pub retention: Retention,
    /// How long providers remember their keys.
    pub provider: Millis,
    /// Whether the cluster may have forgotten attempts.
    pub is_restored: bool,
    /// Whether an attempt may have preceded the current one.
    pub is_continued: bool,
    /// Why no further attempt is granted, if none is.
    pub stop: Option<Stop>,
    /// How many earlier attempts have ended in a crash. A release starts the count again.
    pub(crate) crashes: u32,
    /// See [`JournalClaim::restored_until`].
    pub(crate) restored_until: Timestamp,
    /// The event that made the request claimable while it is in the indeterminate queue.
    pub(crate) watermark: Option<Watermark>,
    /// When the journal finished with a rejection that followed effects, if it did.
    pub(crate) rejected_at: Option<Timestamp>,
    /// Whether this request retries such a rejection, and continues its steps.
    pub is_revived: bool,
    /// The handler's reports and the operators' decisions.
    pub steps: Steps,
}

/// Why a request with a journal waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stop {
    /// The handler cannot tell whether this step, or the whole request, took effect.
    Blocked(Option<String>),
    /// An attempt may have run without this journal.
    Unjournaled,
}

impl Journal {
    /// Whether this cluster or a lost one may have made an attempt before the current one.
    pub const fn may_have_begun(&self) -> bool {
        self.is_continued || self.is_restored
    }

    /// The step on which the request is blocked.
    pub fn blocked_step(&self) -> Option<&str> {
        match &self.stop {
            Some(Stop::Blocked(step)) => step.as_deref(),
            _ => None,
        }
    }
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, since) = (u128::from_be_bytes(self.key), self.since.as_millis());
        write!(f, "\"{key:032x}\"; since={since}; digest=\"")?;
        self.digest.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        let retention = match self.retention {
            Retention::For(span) => span,
            Retention::Forever => FOREVER,
        };
        // Each is rounded to its safe side.
        let (retention, provider) = (retention.get().div_ceil(1000), self.provider.get() / 1000);
        write!(f, "\"; retention={retention}; provider={provider}")?;
        f.write_str(match (self.is_revived, self.is_restored) {
            // Clients of 0.4.0 know only the first flag, which keeps them from replacing a journal.
            (true, _) => "; restored; released",
            (false, true) => "; restored",
            (false, false) => "",
        })
    }
}

/// The state of a journal after an attempt, from the `Idempotency-Journal` response header.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Marker {
    /// The outcome is known.
    Complete,
    /// The request must be sent again.
    Incomplete,
    /// The request needs an operator, because of this step if one is named.
    Blocked(Option<String>),
}

impl Marker {
    /// Parses the header's value. Unknown parameters and an invalid step name are ignored.
    pub fn parse(value: &str) -> Option<Self> {
        let (word, parameters) = value.split_once(';').unwrap_or((value, ""));
        match word.trim() {
            "complete" => Some(Self::Complete),
            "incomplete" => Some(Self::Incomplete),
            "blocked" => Some(Self::Blocked(step(parameters).map(str::to_owned))),
            _ => None,
        }
    }

    /// Whether the header's value reports that steps took effect before a rejection.
    pub fn reports_effects(value: &str) -> bool {
        value.split(';').skip(1).any(|parameter| parameter.trim() == "effects")
    }

    /// The value without its parameters.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Complete => "complete",
            Self::Incomplete => "incomplete",
            Self::Blocked(_) => "blocked",
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocked(Some(step)) => write!(f, "blocked; step=\"{step}\""),
            _ => f.write_str(self.name()),
        }
    }
}

/// A step's name may contain `;`, but no quote.
fn step(parameters: &str) -> Option<&str> {
    let starts_parameter = |at: usize| at == 0 || parameters[..at].ends_with([';', ' ']);
    let (at, prefix) = parameters.match_indices("step=\"").find(|it| starts_parameter(it.0))?;
    let (name, _) = parameters[at + prefix.len()..].split_once('"')?;
    is_step_name(name).then_some(name)
}

/// Whether `name` can name a step, and stand in a header's string as it is.
pub fn is_step_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
    is_plain && (1..=STEP_BYTES_MAX).contains(&name.len())
}

/// What a response shows about a request that has a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The handler reported on its journal.
    Marked(Marker),
    /// The journal is complete and the response frees the key, but steps have taken effect. An
    /// identical retry must find them.
    RejectedAfterEffects,
    /// The request succeeded without a marker, so its handler keeps no journal.
    Unjournaled,
    /// The only attempt was rejected before its journal began.
    Rejected,
    /// This attempt was rejected before its journal began, which says nothing about earlier ones.
    Inconclusive,
    /// The attempt failed in a way that may not last.
    Failed,
}

impl Progress {
    /// Whether a later attempt would make this response again from the journal, without an effect.
    /// Only such a response may reach the client before it is stored.
    pub const fn can_be_rebuilt(&self) -> bool {
        matches!(self, Self::Marked(Marker::Complete))
    }

    /// Classifies a response. See [`Journal::may_have_begun`] for `is_continued`.
    pub fn of(status: u16, marker: Option<Marker>, is_continued: bool) -> Self {
        match (marker, status) {
            (Some(Marker::Complete), 408 | 425 | 429 | 500..) => Self::Marked(Marker::Incomplete),
            (Some(marker), _) => Self::Marked(marker),
            (None, 200..300) => Self::Unjournaled,
            (None, 408 | 500..) => Self::Failed,
            (None, _) if !is_continued => Self::Rejected,
            (None, 409 | 425 | 429) => Self::Failed,
            (None, _) => Self::Inconclusive,
        }
    }

    /// Whether the operation's ordinary rules store or release the response.
    pub const fn is_outcome(&self) -> bool {
        matches!(self.marker(), Some(Marker::Complete))
            || matches!(self, Self::Unjournaled | Self::Rejected)
    }

    /// The handler's marker, if it sent one.
    pub const fn marker(&self) -> Option<&Marker> {
        match self {
            Self::Marked(marker) => Some(marker),
            Self::RejectedAfterEffects => Some(&Marker::Complete),
            _ => None,
        }
    }

    /// Whether sending the same bytes again may finish the request.
    pub const fn invites_resend(&self) -> bool {
        matches!(self, Self::Marked(Marker::Incomplete) | Self::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_are_parsed() {
        let blocked = |step: &str| Some(Marker::Blocked(Some(step.to_owned())));
        for (value, marker) in [
            ("complete", Some(Marker::Complete)),
            ("incomplete; why=1", Some(Marker::Incomplete)),
            ("blocked", Some(Marker::Blocked(None))),
            ("blocked;step=\"a;b,c\"", blocked("a;b,c")),
            ("blocked; substep=\"a\"; step=\"b\"", blocked("b")),
            ("blocked; step=\"\u{1b}[2J\"", Some(Marker::Blocked(None))),
            (&format!("blocked; step=\"{}\"", "a".repeat(129)), Some(Marker::Blocked(None))),
            ("complete, incomplete", None),
            ("\"9f2c\"; since=1", None),
            ("", None),
        ] {
            assert_eq!(Marker::parse(value), marker, "{value}");
            assert_eq!(marker.as_ref().and_then(|it| Marker::parse(&it.to_string())), marker);
        }
    }

    #[test]
    fn journal_key_never_changes() {
        let claim = JournalClaim::new(&RecordName::from_bytes(b"name".to_vec()), Millis::ZERO);
        assert_eq!(
            format!("{:032x}", u128::from_be_bytes(claim.key)),
            "077b0f48a88ee91735e7b17198de0227"
        );
    }
}
