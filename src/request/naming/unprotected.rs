//! Decides whether a request that the active policy does not protect can have a former record.
//!
//! Most such requests have no key under any policy. They must not wait for their body, their
//! authentication or the cluster because a naming is draining.

use http::Method;

use super::candidates::FormerKeys;
use super::key::brings_key;
use super::readings;
use super::record::Subject;
use crate::config::{FALLBACK_KEY_HEADER, Field, Mode, OperationSettings, RouteMatch, Source};
use crate::request::field_key::may_be_in_body;
use crate::request::input::HttpRequest;
use crate::schemes::ClusterPolicy;

/// How much of a request the previous key schemes read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FormerInput {
    Head,
    /// The body too, if it is a JSON document.
    Json,
    Body,
    /// The body, or only its first message if it is a stream.
    Protobuf,
}

/// What the previous key schemes read of `request`, or `None` if its head shows that it has no key.
pub(crate) fn former_input(policy: &ClusterPolicy, request: &HttpRequest) -> Option<FormerInput> {
    if !matches!(request.method, Method::POST | Method::PATCH) {
        return None;
    }
    if policy.previous.unreadable.is_some() {
        let headers = &request.headers;
        let has_key =
            headers.contains_key("idempotency-key") || headers.contains_key(&FALLBACK_KEY_HEADER);
        return has_key.then_some(FormerInput::Head);
    }
    let inputs = protecting(policy, request).filter_map(|route| {
        let (settings, keys) = (route.settings, &route.settings.keys);
        let is_possible = |field: &Source| {
            input(field, settings, request) != FormerInput::Head
                || request.fields().read(field, None) != Ok(None)
        };
        let natural = keys.natural.iter().filter(|it| it.field().is_some());
        let may_have_key = if keys.natural.is_empty() {
            brings_key(&request.headers, settings) || keys.client.iter().any(is_possible)
        } else {
            natural.clone().all(is_possible)
        };
        let scopes = settings.scope_by.iter();
        let inputs =
            natural.chain(&keys.client).chain(scopes).map(|it| input(it, settings, request));
        may_have_key.then(|| inputs.max().unwrap_or(FormerInput::Head))
    });
    inputs.max()
}

/// What a key header shows about a former record, when the body is too large to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FormerHeader {
    /// The head is enough to find the record.
    NamesRecord,
    /// The body may hold a part of the record's name.
    NeedsBody,
}

/// `None` if `request` has no key header of a previous key scheme.
pub(crate) fn former_header(policy: &ClusterPolicy, request: &HttpRequest) -> Option<FormerHeader> {
    let headers = &request.headers;
    let keyed = protecting(policy, request).filter(|route| brings_key(headers, route.settings));
    let findings = keyed.map(|RouteMatch { settings, .. }| {
        // A key field must agree with the operation's own header, but overrides the fallback one.
        let has_own_header = settings.headers.iter().any(|name| headers.contains_key(name));
        let key_fields = settings.keys.client.iter().filter(|_| !has_own_header);
        let mut parts = key_fields.chain(&settings.keys.natural).chain(&settings.scope_by);
        match parts.all(|part| input(part, settings, request) == FormerInput::Head) {
            true => FormerHeader::NamesRecord,
            false => FormerHeader::NeedsBody,
        }
    });
    findings.max()
}

/// Whether a previous key scheme finds a key in `request`, whoever sent it.
pub(crate) fn has_former_key(policy: &ClusterPolicy, request: &HttpRequest) -> bool {
    let subject = Subject::Request(request.clone().into()).parsing_once();
    policy.previous.unreadable.is_some() || FormerKeys::of(policy, &subject).has_former()
}

/// The former operations that may have a real record of the request. Those in shadow mode have the
/// records of imports and workers, which take effect when shadow mode ends.
fn protecting<'a>(
    policy: &'a ClusterPolicy,
    request: &'a HttpRequest,
) -> impl Iterator<Item = RouteMatch<'a>> {
    let is_enforced = |route: &RouteMatch<'_>| route.settings.mode == Mode::Enforce;
    policy.previous.policies().iter().flat_map(move |former| {
        let routes = readings::of_request(policy, former, request).into_iter().map(|it| it.route);
        routes.filter(move |route| {
            former.policy.honours(route)
                && former.kept_for(route).is_some()
                && (is_enforced(route) || is_enforced(&request.route(policy)))
        })
    })
}

fn input(field: &Source, settings: &OperationSettings, request: &HttpRequest) -> FormerInput {
    let headers = &request.headers;
    let is_wrapped = headers.contains_key(http::header::CONTENT_ENCODING)
        || settings.protocol().has_json_in_part(headers);
    match field {
        Source::Field(Field::Json(_)) if is_wrapped => FormerInput::Body,
        Source::Field(Field::Json(_)) => FormerInput::Json,
        _ if !may_be_in_body(field, settings, headers) => FormerInput::Head,
        Source::Proto(_) => FormerInput::Protobuf,
        Source::Field(_) | Source::Path(_) => FormerInput::Body,
    }
}
