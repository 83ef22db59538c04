//! Reads an operation's `reconcile` table: how to ask the API whether a request executed.
//!
//! An invalid setting is reported and replaced by its default. Any report rejects the policy.

mod checks;
mod identity;
mod predicate;
mod process;
mod sharing;
mod status;
mod template;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Uri};
use protocol::Millis;
use protocol::fields::JsonPointer;
use protocol::policy::check_stored_header;
use protocol::reconcile::ReleasePolicy;
use serde::de::IgnoredAny;
use toml::de::DeValue;

pub(super) use self::checks::check_lookups;
pub(crate) use self::identity::{KeyKind, LookupRule, tenants_with_strangers};
pub(crate) use self::predicate::{Condition, Test};
pub(crate) use self::process::ReconcilerSettings;
use self::sharing::Signature;
pub(crate) use self::status::StatusMapping;
use self::template::Usage;
pub(crate) use self::template::{Placeholder, Template};
use super::operation::references::Reference;
use super::operation::scope_by::{Field, Source, one_member};
use super::route::{PathParameter, Route};
use super::syntax::section::Section;

const SECOND: Millis = Millis::from_secs(1);
const YEAR: Millis = Millis::from_secs(365 * 86_400);

/// Well within the 24 hours for which APIs commonly remember an idempotency key.
const MAX_AGE: Millis = Millis::from_secs(12 * 3600);

/// The reconciler settings of one operation.
#[derive(Debug, PartialEq)]
pub(crate) struct Reconcile {
    pub(crate) request: LookupRequest,
    pub(crate) found: Vec<Condition>,
    pub(crate) not_found: Vec<Condition>,
    pub(crate) not_found_status: Vec<u16>,
    pub(crate) response: ResponseMapping,
    /// The user's declaration that a reference of the lookup is paid at most once.
    pub(crate) is_unique: bool,
    /// `None` if keys are never released.
    pub(crate) release: Option<ReleasePolicy>,
    /// Lookups per second on each node, and also the most that may be in flight.
    pub(crate) rate: u32,
    /// Whether the policy states `rate`, which then also limits the lookups of new keys in a
    /// quarantine.
    pub(crate) has_own_rate: bool,
    pub(crate) timeout: Millis,
    /// Older requests are left to an operator, because the API may have forgotten them.
    pub(crate) max_age: Millis,
    /// The operation's references and its route's parameters, which placeholders may name.
    references: Vec<Reference>,
    signature: Signature,
}

#[derive(Debug, PartialEq)]
pub(crate) struct LookupRequest {
    pub(crate) method: Method,
    pub(crate) url: Template,
    pub(crate) headers: Vec<(HeaderName, Template)>,
    pub(crate) body: Option<Template>,
}

/// Builds the stored response from the lookup's.
#[derive(Debug, PartialEq)]
pub(crate) struct ResponseMapping {
    /// False without a `response` table. Only the status is then stored.
    pub(crate) is_given: bool,
    pub(crate) status: StatusMapping,
    pub(crate) headers: Vec<(HeaderName, Template)>,
    pub(crate) body: BodyMapping,
}

#[derive(Debug, PartialEq)]
pub(crate) enum BodyMapping {
    /// One value, or the whole document.
    Value(Option<JsonPointer>),
    /// An object with these members.
    Object(Vec<(String, JsonPointer)>),
}

impl Reconcile {
    /// The request field that a placeholder stands for, if it is a reference.
    pub(crate) fn field(&self, placeholder: &Placeholder) -> Option<&Field> {
        self.source(placeholder)?.field()
    }

    /// Like [`Self::field`], but includes protobuf fields and route parameters.
    fn source(&self, placeholder: &Placeholder) -> Option<&Source> {
        let Placeholder::Reference(name) = placeholder else { return None };
        self.references.iter().find(|it| it.name == *name).map(|it| &it.field)
    }

    /// Whether the lookup sends a reference.
    pub(crate) fn sends_reference(&self) -> bool {
        let mut sources = self.request.placeholders().filter_map(|it| self.source(it));
        sources.any(|source| !matches!(source, Source::Path(_)))
    }

    /// The route's parameters, each with the name of its placeholder.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = (&str, &PathParameter)> {
        self.references.iter().filter_map(|reference| match &reference.field {
            Source::Path(parameter) => Some((&*reference.name, parameter)),
            _ => None,
        })
    }

    /// Whether any placeholder names a route's parameter.
    pub(crate) fn names_parameter(&self) -> bool {
        let stored = self.response.headers.iter().flat_map(|(_, value)| value.placeholders());
        let tested = self.found.iter().chain(&self.not_found).flat_map(Condition::placeholders);
        let mut all = self.request.placeholders().chain(stored).chain(tested);
        all.any(|it| matches!(self.source(it), Some(Source::Path(_))))
    }

    /// Whether its URL has `{random}`.
    pub(crate) fn has_random(&self) -> bool {
        self.request.placeholders().any(|it| *it == Placeholder::Random)
    }

    /// Whether the lookup finds a request whichever generation and attempt executed it, if the API
    /// receives keys of this kind. Only then does a miss say anything about a lost cluster.
    pub(crate) fn spans_generations(&self, key: KeyKind) -> bool {
        self.selectors().all(|placeholder| match placeholder {
            Placeholder::RequestId => false,
            Placeholder::UpstreamKey => key != KeyKind::Derived,
            other => !matches!(self.field(other), Some(Field::Header(_))),
        })
    }

    /// The values that a found request has: those that are sent, and those that `found` compares.
    fn selectors(&self) -> impl Iterator<Item = &Placeholder> {
        let compared = self.found.iter().flat_map(Condition::required_placeholders);
        self.request.placeholders().chain(compared)
    }
}

