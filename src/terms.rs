//! The published terms: the idempotency contract of each operation.
//!
//! They are generated from the policy, so they match actual behavior. `/.well-known/idempotency`
//! serves JSON, and `oncegate terms` prints Markdown or OpenAPI. The terms are public and must not
//! reveal tenants, credentials or forwarding settings.

use bytesize::ByteSize;
use http::{HeaderName, StatusCode};
use protocol::key::NATURAL_VALUE_BYTES_MAX;
use protocol::policy::ResponseSource;
use protocol::record::Retention;
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::config::{
    FALLBACK_KEY_HEADER, Field, GatewaySettings, Isolate, KeyScope, Mode, OperationSettings,
    Policy, Protect, Rotation, Source, UnknownRule,
};
use crate::problem::Code;
use crate::protocols::effect::ruling_status;

pub use page::{PATH, TermsPage};

mod markdown;
mod openapi;
mod page;
mod statuses;
#[cfg(test)]
mod tests;
mod wording;

/// The methods whose requests are protected.
const METHODS: [&str; 2] = ["POST", "PATCH"];

/// The methods for which a key has no effect.
const WITHOUT_EFFECT: [&str; 5] = ["GET", "HEAD", "OPTIONS", "PUT", "DELETE"];

/// The gateway settings included in the terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest body of a protected request without a key header.
    pub max_request_body: ByteSize,
    /// The largest body of a request with a key header.
    pub max_keyed_body: ByteSize,
    /// The source of upstream responses.
    pub answers_from: ResponseSource,
}

impl From<&GatewaySettings> for Limits {
    fn from(settings: &GatewaySettings) -> Self {
        Self {
            max_request_body: settings.max_request_body,
            max_keyed_body: settings.max_keyed_body,
            answers_from: settings.answers_from,
        }
    }
}

