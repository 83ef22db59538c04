//! The cluster's side of a handler's journal.
//!
//! The handler of an operation that resumes records its steps in its own database, so a request of
//! unknown outcome can be sent again. The cluster tells each attempt which journal it belongs to,
//! and the handler's [`Marker`] tells the cluster whether that journal is finished.

mod access;
mod expiry;
#[cfg(test)]
pub(crate) mod fixtures;
mod progress;
mod required;
mod suspension;

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

pub use self::access::{Access, StandIn};
pub(crate) use self::progress::is_temporary;
pub use self::progress::{Expectation, Miss, Progress, is_success};
pub use self::required::{Database, PREFIX, Pin, Replacement, Sender, is_database_id, origin_of};
use crate::lease::Fence;
use crate::record::{Retention, Watermark};
use crate::scope::RecordName;
use crate::steps::Steps;
use crate::stored::StoredRequest;
use crate::time::{Millis, Timestamp};

/// How long after its first attempt an unfinished request enters the indeterminate queue. It can
/// still be resumed from there.
pub const QUEUED_AFTER: Millis = Millis::from_secs(120);

/// The number of crashes after which a request that is at fault waits for an operator.
pub const CRASHES_MAX: u32 = 5;

/// The number of [unmarked errors](Miss::UnmarkedError) after which a request is no longer resent.
pub const UNMARKED_ERRORS_MAX: u32 = 3;

/// The longest pause before the next attempt of a request with this many crashes, if it slows down.
pub(crate) fn crash_pause(crashes: u32) -> Option<Millis> {
    crashes.checked_sub(2).map(|doublings| Millis::from_secs(5 << doublings.min(2)))
}

/// The retention that stands for "forever" in the header: 100 years.
const FOREVER: Millis = Millis::from_secs(3_153_600_000);

/// The reason that the shard gives for a [`Miss::LostRejection`].
pub(crate) const LOST: &str = "lost";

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
    /// Who would make the attempt. It is unset before feature version 10.
    pub sender: Option<Sender>,
    /// Whether a new request gets a pin. Only claims in a stored log, or from before feature
    /// version 19, lack it.
    pub is_required: bool,
    /// Whether a request whose journal has no pin waits for an operator. Nothing shows in which
    /// database its steps are. It needs feature version 19.
    pub needs_pin: bool,
    /// Whether the operation's latest response had a marker. Only claims without a pin have it.
    pub has_shown_marker: bool,
    /// The access with which a new request starts. It is unchosen before feature version 11.
    pub access: Access,
    /// Whether the prefix would not keep this request from code without the journal.
    pub is_unprefixable: bool,
    /// How far the application's clock may be ahead of the entry's timestamp. The shard's leader
    /// sets it, from feature version 15.
    pub clock_lag: Option<Millis>,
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
            sender: None,
            is_required: false,
            needs_pin: false,
            has_shown_marker: false,
            access: Access::Unchosen,
            is_unprefixable: false,
            clock_lag: None,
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
    /// What the header adds to the retention, because `since` was this far in the past by the
    /// application's clock before any attempt could begin.
    pub added_retention: Millis,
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
    /// Its database. A stored request that began without the setting `journal` has none.
    pub pin: Option<Pin>,
    /// The journal's own start time, once a report has shown that it has a step.
    pub began: Option<Timestamp>,
    /// Whether the request has moved to a database that may lack steps.
    pub is_lost: bool,
    /// Whether an operator has found that no lost step stands against a rejection.
    pub(crate) allows_rejection: bool,
    /// Whether the handler was known to keep a journal without a pin when an attempt was granted.
    pub(crate) expects_marker: bool,
    /// How many attempts have ended in an [unmarked error](Miss::UnmarkedError).
    pub(crate) unmarked_errors: u32,
    /// When the latest of them did, unless this request has had a marker since. No rule reads it,
    /// but every replica must store the same bytes.
    pub(crate) unmarked_at: Option<Timestamp>,
    /// Whether the key is free, but an identical retry continues this journal.
    pub(crate) awaits_retry: bool,
    /// When the wait for that retry began, if a clock step has moved that from `since`.
    pub(crate) kept_from: Option<Timestamp>,
}

