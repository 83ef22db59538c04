//! Decides whether a response is stored, releases its key or leaves the outcome unknown.
//!
//! [`EffectRules::effect`] is the only place that does. Every entry point and the published terms
//! call it, so they cannot disagree. The `response` module of each protocol adds its evidence.

use std::fmt::Debug;
use std::sync::Arc;

use http::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, response};
use protocol::policy::{Effect, ResponseSource, StoreRules, classify};

use self::evidence::Evidence;
use super::{Protocol, RequestShape, graphql};
use crate::net::body::decompress;
use crate::problem::{SHOULD_RETRY, TRANSIENT_ERROR, read_problem_header};

pub(super) mod evidence;
pub(crate) mod journal;
pub(crate) mod report;
pub(crate) mod router;
#[cfg(test)]
pub(super) mod tests;
pub(crate) mod timing;

/// Lets the upstream declare the outcome explicitly.
pub(crate) const OUTCOME: HeaderName = HeaderName::from_static("idempotency-outcome");

const FLY_REPLAY: HeaderName = HeaderName::from_static("fly-replay");

/// The values of [`OUTCOME`].
const OUTCOMES: [(&str, Effect); 3] =
    [("final", Effect::Store), ("retryable", Effect::Release), ("unknown", Effect::Unknown)];

/// The largest body that is decompressed to be classified.
pub(super) const DECODED_BYTES_MAX: usize = 1 << 20;

/// A response to a protected request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseParts<'a> {
    pub(crate) status: u16,
    pub(crate) headers: &'a HeaderMap,
    /// `None` if the body was not received in full.
    pub(crate) body: Option<&'a [u8]>,
    /// 1 unless an earlier attempt may have executed.
    pub(crate) attempt_no: u32,
    /// Whether it took long enough to follow work; see [`timing`].
    pub(crate) is_late: bool,
    /// Whether it is a redirect that leads back to the request's own operation.
    pub(crate) moves_request: bool,
    /// Whether gRPC's pushback, or the user's rule for its body, asks for a retry.
    pub(crate) is_declared_refusal: bool,
}

impl<'a> ResponseParts<'a> {
    /// A prompt response to a first attempt.
    pub(crate) fn new(status: u16, headers: &'a HeaderMap, body: Option<&'a [u8]>) -> Self {
        Self {
            status,
            headers,
            body,
            attempt_no: 1,
            is_late: false,
            moves_request: false,
            is_declared_refusal: false,
        }
    }

    /// A response to a first attempt, with the delay that was noted in its head.
    pub(crate) fn of(head: &'a response::Parts, body: Option<&'a [u8]>) -> Self {
        let is_late = timing::is_late(head);
        Self { is_late, ..Self::new(head.status.as_u16(), &head.headers, body) }
    }
}

/// The rules of one operation for one kind of caller.
#[derive(Clone, Debug)]
pub(crate) struct EffectRules {
    pub(crate) statuses: StoreRules,
    /// What `statuses` would be for a verified caller, if that differs.
    pub(crate) verified: Option<Box<StoreRules>>,
    pub(crate) bodies: Option<Arc<dyn BodyEffect>>,
    pub(crate) source: ResponseSource,
    pub(crate) money: bool,
    /// Whether the user has declared a proxy. `source` is also a proxy for a reply that no RPC
    /// server would send.
    pub(crate) has_proxy: bool,
    pub(crate) protocol: Protocol,
    /// Whether clients obey a payment provider's retry headers.
    pub(crate) retry_headers: bool,
    /// Whether the upstream receives a derived key, which changes with each release.
    pub(crate) derived_key: bool,
    /// Whether every downstream recognizes a retry that follows a release.
    pub(crate) deduplicated: bool,
    /// Whether the handler has steps that nothing records, and that a retry would repeat.
    pub(crate) lacks_journal: bool,
    pub(crate) request: RequestShape,
    /// Whether the server may have been closing its connection when it responded.
    pub(crate) is_closing: bool,
}

/// An operation's own rules for response bodies.
pub(crate) trait BodyEffect: Debug + Send + Sync {
    /// The effect of a whole, decoded body, if it has one.
    fn effect(&self, body: &[u8]) -> Option<Effect>;
}

