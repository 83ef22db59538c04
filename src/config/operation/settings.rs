//! Every setting of an operation.

use std::ops::Deref;
use std::sync::Arc;

use axum::response::Response;
use http::HeaderName;
use protocol::policy::Effect;
use protocol::record::OnUnknown;

use super::body_rules::BodyRules;
use super::callers::Callers;
use super::echo::EchoHeaders;
use super::expiry::Expiry;
use super::fingerprint::{self, Ignored};
use super::natural::{self, KeyFields};
use super::profile::{self, GRAPHQL, JSON_RPC, NEXTJS, WEBHOOK};
use super::redelivery::Redelivery;
use super::references::{self, Reference};
use super::resume::{self, Resume};
use super::scope_by::{Source, scope_by};
use super::timing::ResponseTiming;
use crate::config::reconcile::{self, Reconcile};
use crate::config::syntax::section::Section;
use crate::config::{Field, Operation, Route, SettingsDigest};
use crate::problem::Problem;
use crate::protocols::Protocol;

/// The header that holds the key of a request without any other, unless `headers` is set.
pub(crate) static FALLBACK_KEY_HEADER: HeaderName = HeaderName::from_static("x-idempotency-key");

/// The settings of one operation, or of `[defaults]`. New settings belong here.
#[derive(Clone, Debug)]
pub(crate) struct OperationSettings {
    /// The settings that library users see. They can build it as a literal, so it gets no fields.
    pub(crate) view: Operation,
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
    /// Whether the derived key is the same for every generation (`forward.key = "scoped"`).
    pub(crate) is_key_scoped: bool,
    pub(crate) scope_by: Vec<Source>,
    /// The parts of a request's context in which a retry may differ.
    pub(crate) ignored: Vec<Ignored>,
    /// Whether releasing or forgetting a record needs two operators.
    pub(crate) second_approval: bool,
    /// Whether `money` is set.
    pub(crate) money: bool,
    /// Whether the profile is `webhook`.
    pub(crate) webhook: bool,
    pub(crate) protocol: Protocol,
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
    /// Set by `on_unknown = "resume"`.
    pub(crate) resume: Option<Resume>,
    /// Whether a stored policy has that setting without `journal`. Its handler's steps then run
    /// unrecorded, so neither a response nor a lookup shows that none of them has had an effect.
    pub(crate) lacks_journal: bool,
    /// Set by `on_unknown = "expire"`.
    pub(crate) expiry: Expiry,
    /// Changes with any of the settings above.
    pub(crate) digest: SettingsDigest,
}

impl OperationSettings {
    /// Whether it is neither exempt nor in shadow mode.
    pub(crate) fn is_enforced(&self) -> bool {
        !self.is_exempt && !self.is_observed()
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
        matches!(self.on_unknown, OnUnknown::Takeover { .. })
            || self.reconcile.as_ref().is_some_and(|lookup| lookup.release.is_some())
            || (self.idempotent_downstream && releases_failure())
    }

    /// Renders a problem for a client of the gateway or of middleware.
    pub(crate) fn render_problem(&self, problem: Problem) -> Response {
        self.style.render(self.redelivery.adapt(problem))
    }

    /// Reads all settings before failing, to report errors together.
    pub(crate) fn read(section: &Section<'_>, view: Option<Operation>) -> Option<Self> {
        let callers = Callers::read(section);
        let (keys, scope_by) = (KeyFields::read(section), scope_by(section));
        profile::lint_graphql(section, keys.as_ref().map_or(&[], |keys| &keys.client));
        profile::lint_json_rpc(section, keys.as_ref().map_or(&[], |keys| &keys.client));
        if let Some(keys) = &keys {
            profile::lint_resource_id(section, keys);
        }
        let approval = section.effective("second_approval", section.flag("second_approval"), false);
        let compress = section.effective("compress", section.flag("compress"), false);
        let stream = section.effective("stream", section.flag("stream"), false);
        let timing = ResponseTiming::read(section, view.as_ref());
        let references = references::read(section);
        let reconcile = reconcile::read(section, references.as_deref().unwrap_or_default());
        let route = view.as_ref().and_then(|view| view.route.as_ref());
        let searched_fields =
            references::with_parameters(references.as_deref().unwrap_or_default(), route);
        let names_order = !searched_fields.is_empty() || section.has("natural_key");
        let (body_rules, echo) = (BodyRules::read(section), EchoHeaders::read(section));
        let resume_options = resume::read_options(section);
        let lacks_journal = resume::lacks_journal(section);
        let money = section.flag("money").is_some_and(|money| money.value);
        // The strict profile would refuse the bare keys that clients send in the fallback header.
        let has_usual_header =
            view.as_ref().is_some_and(|it| it.headers == ["idempotency-key"] && !it.quoted_keys);
        let settings = Self {
            has_fallback_header: has_usual_header && !section.has("headers"),
            lacks_references: money && !section.has("references") && !names_order,
            searched_fields,
            body_rules,
            echo,
            redelivery: Redelivery::read(section),
            resume: None,
            lacks_journal,
            digest: SettingsDigest::UNKNOWN,
            expiry: view.as_ref().map(|view| Expiry::read(section, view)).unwrap_or_default(),
            view: view?,
            callers,
            aliases: Vec::new(),
            former_names: None,
            is_exempt: false,
            service: None,
            references: references?,
            reconcile: reconcile.filter(|_| !lacks_journal),
            keys: keys?,
            is_key_scoped: super::is_key_scoped(section),
            scope_by: scope_by?,
            ignored: fingerprint::ignored(section),
            second_approval: approval?.value,
            stream: stream?.value,
            timing: timing?,
            compress: compress?.value,
            money,
            webhook: section.is_text("profile", WEBHOOK),
            protocol: profile::protocol(section),
        };
        let settings =
            Self { resume: resume::read(section, &settings, resume_options), ..settings };
        natural::lint_form_redirect(section, &settings);
        super::lint::several_key_headers(section, &settings);
        Some(settings)
    }

    /// The value of `fingerprint.ignore`.
    pub(crate) fn ignored_parts(&self) -> Vec<String> {
        let places = self.fingerprint.ignored_places().iter().map(ToString::to_string);
        places.chain(self.ignored.iter().map(ToString::to_string)).collect()
    }

    /// The value of `profile`.
    pub(crate) fn profile_name(&self) -> &'static str {
        match self.protocol {
            Protocol::Graphql => GRAPHQL,
            Protocol::JsonRpc => JSON_RPC,
            Protocol::ServerAction => NEXTJS,
            Protocol::Http if self.webhook => WEBHOOK,
            Protocol::Http => self.profile.name(),
        }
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
        self.protocol.nests_json() && fields.any(|field| matches!(field, Field::Json(_)))
    }
}

impl Deref for OperationSettings {
    type Target = Operation;

    fn deref(&self) -> &Operation {
        &self.view
    }
}
