//! Decides whether a request is protected, passed through or rejected.
//!
//! [`decide`] is pure, and is the only place that orders the checks. Where the answer depends on
//! something that takes I/O, it asks for that fact. `prepare` obtains it, and calls it again.

mod body;
mod head;
mod misspelled;

use std::borrow::Borrow;

use http::HeaderMap;
use http::request::Parts;

use self::body::FieldKey;
pub(super) use self::body::{BodyFacts, Buffered};
use super::prefix;
use super::request::{refuse_hidden, reject_duplicate_content_type};
use crate::advice::headers::misspelled_key;
use crate::advice::{Advisor, Symptom};
use crate::auth::tenant::Identity;
use crate::config::{JournalDeclaration, OperationSettings, RouteMatch};
use crate::net::listener::validate;
use crate::problem::Problem;
use crate::protocols::{Extent, Message, Role};
use crate::request::field_key::UnreadKey;
use crate::request::naming::key::{brings_key, header_key};
use crate::schemes::ClusterPolicy;
use crate::stats::traffic::OperationTraffic;

/// The head of a request, and its operation.
#[derive(Clone, Copy)]
pub(super) struct Routed<'a> {
    pub(super) entry: EntryPoint,
    pub(super) policy: &'a ClusterPolicy,
    pub(super) route: &'a RouteMatch<'a>,
    pub(super) head: &'a Parts,
    /// The path that selected `route`.
    pub(super) path: &'a str,
}

/// Who asks. These are the only differences between the entry points' decisions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryPoint {
    /// The gateway, or `policy explain` in its place.
    Gateway,
    /// Like the gateway, but as if every operation were enforced.
    Shadow,
    /// The application has already parsed and routed the request, and nothing forwards it.
    Middleware,
}

/// What an entry point has found out so far.
#[derive(Clone, Default)]
pub(super) struct Facts {
    pub(super) body: Option<Result<BodyFacts, Problem>>,
    pub(super) has_former_record: Option<bool>,
    pub(super) caller: Option<Identity>,
}

/// The next fact to obtain, or what happens to the request. No fact is requested twice.
pub(super) enum Decision {
    NeedBody(Extent),
    /// Whether a replaced policy has left a record of this request.
    NeedFormerRecord,
    NeedCaller,
    /// A record decides the request. With `is_former`, only an existing one may.
    Protect {
        caller: Identity,
        is_former: bool,
    },
    Pass(Pass),
    Reject(Problem),
}

/// A request that runs unprotected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    pub(crate) reason: Reason,
    has_ignored_header: bool,
    has_unreadable_key: bool,
    /// Whether the report by route has it.
    is_counted: bool,
}

/// Why the active policy does not protect a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Its method is neither `POST` nor `PATCH`.
    Method,
    /// The `protect` setting excludes its route.
    Route,
    /// Its operation is in shadow mode.
    Observed,
    /// The key is optional, and none was found.
    Keyless,
    /// Its protocol defines the message to have no effects.
    Harmless,
    /// The message has no single response that a retry could get.
    Unprotectable,
}

/// Whether the active policy protects a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Coverage {
    Protected,
    Unprotected(Reason),
}

pub(super) fn decide(request: &Routed<'_>, facts: &Facts) -> Decision {
    check(request, facts).unwrap_or_else(Decision::Reject)
}

fn check(request: &Routed<'_>, facts: &Facts) -> Result<Decision, Problem> {
    let Routed { entry, policy, route, head, .. } = *request;
    policy.disabled.check_request(&head.method, head.uri.path())?;
    if entry != EntryPoint::Middleware {
        validate::method(&head.method)?;
        prefix::refuse_reserved(head.uri.path())?;
        refuse_hidden(&head.headers, route.settings)?;
    }

    let coverage = request.coverage();
    request.refuse_escaping_parameter(coverage)?;
    request.refuse_disguised_slash(coverage)?;
    let (coverage, unread) = match (request.extent(coverage), &facts.body) {
        (None, _) => (coverage, request.misspelled_route(coverage)),
        (Some(extent), None) => return Ok(Decision::NeedBody(extent)),
        (Some(_), Some(Ok(body))) => with_body(coverage, body, route.settings)?,
        (Some(_), Some(Err(problem))) => return Err(problem.clone()),
    };

    // A retry stays protected even if the policy has changed since its first attempt.
    if let Coverage::Unprotected(reason) = coverage {
        let may_have_record = reason != Reason::Harmless && !policy.previous.is_empty();
        match facts.has_former_record {
            None if may_have_record => return Ok(Decision::NeedFormerRecord),
            None | Some(false) => {
                unread.as_ref().map_or(Ok(()), UnreadKey::check)?;
                return Ok(Decision::Pass(Pass {
                    reason,
                    has_ignored_header: request.ignores_header(reason),
                    has_unreadable_key: unread.is_some(),
                    is_counted: Advisor::counts(&head.method),
                }));
            }
            Some(true) => {}
        }
    }

    // Only a protected request is authenticated, and only once its credential is unambiguous.
    validate::check_protected(head)?;
    if entry != EntryPoint::Middleware
        && route.settings.journal() == Some(JournalDeclaration::Required)
    {
        prefix::check_prefixable(head)?;
    }
    let Some(caller) = facts.caller.clone() else { return Ok(Decision::NeedCaller) };
    reject_duplicate_content_type(&head.headers)?;
    // A previous key scheme may accept a key that the active one rejects.
    if policy.previous.is_empty() {
        header_key(&head.headers, route)?;
    }
    Ok(Decision::Protect { caller, is_former: coverage != Coverage::Protected })
}

