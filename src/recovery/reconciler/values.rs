//! Reads the values for a lookup from a record, and works out what its answer can prove.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use protocol::reconcile::{Attribution, SearchedKey};
use protocol::record::Generation;
use protocol::{RecordName, Scope};

use super::targets::Target;
use crate::config::policy::reserved::ANONYMOUS_CREDENTIAL;
use crate::config::reconcile::{KeyKind, Placeholder};
use crate::config::{Field, normalize_path};
use crate::recovery::quarantine::is_name_shared;
use crate::request::context::account_headers;
use crate::request::details::{Details, client_key, is_exact};
use crate::schemes::ClusterPolicy;

const OTHER_VALUES: &str =
    "not found, but the API may have received other values; use {upstream_key}";

const UNKNOWN_ACCOUNT: &str =
    "not found, but the record does not say whether its request named an account in a header";

const DECORATED_SEGMENT: &str =
    "not found, but the API may have removed a format or a ; parameter from the value in the path";

const WHOLE_FLOAT: &str = "not found, but the request has a whole number with a fraction or an \
                           exponent, such as 7.0, which the API may have read as an integer";

const FORMATS: [&str; 6] = ["json", "xml", "html", "js", "turbo_stream", "api"];

/// A record's values for placeholders.
#[derive(Clone, Debug, Default)]
pub(super) struct Values {
    pub(super) key: Option<String>,
    pub(super) upstream_key: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) request_id: Option<String>,
    pub(super) path: Option<String>,
    pub(super) references: BTreeMap<String, String>,
    pub(super) attribution: Attribution,
    /// Why a miss proves nothing, if that is so.
    pub(super) doubt: Option<String>,
    /// Whether a miss also holds for the generations that a backup lacks.
    pub(super) spans_generations: bool,
}

impl Values {
    /// Fails if the target's lookup cannot search for the record's request.
    pub(super) fn of(
        policy: &ClusterPolicy,
        target: &Target,
        name: &RecordName,
        generation: &Generation,
    ) -> Result<Self, String> {
        let details = Details::of(name, generation);
        let path = details.routed_path();
        let (key, kind) = match generation.print.details() {
            None => (client_key(name), None),
            Some(_) if details.is_key_scoped => (details.key, Some(KeyKind::Scoped)),
            Some(_) if details.is_key_derived => (details.key, Some(KeyKind::Derived)),
            Some(_) if details.is_key_natural => (details.key, Some(KeyKind::Natural)),
            Some(_) => (details.key, Some(KeyKind::Client)),
        };
        let (scope, _) = name.parts().ok_or("the record's name is malformed")?;
        let checked = target.rule.check_record(&scope, kind);
        checked.map_err(|flaw| format!("the lookup decides nothing: {flaw}"))?;

        let is_respelled = details.upstream_key.is_some() && details.upstream_key != key;
        // A takeover forwards the retry, which may differ wherever the fingerprint does not look.
        // So may a lost cluster's request, for which a held one stands.
        let was_taken_over = generation.attempts > 1 || generation.is_held();
        let may_differ = |was_retried: bool| {
            target.settings.request.placeholders().any(|it| match target.settings.field(it) {
                Some(Field::Header(_)) => was_retried,
                Some(_) => was_retried && !generation.print.rules().are_default(),
                None => *it == Placeholder::Key && is_respelled && !target.quoted_keys,
            })
        };
        let is_derived = kind.is_none_or(|kind| kind == KeyKind::Derived);
        // Only the gateway and middleware send the ID upstream, and a takeover sends another one.
        let id_was_sent = details.upstream_key.is_some() && !was_taken_over;
        // Positions refer to the route, which matches the normalized path.
        let path = path.filter(|path| is_exact(path)).map(normalize_path);
        let parameters = target.settings.parameters().filter_map(|(name, parameter)| {
            Some((name.to_owned(), parameter.value(path.as_ref()?)?))
        });
        let sends_whole_float = target.settings.request.placeholders().any(|it| match it {
            Placeholder::Reference(name) => details.whole_floats.contains(name.as_str()),
            _ => false,
        });
        let references = details.references.into_iter().map(|it| (it.0.into(), it.1.into()));
        let references = references.chain(parameters).collect();

        let missing_account = missing_account(target, generation, details.method.is_some());
        let usual = target.rule.attribution(kind);
        let mut attribution = Attribution {
            names_account: missing_account.is_none(),
            // A webhook has one sender, although it is not authenticated here.
            is_name_shared: !target.is_webhook && is_name_shared(policy, name, generation),
            has_other_callers: usual.has_other_callers || has_own_name(target, &scope),
            ..usual
        };
        let doubt = match attribution.trusts_miss() {
            true if sends_whole_float => Some(WHOLE_FLOAT.to_owned()),
            true => may_differ(was_taken_over).then(|| OTHER_VALUES.to_owned()),
            false => missing_account,
        };
        // A miss may be in the wrong account, but a hit by a key that includes it cannot be.
        attribution.names_account |=
            attribution.key == SearchedKey::Scoped && is_scoped_by_account(target, generation);
        let mut values = Self {
            attribution,
            doubt,
            spans_generations: !may_differ(true)
                && target.settings.spans_generations(kind.unwrap_or(KeyKind::Derived)),
            key,
            // No API has seen the key that is derived from a held generation.
            upstream_key: details.upstream_key.filter(|_| !(is_derived && generation.is_held())),
            tenant: Some(scope.tenant),
            request_id: details.request_id.clone().filter(|_| id_was_sent),
            path,
            references,
        };
        if values.doubt.is_none() && values.has_decorated_segment(target) {
            values.doubt = Some(DECORATED_SEGMENT.to_owned());
        }
        Ok(values)
    }

