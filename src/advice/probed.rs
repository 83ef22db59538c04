//! The advice for symptoms that only `verify` can see, because it counts effects and also calls the
//! API directly.

use http::{HeaderMap, HeaderName};

use super::lines::list;
use super::{Entry, Subject, callers, conditions, separation};

const COMPLETE_FROM: &str = "That is safe if the API authenticates every request itself, keys are \
    random, and \"from\" lists every header and cookie that identifies a caller, and no other.";

impl Entry {
    /// Says why an entry has no lines, although others of its kind do.
    fn explained(mut self) -> Self {
        if self.lines.is_none() {
            self.remedy += conditions::NO_SAFE_LINE;
        }
        self
    }
}

pub(crate) fn not_admitted(subject: Subject<'_>, sent: &HeaderMap) -> Entry {
    Entry {
        symptom: "The API accepts this request, but oncegate refuses it when it has a key.".into(),
        cost: "Such a client cannot use keys.".into(),
        remedy: "If the cause is its credential, let the API judge that.".into(),
        lines: callers::admit(subject, sent),
        condition: COMPLETE_FROM.to_owned() + &conditions::for_new_callers(subject.policy),
        commands: None,
    }
    .explained()
}

pub(crate) fn other_error(subject: Subject<'_>, sent: &HeaderMap) -> Entry {
    Entry {
        symptom: "The client gets oncegate's error in the place of the API's.".into(),
        cost: "It may need that error to refresh a token or a nonce.".into(),
        remedy: "If so, let the API judge the request.".into(),
        ..not_admitted(subject, sent)
    }
    .explained()
}

pub(crate) fn renewed_cookie(subject: Subject<'_>) -> Entry {
    Entry {
        symptom: "The auth endpoint sets a cookie of \"from\", which no client receives.".into(),
        cost: "If that ends the old session, a key signs its user out.".into(),
        remedy: "Let the API judge each request.".into(),
        lines: callers::passthrough(subject, &[]),
        condition: COMPLETE_FROM.into(),
        commands: None,
    }
    .explained()
}

/// A request with the `other` headers has got the response to one with the `first`.
pub(crate) fn replayed(subject: Subject<'_>, first: &HeaderMap, other: &HeaderMap) -> Entry {
    Entry {
        symptom: "This request got the first request's response.".into(),
        cost: "It was reported as done, and never ran.".into(),
        remedy: "Make the policy tell the two apart, and run this command again.".into(),
        lines: separation::separate(subject, first, other),
        condition: "That is safe if keys are random, and a retry sends the same values in these \
            headers. One that adds, drops or changes a header of \"scope_by\" runs again, as does \
            one with another API key or user under \"isolate\". With passthrough, the API must \
            authenticate every request itself."
            .into(),
        commands: None,
    }
    .explained()
}

/// Like [`replayed`], for another caller's valid credential.
pub(crate) fn shared_keys(subject: Subject<'_>, first: &HeaderMap, other: &HeaderMap) -> Entry {
    Entry {
        symptom: "The second caller got the first caller's response.".into(),
        cost: "Its own request never ran.".into(),
        remedy:
            "Make [auth] read the header that tells them apart, and give each its own keys. If \
            they should share keys and responses, set isolate = \"tenant\"."
                .into(),
        ..replayed(subject, first, other)
    }
    .explained()
}

/// Like [`replayed`], for a request that the API refuses.
pub(crate) fn leaked(subject: Subject<'_>, first: &HeaderMap, other: &HeaderMap) -> Entry {
    Entry {
        symptom: "The API refuses this request, but with a used key it gets a replay.".into(),
        cost: "It can read another caller's response.".into(),
        ..replayed(subject, first, other)
    }
}

pub(crate) fn undeclared_proxy() -> Entry {
    let lines = "--set gateway.answers_from=proxy    # for dev and serve\n\
        --answers-from proxy                # for this command";
    Entry {
        symptom: "A proxy sends this error when the application dies, even after its commit."
            .into(),
        cost: "The key was freed, and the retry reached the handler again.".into(),
        remedy: "Declare the proxy, and let no \"store\" rule release its errors.".into(),
        lines: Some(lines.into()),
        condition: "That is always safe, but its errors then block keys while the API is down \
            (docs/guides/proxies.md)."
            .into(),
        commands: None,
    }
}

/// The API recognizes a repeated request only if its key came in one of the `read` headers.
pub(crate) fn unread_key_header(subject: Subject<'_>, read: &[HeaderName]) -> Entry {
    Entry {
        symptom: "The API does not recognize a key that the client sends in this header.".into(),
        cost: "A request that is sent again after a fault runs twice.".into(),
        remedy: "Make the API read Idempotency-Key, which the gateway always sends. Otherwise \
            accept only the header that it reads."
            .into(),
        lines: Some(subject.operation(&format!("headers = {}\nrequired = true", list(read)))),
        condition: "Clients must then send that header, or they get 400.".into(),
        commands: None,
    }
}