impl EffectRules {
    /// The rules for a request of this shape.
    pub(crate) fn for_request(self, request: RequestShape) -> Self {
        Self { request, ..self }
    }

    /// The effect of a response on its key.
    pub(crate) fn effect(&self, response: &ResponseParts<'_>) -> Effect {
        let is_unforwarded =
            || self.has_proxy && evidence::of(response) == Some(Evidence::NotExecuted);
        match self.effect_by_protocol(response) {
            Effect::Release if self.lacks_journal && !is_unforwarded() => Effect::Unknown,
            effect => effect,
        }
    }

    fn effect_by_protocol(&self, response: &ResponseParts<'_>) -> Effect {
        if is_rerouted(response.headers) {
            return if response.body.is_some() { Effect::Release } else { Effect::Unknown };
        }
        if let Some(kind) = self.request.json_rpc {
            return self.effect_of_json_rpc(kind, response);
        }
        let usual =
            self.effect_of_rpc(response).unwrap_or_else(|| self.effect_of_encoded(response));
        self.request.respelled.map_or(usual, |path| router::effect(response, path, usual))
    }

    /// Compression must not hide a proxy's error page or a GraphQL result.
    pub(super) fn effect_of_encoded(&self, response: &ResponseParts<'_>) -> Effect {
        let is_read =
            self.protocol == Protocol::Graphql || self.bodies.is_some() || response.status >= 400;
        let encoding = response.headers.get(CONTENT_ENCODING).filter(|_| is_read);
        let body = response.body.and_then(|it| decompress::decode(encoding, it, DECODED_BYTES_MAX));
        let response = &ResponseParts { body: body.as_deref(), ..*response };
        let by_body = self.effect_of_body(response);
        let is_declared_refusal = by_body == Some(Effect::Release);
        match self.effect_of_http(&ResponseParts { is_declared_refusal, ..*response }) {
            Effect::Unknown => Effect::Unknown,
            effect => by_body.unwrap_or(effect),
        }
    }

    /// Applies the body rules to a response of the API that does not declare its outcome.
    fn effect_of_body(&self, response: &ResponseParts<'_>) -> Option<Effect> {
        let rules = self.bodies.as_ref()?;
        if declared_outcome(response.headers).is_some() || evidence::of(response).is_some() {
            return None;
        }
        // A body that was not read may ask for a retry, which storing it would prevent.
        response.body.map_or(Some(Effect::Unknown), |body| rules.effect(body))
    }

    pub(super) fn effect_of_http(&self, response: &ResponseParts<'_>) -> Effect {
        // After a takeover, these may only report that the earlier attempt is still running.
        if response.attempt_no > 1 && matches!(response.status, 409 | 425) {
            return Effect::Unknown;
        }
        match self.effect_if_complete(response) {
            // A possibly incomplete response does not prove that nothing was executed.
            Effect::Release if response.body.is_none() => Effect::Unknown,
            effect => effect,
        }
    }

    /// Whether the body of a successful response with these headers can still release the key.
    pub(crate) fn depends_on_body(&self, headers: &HeaderMap) -> bool {
        (self.bodies.is_some() && declared_outcome(headers).is_none())
            || (self.protocol == Protocol::Graphql && graphql::is_readable(headers))
    }

    /// The effect of a first response that has nothing but a status.
    pub(crate) fn effect_of_status(&self, status: u16) -> Effect {
        if self.bodies.is_some() {
            return Self { bodies: None, ..self.clone() }.effect_of_status(status);
        }
        let headers = &HeaderMap::new();
        self.effect(&ResponseParts::new(status, headers, Some(&[])))
    }

    /// Whether this status releases the key, unless it is [late](timing).
    pub(crate) fn is_released_only_if_prompt(&self, status: u16) -> bool {
        // Behind a proxy, a 503 needs this header even if it is prompt.
        let headers = &HeaderMap::from_iter([(RETRY_AFTER, 1.into())]);
        let prompt = ResponseParts::new(status, headers, Some(&[]));
        self.effect_of_http(&prompt) == Effect::Release
            && self.effect_of_http(&ResponseParts { is_late: true, ..prompt }) != Effect::Release
    }