    /// Whether the lookup sends a path segment of which a framework may have removed a part.
    /// Servlet containers remove `;jsessionid=1`, and Rails removes `.json`.
    fn has_decorated_segment(&self, target: &Target) -> bool {
        let is_segment = |placeholder: &&Placeholder| match placeholder {
            Placeholder::Reference(name) => name.starts_with("path:"),
            other => matches!(other, Placeholder::PathSegment(_)),
        };
        let segments = target.settings.request.placeholders().filter(is_segment);
        segments.filter_map(|it| self.get(it).ok()).any(|value| {
            let format = value.rsplit_once('.').map(|(_, format)| format);
            value.contains(';') || format.is_some_and(|it| FORMATS.contains(&it))
        })
    }

    /// Fails unless the record has every value that the target's lookup sends.
    pub(super) fn require_all(self, target: &Target) -> Result<Self, String> {
        let mut sent = target.settings.request.placeholders();
        sent.try_for_each(|it| match it {
            Placeholder::Secret(_) | Placeholder::Random => Ok(()),
            _ => self.get(it).map(drop),
        })?;
        Ok(self)
    }

    /// Fails for a missing or truncated value, which would look up a different request.
    pub(super) fn get(&self, placeholder: &Placeholder) -> Result<String, String> {
        let segment = |position: usize| {
            let segment = self.path.as_ref()?.split('/').nth(position)?;
            Some(percent_decode_str(segment).decode_utf8().ok()?.into_owned())
        };
        let (name, value) = match placeholder {
            Placeholder::Key => ("key", self.key.clone()),
            Placeholder::UpstreamKey => ("upstream_key", self.upstream_key.clone()),
            Placeholder::Tenant => ("tenant", self.tenant.clone()),
            Placeholder::RequestId => ("request_id", self.request_id.clone()),
            Placeholder::PathSegment(position) => ("path", segment(*position)),
            Placeholder::Reference(name) => (name.as_str(), self.references.get(name).cloned()),
            Placeholder::Secret(_) | Placeholder::Random | Placeholder::Response(_) => {
                ("value", None)
            }
        };
        let value = value.filter(|value| !value.is_empty() && is_exact(value));
        value.ok_or_else(|| format!("the record has no complete {name}"))
    }
}

/// Why the lookup may search another account than the request has, if it may.
fn missing_account(target: &Target, generation: &Generation, is_http: bool) -> Option<String> {
    let Some(headers) = account_headers(generation.print.context()) else {
        // Workers and webhooks have no context, and neither has a record of an earlier release.
        let is_unknown = is_http && !target.is_webhook && !target.rule.selects_key();
        return is_unknown.then(|| UNKNOWN_ACCOUNT.to_owned());
    };
    let name = headers.into_iter().find(|name| !target.rule.covers_header(name))?;
    Some(format!(
        "not found, but the request had the account header {name}; list \"header:{name}\" in \
         \"references\", and use it in the lookup"
    ))
}

/// Whether the record's name includes each account header that the lookup lacks.
fn is_scoped_by_account(target: &Target, generation: &Generation) -> bool {
    let is_known =
        |name: &String| target.rule.covers_header(name) || target.rule.scopes_by_header(name);
    account_headers(generation.print.context()).is_some_and(|names| names.iter().all(is_known))
}

/// Whether the record belongs to one of several callers, as middleware's do under any policy.
fn has_own_name(target: &Target, scope: &Scope) -> bool {
    let is_sender = |name: &str| target.is_webhook && name == ANONYMOUS_CREDENTIAL;
    scope.credential.as_deref().is_some_and(|name| !is_sender(name))
}