impl LookupRequest {
    pub(crate) fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        let headers = self.headers.iter().map(|(_, value)| value);
        headers.chain(&self.body).chain([&self.url]).flat_map(Template::placeholders)
    }
}

pub(super) fn read(operation: &Section<'_>, references: &[Reference]) -> Option<Arc<Reconcile>> {
    let section = operation.table("reconcile")?;
    if own(operation, "match").is_none() {
        operation.wrong_value("reconcile", "belongs in an [[operation]]: a lookup fits one route");
        return None;
    }
    own(operation, "reconcile")?;
    let route = operation.own_text("match").and_then(|it| Route::parse(it.value).ok());
    let references = &[references, &route_parameters(route.as_ref())].concat();
    let predicate = |name| {
        entries(&section, name, |pointer, value| Condition::parse(pointer, value, references))
    };
    let duration = |name, max| section.duration(name, SECOND..=max).map(|it| it.value);
    let number = |name, range| section.number(name, range).map(|it| it.value as u32);
    section.require("found", section.has("found").then_some(()));
    let (found, not_found) = (predicate("found"), predicate("not_found"));
    let mut not_found_status = not_found_status(&section);
    let (request, response) = (request(&section, references), response(&section, references));
    let confirmations = number("confirmations", 2..=100).unwrap_or(3);
    let release =
        duration("release_after", YEAR).map(|after| ReleasePolicy { after, confirmations });
    let rate = number("rate", 1..=100).unwrap_or(10);
    let timeout = duration("timeout", SECOND.times(60)).unwrap_or(SECOND.times(10));
    let max_age = duration("max_age", YEAR).unwrap_or(MAX_AGE);
    let is_unique = section.flag("unique").is_some_and(|it| it.value);
    section.finish();
    if release.is_some() && !section.has("not_found") && !section.has("not_found_status") {
        section.wrong_value("release_after", "needs \"not_found\" or \"not_found_status\"");
    }
    if release.is_some_and(|release| release.after >= max_age) {
        section.wrong_value("release_after", "must be shorter than \"max_age\" (default 12h)");
    }
    if release.is_some() && operation.flag("money").is_some_and(|money| money.value) {
        drop_bare_errors(&section, &not_found, &mut not_found_status);
    }
    let request = request?;
    Some(Arc::new(Reconcile {
        signature: Signature::new(&request, route.as_ref()),
        request,
        found,
        not_found,
        not_found_status,
        response,
        is_unique,
        release,
        rate,
        has_own_rate: section.has("rate"),
        timeout,
        max_age,
        references: references.to_vec(),
    }))
}

/// The parameters of the operation's route, under the names that `scope_by` has for them.
fn route_parameters(route: Option<&Route>) -> Vec<Reference> {
    let reference = |parameter: PathParameter| Reference {
        name: format!("path:{}", parameter.name),
        field: Source::Path(parameter),
    };
    route.into_iter().flat_map(Route::segment_parameters).map(reference).collect()
}

/// An error status alone may come from a mistyped URL or a proxy, so it must not release a payment.
fn drop_bare_errors(section: &Section<'_>, not_found: &[Condition], statuses: &mut Vec<u16>) {
    let is_error = |status: &u16| *status >= 400;
    if !statuses.iter().any(is_error) || not_found.iter().any(Condition::is_specific) {
        return;
    }
    statuses.retain(|status| !is_error(status));
    let message = "with \"money\", an error status alone, such as 404, releases nothing, because a \
                   wrong URL or a proxy returns it too; match the API's error in \"not_found\", as \
                   in { \"/error/code\" = \"no_such_payment\" }";
    section.findings.error(&section.place("not_found_status"), "money-not-found", message);
}

fn request(section: &Section<'_>, references: &[Reference]) -> Option<LookupRequest> {
    let template = |name, usage, check: fn(&Template) -> Result<(), String>| {
        let parsed = Template::parse(section.text(name)?.value, usage, references);
        let checked = parsed.and_then(|template| check(&template).map(|()| template));
        checked.map_err(|error| section.wrong_value(name, &error)).ok()
    };
    let is_post = section.choice("method", &[("GET", false), ("POST", true)]);
    let method = if is_post.is_some_and(|it| it.value) { Method::POST } else { Method::GET };
    let headers = headers(section, Usage::RequestHeader, references);
    let body = template("body", Usage::Other, check_body);
    if body.is_some() && method != Method::POST {
        section.wrong_value("body", "needs method = \"POST\"");
    }
    let url = section.require("url", template("url", Usage::Url, check_url))?;
    let mut templates = headers.iter().map(|(_, value)| value).chain(&body);
    if !url.identifies_request() && !templates.any(Template::identifies_request) {
        section.wrong_value("url", "must identify the request, for example with {upstream_key}");
    }
    Some(LookupRequest { method, url, headers, body })
}

