//! The fields that a claim passes on to its record.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::fingerprint::outline::Outline;
use crate::fingerprint::request_digest::{Escapes, Notes};
use crate::fingerprint::{Fingerprint, Rules};
use crate::lease::{HolderId, Token};
use crate::record::{OnUnknown, Retention};
use crate::time::Millis;
use crate::{RecordPolicy, RequestDigest, anonymous_holder, envelope};

/// Those fields, as a claim and a generation have them.
pub(super) struct Request {
    pub(super) token: Token,
    pub(super) holder: HolderId,
    pub(super) print: RequestDigest,
    pub(super) terms: RecordPolicy,
    pub(super) lease: Millis,
    pub(super) operation: Option<String>,
    pub(super) search_terms: Vec<u64>,
}

#[derive(Debug)]
pub(super) struct CompactRequest {
    token: Token,
    fingerprint: [u8; 32],
    outline: Outline,
    pub(super) details: ByteBuf,
    /// [`FOREVER`] if it has no end.
    retention: Span,
    max_execution: Span,
    lease: Span,
    operation: Operation,
    /// `None` if it is anonymous.
    holder: Option<HolderId>,
    rules: Rules,
    /// `None` fails closed.
    on_unknown: Option<OnUnknown>,
    expires_unknown: bool,
    search_terms: Vec<u64>,
    escapes: Option<Escapes>,
    context: ByteBuf,
}

envelope! { struct CompactRequest {
    token, fingerprint, outline, details, retention, max_execution, lease, operation;
    1 @ 12 => holder,
    2 @ 12 => rules,
    3 @ 12 => on_unknown,
    4 @ 12 => expires_unknown,
    5 @ 12 => search_terms,
    6 @ 16 => escapes,
    7 @ 18 => context,
}}

#[derive(Debug, Serialize, Deserialize)]
enum Operation {
    InName,
    /// What follows [`POST`] in an operation that is named after its route.
    Post(String),
    Named(String),
}

const POST: &str = "POST /";

/// The version of the fingerprints in this format, whatever later releases compute.
const FINGERPRINT_VERSION: u8 = 1;

impl Request {
    pub(super) fn compact(self) -> Option<CompactRequest> {
        let Self { token, holder, print, terms, lease, operation, search_terms } = self;
        let RecordPolicy { retention, on_unknown, max_execution, expires_unknown } = terms;
        if print.fingerprint.version != FINGERPRINT_VERSION || print.predecessor().is_some() {
            return None;
        }

        let Notes { rules, outline, details, escapes, context, predecessor: _ } =
            print.notes.as_deref().cloned().unwrap_or_default();
        Some(CompactRequest {
            token,
            fingerprint: print.fingerprint.digest,
            outline,
            details: details.into(),
            retention: match retention {
                Retention::For(duration) => Span::of(duration)?,
                Retention::Forever => FOREVER,
            },
            max_execution: Span::of(max_execution)?,
            lease: Span::of(lease)?,
            operation: match operation {
                None => Operation::InName,
                Some(name) => match name.strip_prefix(POST) {
                    Some(path) => Operation::Post(path.to_owned()),
                    None => Operation::Named(name),
                },
            },
            holder: (holder != anonymous_holder(token)).then_some(holder),
            rules,
            on_unknown: (on_unknown != OnUnknown::FailClosed).then_some(on_unknown),
            expires_unknown,
            search_terms,
            escapes,
            context: context.into(),
        })
    }
}

impl CompactRequest {
    pub(super) fn expand(self) -> Request {
        let Self { token, outline, rules, expires_unknown, search_terms, escapes, .. } = self;
        let fingerprint = Fingerprint { version: FINGERPRINT_VERSION, digest: self.fingerprint };
        let details = self.details.into_vec();
        let context = self.context.into_vec();
        let notes = Notes { rules, outline, details, escapes, context, predecessor: None };
        let terms = RecordPolicy {
            retention: match self.retention {
                FOREVER => Retention::Forever,
                span => Retention::For(span.duration()),
            },
            on_unknown: self.on_unknown.unwrap_or(OnUnknown::FailClosed),
            max_execution: self.max_execution.duration(),
            expires_unknown,
        };

        Request {
            token,
            holder: self.holder.unwrap_or_else(|| anonymous_holder(token)),
            print: RequestDigest::new(fingerprint, notes),
            terms,
            lease: self.lease.duration(),
            operation: match self.operation {
                Operation::InName => None,
                Operation::Post(path) => Some([POST, &path].concat()),
                Operation::Named(name) => Some(name),
            },
            search_terms,
        }
    }
}

/// A duration as a count of its largest whole unit, which the two lowest bits select. The usual
/// settings then take one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span(u64);

/// A day, a minute, a second and a millisecond.
const UNITS_MS: [u64; 4] = [86_400_000, 60_000, 1000, 1];

/// No duration has this form, because zero is counted in days.
const FOREVER: Span = Span(1);

impl Span {
    fn of(duration: Millis) -> Option<Self> {
        let unit = UNITS_MS.iter().position(|unit| duration.get().is_multiple_of(*unit))?;
        let count = duration.get() / UNITS_MS[unit];
        Some(Self(count.checked_mul(4)? + unit as u64))
    }

    fn duration(self) -> Millis {
        Millis::new((self.0 / 4).saturating_mul(UNITS_MS[(self.0 % 4) as usize]))
    }
}