/// The terms of all operations.
#[derive(Clone, Debug, Serialize)]
pub struct PublishedTerms {
    methods: [&'static str; 2],
    #[serde(skip_serializing_if = "Option::is_none")]
    max_request_body_bytes: Option<u64>,
    /// The limit without a key header, if it is lower.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_searched_body_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answers_from: Option<&'static str>,
    operations: Vec<OperationTerms>,
    /// The terms of unlisted routes, if they are protected.
    #[serde(skip_serializing_if = "Option::is_none")]
    unlisted: Option<OperationTerms>,
    not_honoured: Exclusions,
    /// Whether a retry with a refreshed credential is refused.
    #[serde(skip)]
    compares_credentials: bool,
}

/// Where a key has no effect.
#[derive(Clone, Debug, Serialize)]
struct Exclusions {
    methods: [&'static str; 5],
    /// Operations that are exempt or in shadow mode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    operations: Vec<String>,
    /// The routes of those operations.
    #[serde(skip)]
    routes: Vec<String>,
    unlisted_routes: bool,
    /// The response header that marks an ignored key on unlisted routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    unlisted_marker: Option<&'static str>,
}

/// The terms of one operation.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct OperationTerms {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    method: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    profile: &'static str,
    header: Header,
    scope: Scope,
    replay: Replay,
    #[serde(rename = "retention_ms")]
    retention: RetentionTerms,
    concurrency: Refusal,
    mismatch: Mismatch,
    unknown: Unknown,
    /// Whether a response is sent before it is stored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stream: bool,
    /// `"early"` if a successful response may precede its commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    respond: Option<&'static str>,
    /// How long a duplicate waits before it gets the `concurrency` error.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait_ms: Option<u64>,
    answer_within_ms: u64,
    max_execution_ms: u64,
    error_body: &'static str,
    #[serde(skip)]
    media_type: String,
    #[serde(skip)]
    redelivery: crate::config::Redelivery,
    /// The request headers that every response repeats.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    echo_headers: Vec<String>,
}

/// How a request supplies its key.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = HeaderTerms)]
struct Header {
    /// The fields that form the key. If set, key headers are ignored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    natural_key: Vec<String>,
    names: Vec<String>,
    /// The fields that may hold the key instead of a header.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    key_from: Vec<String>,
    /// The header that holds the key of a request without any other.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallback: Option<String>,
    required: bool,
    key_max_bytes: usize,
    quoted: bool,
    /// Whether responses echo the key.
    echoed: bool,
}

/// The scope within which a key is unique.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = ScopeTerms)]
struct Scope {
    /// `"operation"`: every operation has a key space of its own. `"account"`: it shares one with
    /// others, and a key belongs to the operation that used it first.
    per: &'static str,
    /// The error for reusing a key with another operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    mismatch: Option<Refusal>,
    isolate: &'static str,
    fields: Vec<String>,
}

/// The response to a retry of a completed request.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = ReplayTerms)]
struct Replay {
    mode: &'static str,
    marker: &'static str,
    expires: &'static str,
    max_snapshot_bytes: u64,
    /// Additional replayed headers.
    headers: Vec<String>,
    /// Overrides of the default status handling.
    #[schema(value_type = Object)]
    store: Map<String, Value>,
    /// Whether the effect of a 308 depends on its `Location`.
    #[serde(skip)]
    doubts_308: bool,
    /// Further overrides for callers without an API key or a JWT that oncegate verifies.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = Object)]
    store_unverified: Map<String, Value>,
    /// The conditions on a response body that `release` the key or leave the outcome `unknown`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schema(value_type = Object)]
    store_by_body: Map<String, Value>,
}

/// Retention in milliseconds from completion, or `forever`.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(untagged)]
enum RetentionTerms {
    Milliseconds(u64),
    Text(&'static str),
}

/// An error response generated by the gateway.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[schema(as = RefusalTerms)]
struct Refusal {
    status: u16,
    code: &'static str,
}

/// How key reuse is detected and reported.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = MismatchTerms)]
struct Mismatch {
    #[serde(flatten)]
    refusal: Refusal,
    /// Fields that may differ between retries.
    ignore: Vec<String>,
    /// If set, the only fields compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    only: Option<Vec<String>>,
    /// Additional compared headers.
    headers: Vec<String>,
}

/// How an unknown outcome is handled.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[schema(as = UnknownTerms)]
struct Unknown {
    on_unknown: &'static str,
    /// For how long an unfinished request is resent, even if its client never retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    resume_for_ms: Option<u64>,
    #[serde(flatten)]
    refusal: Refusal,
}

impl PublishedTerms {
    /// Builds the terms from a policy and, if known, the gateway's limits.
    pub fn of(policy: &Policy, limits: Option<Limits>) -> Self {
        let keyed = policy.protect == Protect::Keyed && policy.defaults().mode == Mode::Enforce;
        let operations = || policy.listed();
        let enforced = operations().filter(|operation| operation.is_enforced());
        let unenforced = || operations().filter(|operation| !operation.is_enforced());
        let answers_from = limits.map(|limits| limits.answers_from).unwrap_or_default();
        let of = |operation: &OperationSettings| {
            let (mut terms, auth) = (OperationTerms::of(operation, answers_from), &policy.auth);
            if operation.callers.have_own_keys(auth) {
                terms.scope.isolate = "credential";
            }
            if auth.delegates() || auth.names_callers() || operation.callers.tenant.is_some() {
                terms.replay.store_unverified = statuses::unverified(operation, answers_from);
            }
            terms
        };
        Self {
            methods: METHODS,
            max_request_body_bytes: limits.map(|limits| limits.max_keyed_body.as_u64()),
            max_searched_body_bytes: limits
                .filter(|limits| limits.max_request_body < limits.max_keyed_body)
                .map(|limits| limits.max_request_body.as_u64()),
            answers_from: limits.map(|limits| match limits.answers_from {
                ResponseSource::Application => "application",
                ResponseSource::Proxy => "proxy",
            }),
            operations: enforced.map(of).collect(),
            unlisted: keyed.then(|| of(policy.defaults())),
            not_honoured: Exclusions {
                methods: WITHOUT_EFFECT,
                operations: unenforced().map(|operation| operation.name.clone()).collect(),
                routes: unenforced()
                    .filter_map(|operation| Some(operation.route.as_ref()?.to_string()))
                    .collect(),
                unlisted_routes: !keyed,
                unlisted_marker: (!keyed).then_some("Idempotency-Status: ignored"),
            },
            compares_credentials: matches!(
                policy.auth.rotation(),
                Some(Rotation::Rotating | Rotation::Mixed)
            ),
        }
    }