/// Corrects the coverage that the head suggests. Also returns a key that will have no effect.
fn with_body(
    by_head: Coverage,
    body: &BodyFacts,
    settings: &OperationSettings,
) -> Result<(Coverage, Option<UnreadKey>), Problem> {
    let (is_keyed, unread) = match &body.key {
        FieldKey::Absent => (by_head == Coverage::Protected, None),
        FieldKey::Present => (true, None),
        FieldKey::Unreadable(unread) => (false, Some(unread.clone())),
        FieldKey::Invalid(problem) => return Err(problem.clone()),
    };
    let (reason, unread) = match (body.message.role(), is_keyed) {
        (Role::Request, true) => return Ok((Coverage::Protected, None)),
        (Role::Request | Role::Malformed, false) => (Reason::Keyless, unread),
        (Role::Harmless, _) => (Reason::Harmless, None),
        (Role::OneWay, false) => (Reason::Unprotectable, unread),
        (Role::OneWay, true) => {
            (Reason::Unprotectable, Some(UnreadKey::new(settings, Message::UNPROTECTABLE)))
        }
        (Role::Batch, false) if unread.is_none() => (Reason::Unprotectable, None),
        (Role::Batch | Role::Malformed, _) => return Err(Problem::invalid(Message::UNPROTECTABLE)),
    };
    Ok((Coverage::Unprotected(reason), unread))
}

impl Facts {
    pub(super) fn message(&self) -> &Message {
        match &self.body {
            Some(Ok(body)) => &body.message,
            Some(Err(_)) | None => &Message::Plain,
        }
    }
}

impl Pass {
    /// Whether the response tells the client that its key had no effect, so that it does not retry.
    pub(crate) fn tells_ignored(self, headers: &HeaderMap, operation: &OperationSettings) -> bool {
        self.ignores_key() || (self.reason == Reason::Observed && brings_key(headers, operation))
    }

    /// Whether the request has a key that enforcement would ignore too.
    pub(crate) fn ignores_key(self) -> bool {
        self.has_ignored_header || self.has_unreadable_key
    }

    pub(super) fn count<A: Borrow<Advisor>>(
        self,
        headers: &HeaderMap,
        operation: &OperationSettings,
        traffic: &OperationTraffic,
        advisor: impl FnOnce() -> A,
    ) {
        traffic.count_passed(self.has_ignored_header, self.has_unreadable_key);

        let symptom = self.symptom(headers, operation);
        if matches!(symptom, Some(Symptom::MisspelledKey { .. })) && !self.ignores_key() {
            traffic.misspelled_keys.increment(1);
        }

        // Shadow mode counts a request once it knows what enforcement would do.
        if (self.is_counted && self.reason != Reason::Observed) || symptom.is_some() {
            self.show(advisor().borrow(), symptom, headers, operation);
        }
    }

    /// Adds the request and its [symptom](Self::symptom) to the report by route.
    pub(super) fn show(
        self,
        advisor: &Advisor,
        symptom: Option<Symptom>,
        headers: &HeaderMap,
        operation: &OperationSettings,
    ) {
        advisor.passed(self.ignores_key(), self.is_exposed(operation));
        if let Some(symptom) = symptom {
            advisor.note_unprotected(symptom, headers);
        }
    }

    /// Whether a retry would run again, although neither HTTP nor the policy says that it may.
    pub(super) fn is_exposed(self, operation: &OperationSettings) -> bool {
        match self.reason {
            Reason::Method => self.has_ignored_header,
            Reason::Route => !operation.is_exempt,
            Reason::Keyless | Reason::Unprotectable => true,
            Reason::Observed | Reason::Harmless => false,
        }
    }

    /// What shows that the request needs protection, unless the policy withholds it on purpose.
    pub(super) fn symptom(
        self,
        headers: &HeaderMap,
        operation: &OperationSettings,
    ) -> Option<Symptom> {
        match self.reason {
            Reason::Method if self.has_ignored_header => Some(Symptom::IgnoredKey),
            Reason::Keyless => match misspelled_key(headers, operation) {
                Some(header) => Some(Symptom::MisspelledKey { header: header.to_string() }),
                None => operation.money.then_some(Symptom::KeylessPayment),
            },
            _ => None,
        }
    }
}