fn check_url(url: &Template) -> Result<(), String> {
    let host = |value| {
        let uri: Uri = Some(url.sample(value)).filter(|it| !it.contains('#'))?.parse().ok()?;
        let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
        uri.authority().filter(|host| is_http && !host.as_str().contains('@')).cloned()
    };
    match (host("1"), host("2")) {
        (Some(one), Some(other)) if one == other => Ok(()),
        (Some(_), Some(_)) => Err("may have placeholders only in its path and query".into()),
        _ => Err("must be an absolute http or https URL without credentials or a fragment".into()),
    }
}

fn check_body(body: &Template) -> Result<(), String> {
    match serde_json::from_str::<IgnoredAny>(&body.sample("x")) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("must be JSON with placeholders only inside strings: {error}")),
    }
}

fn headers(
    section: &Section<'_>,
    usage: Usage,
    references: &[Reference],
) -> Vec<(HeaderName, Template)> {
    entries(section, "headers", |name, value| {
        let name: HeaderName = name.parse().map_err(|_| "is not a valid header name")?;
        if [CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name) {
            return Err("is set automatically".into());
        }
        if usage == Usage::ResponseHeader {
            check_stored_header(name.as_str()).map_err(|why| format!("cannot be stored: {why}"))?;
        }
        let value = Template::parse(value.as_str().ok_or("must be a string")?, usage, references)?;
        HeaderValue::try_from(value.sample("x")).map_err(|_| "contains a control character")?;
        Ok((name, value))
    })
}

/// Statuses that report a failure of the lookup itself can never mean "not found".
fn not_found_status(section: &Section<'_>) -> Vec<u16> {
    const NAME: &str = "not_found_status";
    if !section.has(NAME) {
        return section.has("not_found").then_some(200).into_iter().collect();
    }
    let status = |value: &DeValue<'_>| match predicate::integer(value)? {
        status @ (204 | 404) => Some(status as u16),
        status @ (200 | 400 | 422) if section.has("not_found") => Some(status as u16),
        _ => None,
    };
    let items = own(section, NAME).and_then(DeValue::as_array).filter(|items| !items.is_empty());
    let statuses: Option<Vec<u16>> =
        items.and_then(|items| items.iter().map(|it| status(it.get_ref())).collect());
    statuses.unwrap_or_else(|| {
        section.wrong_value(NAME, "must list 204 or 404; with \"not_found\" also 200, 400 or 422");
        Vec::new()
    })
}

fn response(reconcile: &Section<'_>, references: &[Reference]) -> ResponseMapping {
    let Some(section) = reconcile.table("response") else {
        return ResponseMapping {
            is_given: false,
            status: StatusMapping::DEFAULT,
            headers: Vec::new(),
            body: BodyMapping::Value(None),
        };
    };
    let status = section.has("status").then(|| own(&section, "status")).flatten();
    let status = status.and_then(|value| {
        StatusMapping::parse(value).map_err(|error| section.wrong_value("status", &error)).ok()
    });
    let status = status.unwrap_or(StatusMapping::DEFAULT);
    let headers = headers(&section, Usage::ResponseHeader, references);
    let body = if let Some(DeValue::Table(_)) = own(&section, "body") {
        BodyMapping::Object(entries(&section, "body", |name, pointer| {
            Ok((name.to_owned(), one_member(pointer.as_str().unwrap_or_default())?))
        }))
    } else {
        let pointer = predicate::pointer_or_root(section.text("body").map_or("", |it| it.value));
        let pointer = pointer.map_err(|error| section.wrong_value("body", &error));
        BodyMapping::Value(pointer.unwrap_or_default())
    };
    section.finish();
    ResponseMapping { is_given: true, status, headers, body }
}

/// Parses each entry of a non-empty table with arbitrary keys, in the order written.
fn entries<T>(
    section: &Section<'_>,
    name: &'static str,
    parse: impl Fn(&str, &DeValue<'_>) -> Result<T, String>,
) -> Vec<T> {
    let Some(table) = section.table(name) else { return Vec::new() };
    let mut entries: Vec<_> = table.table_itself().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    if entries.is_empty() {
        section.wrong_value(name, "must not be empty");
    }
    let parsed = entries.into_iter().filter_map(|(key, value)| {
        let report = |error| {
            let message = format!("\"{name}\": {:?} {error}", key.get_ref());
            section.findings.error(&key.span(), "wrong-value", message);
        };
        parse(key.get_ref(), value.get_ref()).map_err(report).ok()
    });
    parsed.collect()
}

/// A setting of any type, ignoring defaults.
fn own<'a>(section: &Section<'a>, name: &str) -> Option<&'a DeValue<'a>> {
    let entry = section.table_itself().iter().find(|(key, _)| key.get_ref() == name);
    entry.map(|(_, value)| value.get_ref())
}