    /// The terms as a JSON document.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).expect("terms are strings, numbers and lists of them")
    }
}

/// The terms of one operation as JSON, whether or not it is enforced.
pub(crate) fn of_operation(operation: &OperationSettings) -> OperationTerms {
    OperationTerms::of(operation, ResponseSource::default())
}

impl OperationTerms {
    fn of(operation: &OperationSettings, answers_from: ResponseSource) -> Self {
        // Destructure exhaustively, so that each new setting forces a decision on publishing it.
        let OperationSettings {
            name,
            route,
            required: _,
            keys: _,
            has_fallback_header: _,
            headers: _,
            key_max: _,
            // Clients observe the lease only through Retry-After.
            lease: _,
            answer_within,
            max_execution,
            on_unknown: _,
            retention,
            // Applies only to the claims API, which reports it in errors.
            retention_min: _,
            fingerprint: _,
            store: _,
            store_headers: _,
            max_snapshot: _,
            indeterminate_status: _,
            // Internal to the gateway and the upstream.
            forward: _,
            idempotent_downstream: _,
            isolate: _,
            scope: _,
            scope_by: _,
            profile: _,
            quoted_keys: _,
            echo_key: _,
            style,
            replay: _,
            mode: _,
            ignored: _,
            stream: _,
            timing: _,
            body_rules: _,
            echo: _,
            redelivery: _,
            money: _,
            // Not published.
            aliases: _,
            former_names: _,
            is_exempt: _,
            service: _,
            callers: _,
            compress: _,
            second_approval: _,
            references: _,
            searched_fields: _,
            lacks_references: _,
            reconcile: _,
            digest: _,
        } = operation;
        Self {
            name: route.is_some().then(|| name.clone()),
            method: route.as_ref().map(|route| route.method().to_string()),
            path: route.as_ref().map(|route| route.path().to_owned()),
            profile: operation.profile.name(),
            header: Header::of(operation),
            scope: Scope::of(operation),
            replay: Replay::of(operation, answers_from),
            retention: RetentionTerms::of(*retention),
            concurrency: Refusal::of(Code::KeyInProgress, Code::KeyInProgress.status(), operation),
            mismatch: Mismatch::of(operation),
            unknown: Unknown::of(operation),
            stream: operation.stream,
            respond: operation.timing.early.then_some("early"),
            wait_ms: Some(operation.timing.wait.get()).filter(|wait| *wait > 0),
            answer_within_ms: answer_within.get(),
            max_execution_ms: max_execution.get(),
            redelivery: operation.redelivery,
            echo_headers: operation.echo.names().iter().map(spelled).collect(),
            error_body: style.errors.name(),
            media_type: style.errors.media_type().to_str().unwrap_or_default().to_owned(),
        }
    }

