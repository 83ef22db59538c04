//! Every setting of an operation.

use std::sync::Arc;

use axum::response::Response;
use bytesize::ByteSize;
use http::{HeaderName, StatusCode};
use protocol::fingerprint::Rules;
use protocol::policy::{Effect, StoreRules};
use protocol::record::Retention;
use protocol::{Millis, RecordPolicy};

use super::body_rules::BodyRules;
use super::callers::Callers;
use super::echo::EchoHeaders;
use super::fingerprint::Ignored;
use super::natural::KeyFields;
use super::redelivery::Redelivery;
use super::references::Reference;
use super::scope_by::Source;
use super::timing::ResponseTiming;
use crate::config::reconcile::Reconcile;
use crate::config::{
    Field, Forward, Isolate, KeyForwarding, KeyScope, Mode, Profile, ReplayMode, Route,
    SettingsDigest, UnknownRule,
};
use crate::problem::{Problem, Style};
use crate::protocols::Protocol;

/// The header that holds the key of a request without any other, unless `headers` is set.
pub(crate) static FALLBACK_KEY_HEADER: HeaderName = HeaderName::from_static("x-idempotency-key");

/// The effective settings of one operation, or of unlisted routes, after applying `[defaults]`, the
/// profile and `money`.
#[derive(Clone, Debug)]
pub struct OperationSettings {
    /// Its name, a part of its records' names. Empty only for the settings of unlisted routes.
    pub(crate) name: String,
    /// The route to match; `None` only for the settings of unlisted routes.
    pub route: Option<Route>,
    /// Whether a request without a key is refused.
    pub(crate) required: bool,
    /// The key headers; never empty.
    pub(crate) headers: Vec<HeaderName>,
    /// Maximum key length in bytes.
    pub(crate) key_max: usize,
    /// How long a lease lasts, at least [`protocol::lease::LEASE_MIN`].
    pub(crate) lease: Millis,
    /// The response timeout for clients.
    pub(crate) answer_within: Millis,
    /// How long an execution may take, at least `lease`.
    pub(crate) max_execution: Millis,
    /// How an unknown outcome is handled.
    pub(crate) on_unknown: UnknownRule,
    /// Whether all downstreams deduplicate by key, so a request can safely be resent.
    pub(crate) idempotent_downstream: bool,
    /// How long outcomes are kept.
    pub(crate) retention: Retention,
    /// The shortest retention that a caller of the claims API may ask for.
    pub(crate) retention_min: Millis,
    /// Which parts of a request are fingerprinted.
    pub(crate) fingerprint: Rules,
    /// How each upstream status is handled.
    pub(crate) store: StoreRules,
    /// Response headers stored in addition to the defaults.
    pub(crate) store_headers: Vec<HeaderName>,
    /// The largest response body that is kept.
    pub(crate) max_snapshot: ByteSize,
    /// The status of `outcome-indeterminate`: 409 or 503.
    pub(crate) indeterminate_status: StatusCode,
    /// The caller information forwarded to the upstream.
    pub(crate) forward: Forward,
    /// Whose keys share a key space.
    pub(crate) isolate: Isolate,
    /// Whether keys are scoped to the operation or the account.
    pub(crate) scope: KeyScope,
    /// The request fields that partition the key space.
    pub(crate) scope_by: Vec<Source>,
    /// The set of defaults behind these settings.
    pub(crate) profile: Profile,
    /// Whether a key header must hold an RFC 9651 String, in quotes.
    pub(crate) quoted_keys: bool,
    /// Whether responses echo the key in `Idempotency-Key`.
    pub(crate) echo_key: bool,
    /// The format of error responses.
    pub(crate) style: Style,
    /// The response to a retry of a completed request.
    pub(crate) replay: ReplayMode,
    /// Whether the gateway enforces idempotency or only observes.
    pub(crate) mode: Mode,
    /// The other routes of its handler.
    pub(crate) aliases: Vec<Route>,
    /// Its other names as workers send them, if it has the setting.
    pub(crate) former_names: Option<Vec<String>>,
    /// Whether `protect` is false, so that keys have no effect.
    pub(crate) is_exempt: bool,
    /// `natural_key` and `key_from`.
    pub(crate) keys: KeyFields,
    /// Whether it reads [`FALLBACK_KEY_HEADER`].
    pub(crate) has_fallback_header: bool,
    /// The parts of a request's context in which a retry may differ.
    pub(crate) ignored: Vec<Ignored>,
    /// Whether releasing or forgetting a record needs two operators.
    pub(crate) second_approval: bool,
    /// Whether `money` is set.
    pub(crate) money: bool,
    /// Whether a successful response reaches the client as it arrives.
    pub(crate) stream: bool,
    /// `respond` and `wait`.
    pub(crate) timing: ResponseTiming,
    /// Whether the gateway compresses protected responses.
    pub(crate) compress: bool,
    /// The rules of `store` that read the response body.
    pub(crate) body_rules: Option<Arc<BodyRules>>,
    pub(crate) echo: EchoHeaders,
    pub(crate) redelivery: Redelivery,
    pub(crate) callers: Callers,
    /// The only service that the operation applies to.
    pub(crate) service: Option<String>,
    /// The request fields stored for operators.
    pub(crate) references: Vec<Reference>,
    /// Those fields and the parameters of its route, by all of which a search finds a record.
    pub(crate) searched_fields: Vec<Reference>,
    /// Whether it moves money, and nothing says which order a record belongs to.
    pub(crate) lacks_references: bool,
    /// How to look up an indeterminate request.
    pub(crate) reconcile: Option<Arc<Reconcile>>,
    /// Changes with any of the settings above.
    pub(crate) digest: SettingsDigest,
}