    /// Whether this status releases the key only if it leads back to the request's own operation.
    pub(crate) fn is_released_only_if_moved(&self, status: u16) -> bool {
        ruling_status(&self.statuses, status, self.money) != status
    }

    /// In order of precedence: the API's declaration, evidence that a proxy or another oncegate
    /// generated the response, and the status.
    fn effect_if_complete(&self, response: &ResponseParts<'_>) -> Effect {
        let (status, declared) = (response.status, declared_outcome(response.headers));
        let by_status = self.by_status(response, declared);
        if declared == Some(by_status) {
            return by_status;
        }
        let may_release = || {
            declared.is_none_or(|effect| effect == Effect::Release)
                && exact_rule(&self.statuses, status) != Some(Effect::Unknown)
        };
        match self.evidence(response).max(self.graphql_evidence(response, by_status)) {
            Some(Evidence::NotExecuted) if may_release() => Effect::Release,
            // The other record protects the key only if the retry brings the same one.
            Some(Evidence::KeyHeld) if may_release() && !self.derived_key => Effect::Release,
            Some(Evidence::Executed) => self.by_status(response, Some(Effect::Store)),
            Some(_) => self.without_proof(status, by_status),
            None if by_status == Effect::Release && self.needs_proof(response) => {
                self.without_proof(status, by_status)
            }
            None if by_status == Effect::Store && self.invites_retry(response) => {
                // A server error may have had effects, which only the same key would deduplicate.
                // A payment's handler may also have passed on its provider's error.
                let may_run_twice = match status {
                    500.. => self.derived_key || self.money,
                    _ => self.may_be_providers_refusal(response),
                };
                if may_run_twice { Effect::Unknown } else { Effect::Release }
            }
            None => by_status,
        }
    }

    /// What the sender of an error shows about the request. A payment's handler may pass on the
    /// page of its provider's proxy, so that is proof only where the user has declared a proxy.
    fn evidence(&self, response: &ResponseParts<'_>) -> Option<Evidence> {
        let may_be_passed_on =
            || self.money && !self.has_proxy && read_problem_header(response.headers).is_none();
        evidence::of(response).map(|evidence| match evidence {
            Evidence::NotExecuted if may_be_passed_on() => Evidence::MayHaveExecuted,
            evidence => evidence,
        })
    }

    fn by_status(&self, response: &ResponseParts<'_>, declared: Option<Effect>) -> Effect {
        let word = OUTCOMES.iter().find(|(_, effect)| Some(*effect) == declared);
        let word = word.map(|(word, _)| word.as_bytes());
        let ResponseParts { status, headers, attempt_no, moves_request, .. } = *response;
        let status = match moves_request {
            true => status,
            false => ruling_status(&self.statuses, status, self.money),
        };
        let retry_after = headers.contains_key(RETRY_AFTER);
        match classify(&self.statuses, self.source, status, word, retry_after, attempt_no) {
            // The request has executed, although its response cannot be stored.
            Effect::Release if declared == Some(Effect::Store) => Effect::Unknown,
            effect => effect,
        }
    }

    /// Whether the status is not enough to release the key.
    fn needs_proof(&self, response: &ResponseParts<'_>) -> bool {
        let ResponseParts { status, headers, is_late, .. } = *response;
        let has_rule = || exact_rule(&self.statuses, status).is_some();
        match status {
            _ if self.may_be_providers_refusal(response) => true,
            503 if is_late && !has_rule() => true,
            // A proxy that has lost a request does not know when to retry.
            503 if headers.contains_key(RETRY_AFTER) => self.money,
            _ => {
                may_follow_execution(status) && (self.money || self.source == ResponseSource::Proxy)
            }
        }
    }

    /// Whether a payment's handler may have charged, and then thrown this error of a provider.
    ///
    /// Frameworks copy such an error's status and headers, so no header of a rate limiter shows who
    /// has refused. An API checks its own caller first, so its own 401 or 403 is usually prompt.
    fn may_be_providers_refusal(&self, response: &ResponseParts<'_>) -> bool {
        let is_doubtful = match response.status {
            429 => true,
            401 | 403 => response.is_late,
            _ => false,
        };
        self.money
            && is_doubtful
            && !response.is_declared_refusal
            && !self.has_releasing_rule(response.status)
    }