/// Why a request with a journal waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stop {
    /// The handler cannot tell whether this step, or the whole request, took effect.
    Blocked(Option<String>),
    /// An attempt may have run without this journal.
    Unjournaled,
    /// Code that sent no marker may have run the request, while its journal may be open.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    Unmarked,
    /// The handler succeeded before it began its journal, which may be open.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    NotBegun,
    /// An attempt may have run in a database that no replica has any more.
    #[serde(serialize_with = "crate::envelope::unit_since::<10, _>")]
    WrongDatabase,
    /// The journal is missing, so either nothing ran or code without the journal did.
    #[serde(serialize_with = "crate::envelope::unit_since::<11, _>")]
    Absent,
}

impl Journal {
    /// Whether this cluster or a lost one may have made an attempt before the current one.
    pub const fn may_have_begun(&self) -> bool {
        match &self.pin {
            Some(pin) => pin.was_used_earlier() || self.may_have_lost_attempts(),
            None => self.is_continued || self.is_restored,
        }
    }

    /// Whether a lost cluster may have begun this journal, as far as lookups have shown.
    const fn may_have_lost_attempts(&self) -> bool {
        self.is_restored && !matches!(&self.pin, Some(pin) if pin.is_searched)
    }

    /// Whether the request is blocked because its database lacks steps that were reported.
    pub fn is_behind(&self) -> bool {
        self.is_blocked_because("behind")
    }

    /// Whether the request is blocked because of a [lost journal's rejection](Miss::LostRejection).
    pub fn has_lost_rejection(&self) -> bool {
        self.is_blocked_because(LOST)
    }

    pub(crate) fn is_blocked_because(&self, reason: &str) -> bool {
        matches!(self.stop, Some(Stop::Blocked(_))) && self.reported_reason() == Some(reason)
    }

    fn reported_reason(&self) -> Option<&str> {
        self.steps.report.as_ref()?.reason.as_deref()
    }

    /// The step on which the request is blocked.
    pub fn blocked_step(&self) -> Option<&str> {
        match &self.stop {
            Some(Stop::Blocked(step)) => step.as_deref(),
            _ => None,
        }
    }
}

/// The journal key of a record once operators have ended `ended` of its journals. It depends on
/// nothing else, so that a restored cluster derives the same one.
pub(crate) fn key_after(first: [u8; 16], ended: u32) -> [u8; 16] {
    let mut key = first;
    if ended > 0 {
        let mut digest = Context::new(&SHA256);
        digest.update(b"oncegate next journal key 1\0");
        digest.update(&first);
        digest.update(&ended.to_be_bytes());
        key.copy_from_slice(&digest.finish().as_ref()[..16]);
    }
    key
}

impl fmt::Display for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, since) = (u128::from_be_bytes(self.key), self.since.as_millis());
        write!(f, "\"{key:032x}\"; since={since}; digest=\"")?;
        self.digest.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        let retention = match self.stated_retention() {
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
        match word(value) {
            "complete" => Some(Self::Complete),
            "incomplete" => Some(Self::Incomplete),
            "blocked" => {
                let step = parameter(value, "step").filter(|name| is_step_name(name));
                Some(Self::Blocked(step.map(str::to_owned)))
            }
            _ => None,
        }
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

/// A marker without its parameters.
pub fn word(value: &str) -> &str {
    value.split(';').next().unwrap_or_default().trim()
}

/// Whether a response header's value is a marker, including those of a required journal.
pub fn is_marker(value: &str) -> bool {
    matches!(
        word(value),
        "complete"
            | "incomplete"
            | "blocked"
            | "not-begun"
            | "wrong-database"
            | "refused"
            | "missing"
    )
}

/// The string that a request's or a response's header has as the parameter `name`.
pub fn parameter<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    parameters(value)
        .find_map(|text| text.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
}

/// Whether a request's or a response's header has the flag `name`.
pub fn has_flag(value: &str, name: &str) -> bool {
    parameters(value).any(|text| text == name)
}

/// A string, such as a step's name, may contain `;`, but no quote.
fn parameters(value: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let separates = move |character| {
        is_quoted ^= character == '"';
        character == ';' && !is_quoted
    };
    value.split(separates).skip(1).map(str::trim)
}

/// Whether `name` can name a step, and stand in a header's string as it is.
pub fn is_step_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
    is_plain && (1..=STEP_BYTES_MAX).contains(&name.len())
}

#[cfg(test)]
mod tests {
    mod access;
    mod expiry;
    mod header;
    mod pins;
    mod progress;
    mod required;
    mod suspension;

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