impl OperationSettings {
    pub(in crate::config) fn is_observed(&self) -> bool {
        self.mode == Mode::Shadow
    }

    /// Whether the derived key is the same for every generation.
    pub(crate) fn is_key_scoped(&self) -> bool {
        self.forward.key == KeyForwarding::Scoped
    }

    pub(crate) fn is_webhook(&self) -> bool {
        self.profile == Profile::Webhook
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.profile.protocol()
    }

    /// The policy stored with this operation's records.
    pub(crate) fn record_policy(&self) -> RecordPolicy {
        RecordPolicy {
            retention: self.retention,
            on_unknown: self.on_unknown.stored(),
            max_execution: self.max_execution,
            expires_unknown: false,
        }
    }

    /// The headers that determine a request's key and sub-account.
    pub(crate) fn read_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers.iter().chain(self.scope_by.iter().filter_map(Source::header))
    }

    /// Whether it is neither exempt nor in shadow mode.
    pub(crate) fn is_enforced(&self) -> bool {
        !self.is_exempt && !self.is_observed()
    }

    /// Whether `scope_by` reads the header `name`.
    pub(crate) fn scopes_by_header(&self, name: &HeaderName) -> bool {
        self.scope_by.iter().any(|source| source.header() == Some(name))
    }

    /// Every header that may hold the key, in order of precedence.
    pub(crate) fn key_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers.iter().chain(self.has_fallback_header.then_some(&FALLBACK_KEY_HEADER))
    }

    /// Whether `name` is one of the [key headers](Self::key_headers).
    pub(crate) fn reads_key_in(&self, name: &(impl AsRef<str> + ?Sized)) -> bool {
        self.key_headers().any(|own| own == name.as_ref())
    }

    /// Whether a request that may have run can be sent again, because the API knows its key.
    pub(crate) fn relies_on_forwarded_key(&self) -> bool {
        let releases_failure = || {
            let mut rules = self.store.entries();
            rules.any(|(statuses, effect)| statuses.starts_with('5') && effect == Effect::Release)
        };
        matches!(self.on_unknown, UnknownRule::Takeover { .. })
            || self.reconcile.as_ref().is_some_and(|lookup| lookup.release.is_some())
            || (self.idempotent_downstream && releases_failure())
    }

    /// Renders a problem for a client of the gateway or of middleware.
    pub(crate) fn render_problem(&self, problem: Problem) -> Response {
        self.style.render(self.redelivery.adapt(problem))
    }

    /// The value of `fingerprint.ignore`.
    pub(crate) fn ignored_parts(&self) -> Vec<String> {
        let places = self.fingerprint.ignored_places().iter().map(ToString::to_string);
        places.chain(self.ignored.iter().map(ToString::to_string)).collect()
    }

    /// Whether its records are in the search index. That nearly doubles their size, so a route's
    /// parameters alone put them there only if it moves money.
    pub(crate) fn is_indexed(&self) -> bool {
        !self.references.is_empty() || (self.money && !self.searched_fields.is_empty())
    }

    /// Whether a key or a reference is in a protobuf message.
    pub(crate) fn reads_protobuf(&self) -> bool {
        let references = self.references.iter().map(|it| &it.field);
        references.chain(&self.keys.client).any(Source::is_proto)
    }

    /// Whether record names depend on a field of a GraphQL operation.
    pub(crate) fn names_by_graphql(&self) -> bool {
        let sources = self.scope_by.iter().chain(&self.keys.natural);
        let mut fields = sources.chain(&self.keys.client).filter_map(Source::field);
        self.protocol().nests_json() && fields.any(|field| matches!(field, Field::Json(_)))
    }
}