    /// The problems that the gateway can return, grouped by status.
    fn refusals(&self) -> Vec<(u16, Vec<Code>)> {
        let mut codes = vec![
            (self.mismatch.refusal.status, Code::KeyReused),
            (self.unknown.refusal.status, Code::OutcomeIndeterminate),
        ];
        let other_operation = self.scope.mismatch;
        codes.extend(other_operation.map(|refusal| (refusal.status, Code::OperationMismatch)));
        codes.extend(
            [
                Code::KeyMalformed,
                Code::KeyTooLong,
                Code::Unauthenticated,
                Code::BodyTimeout,
                Code::KeyInProgress,
                Code::ResponseNotReplayable,
                Code::BodyTooLarge,
                Code::RateLimited,
                Code::QuotaExceeded,
                Code::UpstreamUnreachable,
                Code::OutcomeUnknownReset,
                Code::ShardUnavailable,
                Code::ConfigMismatch,
                Code::OutcomeUnknown,
                Code::OutcomePending,
            ]
            .map(|code| (self.redelivery.status(code).unwrap_or(code.status()).as_u16(), code)),
        );
        if self.header.required {
            codes.push((Code::KeyMissing.status().as_u16(), Code::KeyMissing));
        }
        if self.replay.mode == "redirect" {
            codes.push((Code::ReplayRedirect.status().as_u16(), Code::ReplayRedirect));
        }
        codes.sort_by_key(|(status, _)| *status);
        let statuses = codes.chunk_by(|(one, _), (other, _)| one == other);
        statuses.map(|it| (it[0].0, it.iter().map(|(_, code)| *code).collect())).collect()
    }
}

impl Header {
    fn of(operation: &OperationSettings) -> Self {
        let OperationSettings { required, keys, headers, key_max, quoted_keys, echo_key, .. } =
            operation;
        let natural = !keys.natural.is_empty();
        let member = |field: &Source| match field {
            Source::Field(Field::Json(pointer)) => pointer.to_string(),
            field => field.to_string(),
        };
        Self {
            names: headers.iter().filter(|_| !natural).map(spelled).collect(),
            natural_key: operation.keys.natural.iter().map(member).collect(),
            key_from: operation.keys.client.iter().map(Source::to_string).collect(),
            fallback: (operation.has_fallback_header && !natural)
                .then(|| spelled(&FALLBACK_KEY_HEADER)),
            required: *required || natural,
            key_max_bytes: match keys.natural.as_slice() {
                [] => *key_max,
                members => members.len() * NATURAL_VALUE_BYTES_MAX,
            },
            quoted: *quoted_keys && !natural,
            echoed: *echo_key && !natural,
        }
    }
}

impl Scope {
    fn of(operation: &OperationSettings) -> Self {
        let OperationSettings { isolate, scope, style, .. } = operation;
        let mismatch = |code| Refusal::of(code, style.mismatch_status, operation);
        let (per, other_operation) = match scope {
            KeyScope::Route => ("operation", None),
            KeyScope::Account => ("account", Some(mismatch(Code::OperationMismatch))),
        };
        Self {
            per,
            mismatch: other_operation,
            isolate: match isolate {
                Isolate::Tenant => "tenant",
                Isolate::Credential => "credential",
            },
            fields: operation.scope_by.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Replay {
    fn of(operation: &OperationSettings, answers_from: ResponseSource) -> Self {
        let OperationSettings { replay, max_snapshot, store_headers, .. } = operation;
        Self {
            mode: replay.name(),
            marker: "Idempotent-Replayed: true",
            expires: "Idempotency-Expires",
            max_snapshot_bytes: max_snapshot.as_u64(),
            headers: store_headers.iter().map(spelled).collect(),
            store: statuses::overrides(operation, answers_from),
            doubts_308: ruling_status(&operation.store, 308, operation.money) != 308,
            store_unverified: Map::new(),
            store_by_body: operation
                .body_rules
                .as_ref()
                .map(|it| it.published())
                .unwrap_or_default(),
        }
    }
}

impl Mismatch {
    fn of(operation: &OperationSettings) -> Self {
        let OperationSettings { fingerprint, style, .. } = operation;
        let places = |places: &[_]| places.iter().map(ToString::to_string).collect();
        Self {
            refusal: Refusal::of(Code::KeyReused, style.mismatch_status, operation),
            ignore: operation.ignored_parts(),
            only: fingerprint.only_places().map(places),
            headers: fingerprint.headers().map(str::to_owned).collect(),
        }
    }
}

impl Unknown {
    fn of(operation: &OperationSettings) -> Self {
        let OperationSettings { on_unknown, indeterminate_status, .. } = operation;
        Self {
            on_unknown: match on_unknown {
                UnknownRule::FailClosed | UnknownRule::ResumeWithoutJournal => "fail_closed",
                UnknownRule::Takeover { .. } => "takeover",
                UnknownRule::Resume(_) => "resume",
                UnknownRule::Expire { .. } => "expire",
            },
            resume_for_ms: operation.resume_for().map(|it| it.get()),
            refusal: Refusal::of(Code::OutcomeIndeterminate, *indeterminate_status, operation),
        }
    }
}

impl Refusal {
    fn of(code: Code, usual: StatusCode, operation: &OperationSettings) -> Self {
        let status = operation.redelivery.status(code).unwrap_or(usual).as_u16();
        Self { status, code: code.name() }
    }
}

impl RetentionTerms {
    fn of(retention: Retention) -> Self {
        match retention {
            Retention::For(span) => Self::Milliseconds(span.get()),
            Retention::Forever => Self::Text("forever"),
        }
    }

    fn text(self) -> String {
        match self {
            Self::Milliseconds(span) => wording::duration(span),
            Self::Text(text) => text.to_owned(),
        }
    }
}

/// Formats a header name in title case.
fn spelled(name: &HeaderName) -> String {
    let words = name.as_str().split('-').map(|word| {
        let mut letters = word.chars();
        let first = letters.next().map(|letter| letter.to_ascii_uppercase());
        first.into_iter().chain(letters).collect::<String>()
    });
    words.collect::<Vec<_>>().join("-")
}