    /// Whether a `store` rule releases this status, as opposed to a default.
    fn has_releasing_rule(&self, status: u16) -> bool {
        // `statuses` also has the default for the 403 of an unverified caller.
        let written = self.verified.as_deref().unwrap_or(&self.statuses);
        let effect = |rules: &StoreRules, word: Option<&[u8]>| {
            classify(rules, self.source, status, word, false, 1)
        };

        // Where only successes can be stored, the rules for classes are the defaults.
        let is_in_own_class = || {
            effect(&StoreRules::default(), None) == Effect::Store
                && effect(written, Some(b"final")) == Effect::Store
        };
        effect(written, None) == Effect::Release
            && (exact_rule(written, status).is_some() || is_in_own_class())
    }

    /// The effect of an error after which the request may have executed. It releases the key only
    /// if the policy asks for that and a second execution is harmless.
    pub(super) fn without_proof(&self, status: u16, by_status: Effect) -> Effect {
        let needs_rule = status == 503 || (status == 429 && self.money);
        let is_requested = by_status == Effect::Release
            && (!needs_rule || exact_rule(&self.statuses, status).is_some());
        if is_requested && self.deduplicated { Effect::Release } else { Effect::Unknown }
    }

    /// Whether an error asks the client to retry with the same key, which must not replay it.
    fn invites_retry(&self, response: &ResponseParts<'_>) -> bool {
        let is_true = |name: &HeaderName| {
            elements(response.headers, name).any(|it| it.eq_ignore_ascii_case(b"true"))
        };
        self.retry_headers
            && response.status >= 400
            && elements(response.headers, &OUTCOME).next().is_none()
            && [SHOULD_RETRY, TRANSIENT_ERROR].iter().any(is_true)
    }
}

/// Whether this status can follow work that the API has done and not rolled back.
pub(crate) fn may_follow_execution(status: u16) -> bool {
    status == 408 || status >= 500
}

/// The status whose rules decide a response that does not move its request. A handler may send a
/// redirect after its work, as it does with a 303.
pub(crate) fn ruling_status(rules: &StoreRules, status: u16, money: bool) -> u16 {
    if is_doubtful_redirect(status, money) && exact_rule(rules, status).is_none() {
        303
    } else {
        status
    }
}

/// Whether only its `Location` shows if a redirect with this status comes from a router. Handlers
/// seldom send 308, so only a payment's is doubted.
pub(crate) fn is_doubtful_redirect(status: u16, money: bool) -> bool {
    status == 307 || (status == 308 && money)
}

/// Whether the API asks Fly's edge to run the request elsewhere, and declares nothing else. The
/// edge does so whatever the status is, and the request then arrives again with its key.
fn is_rerouted(headers: &HeaderMap) -> bool {
    let is_in_body = || {
        let media_type = headers.get(CONTENT_TYPE);
        media_type.is_some_and(|it| it.as_bytes().starts_with(b"application/vnd.fly.replay"))
    };
    (headers.contains_key(FLY_REPLAY) || is_in_body())
        && declared_outcome(headers).is_none_or(|effect| effect == Effect::Release)
}

/// The rule for exactly this status, ignoring those for classes.
pub(crate) fn exact_rule(rules: &StoreRules, status: u16) -> Option<Effect> {
    rules.entries().find(|(statuses, _)| statuses.parse() == Ok(status)).map(|(_, effect)| effect)
}

/// Reads [`OUTCOME`]. The application and a proxy may both set it; a conflict means unknown.
pub(super) fn declared_outcome(headers: &HeaderMap) -> Option<Effect> {
    let mut words = elements(headers, &OUTCOME);
    let first = words.next()?;
    if !words.all(|word| word.eq_ignore_ascii_case(first)) {
        return Some(Effect::Unknown);
    }
    let known = OUTCOMES.iter().find(|(word, _)| first.eq_ignore_ascii_case(word.as_bytes()));
    known.map(|(_, effect)| *effect)
}

/// The non-empty elements of a list header.
fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    let elements = lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b','));
    elements.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty())
}
