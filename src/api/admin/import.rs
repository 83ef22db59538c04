//! Imports a key's outcome from another store.

mod unfinished;

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use protocol::command::Import;
use protocol::fingerprint::OutlineKey;
use protocol::naming::Qualifier;
use protocol::response::StoredBody;
use protocol::{Command, Fingerprint, Millis, Outcome, Timestamp, Token};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{Call, locate, not_an_id, reason_of};
use crate::admission::Reservation;
use crate::api::Api;
use crate::api::claims::body::{ClaimBody, RequestBody, ResponseBody};
use crate::api::claims::outcome::{StateResponse, rendered};
use crate::api::claims::{input, response};
use crate::api::extract;
use crate::audit::{AuditOutcome, ImportKey};
use crate::auth::admin::Principal;
use crate::auth::tenant::{
    Identity, has_no_gateway_callers, may_belong, may_prove, requires_match, separates_callers,
    shares_records, shares_with_unverified,
};
use crate::claim::require_keys;
use crate::claim::submit;
use crate::config::policy::reserved::CALLER_PREFIX;
use crate::config::{CallerKind, Isolate, Role, RouteMatch, parse_time};
use crate::policy::retry::{BufferedRequest, Handled};
use crate::problem::{Code, Executed, Problem};
use crate::request::context::ContextReader;
use crate::request::input::{ClaimContent, ClaimInput};
use crate::request::naming::{Located, Subject};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Exceeds the time from an import's call to its log entry, which the call's timeout and the clock
/// skew bound. A shard takes an end that is less than a retention after that entry for a stated
/// date, which a restore or a clock step may pass. Only a whole retention outlasts those.
const COMMIT_MARGIN: Millis = Millis::from_secs(7);

/// The body of `import`: the key's scope, the request as in a claim, and the response.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ImportBody<'a> {
    tenant: String,
    credential: Option<String>,
    #[serde(borrow)]
    operation: Cow<'a, str>,
    /// Whether the operation is used only through the claims API. This must be explicit: any name
    /// is valid there, so a typo would create an unreachable record.
    #[serde(default)]
    unrouted: bool,
    #[serde(borrow)]
    key: Option<Cow<'a, str>>,
    #[serde(default, deserialize_with = "crate::net::json::optional_short_list")]
    sub_account: Option<Vec<String>>,
    #[serde(borrow)]
    request: Option<RequestBody<'a>>,
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    payload: Option<&'a RawValue>,
    #[serde(borrow)]
    fingerprint: Option<Cow<'a, str>>,
    /// Replay the response to any request with this key. For stores that did not keep the request.
    #[serde(default)]
    any_request: bool,
    #[serde(borrow)]
    response: ResponseBody<'a>,
    /// RFC 3339 or Unix time; without it the operation's retention begins now.
    #[serde(borrow)]
    #[schema(value_type = Option<Value>)]
    expires_at: Option<&'a RawValue>,
    /// Recorded in the audit log.
    reason: Option<String>,
}

/// `POST /v1/admin/records/import`: stores an outcome unless the key has a record.
#[utoipa::path(
    post,
    path = "/v1/admin/records/import",
    operation_id = "import_record",
    request_body = ImportBody,
    responses((status = 200, description = "Completed or expired", body = StateResponse))
)]
pub(in crate::api) async fn import(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Handled, Problem> {
    let (head, body) = request.into_parts();
    let call =
        Call::receive_for_tenants(&api, Request::from_parts(head.clone(), body), Role::Operator)
            .await?;
    let response = store(&api, &call).await.into_response();
    Ok(BufferedRequest::new(head, call.body).retry_if_outdated(response))
}

async fn store(api: &Api, call: &Call<'_>) -> Result<Response, Problem> {
    let body: ImportBody<'_> = extract::body(&call.body)?;
    call.admin.require_tenant(&body.tenant)?;
    let reason = body.reason.as_deref().map(reason_of).transpose()?.map(str::to_owned);
    require_keys(&api.backend, call.policy)?;
    let until = body.expires_at.map(instant).transpose()?;
    let clock = api.backend.cluster_time();
    let now = clock.time;
    if until.is_some_and(|until| until <= clock.earliest()) {
        return Ok(rendered(&StateResponse { state: "expired" }));
    }
    // While cluster time is ahead of the wall clocks, the record must outlast the date on both.
    let until = until.map(|until| until.plus(now.since(clock.earliest())));
    let tenant = body.tenant.clone();
    let import = build_import(api, &call.admin, body, until, now).await?;
    let (by, user_id) = (call.admin.name.clone(), call.admin.user_id().map(str::to_owned));
    let batch = api.imports.join(call.audit_log, ImportKey { by, user_id, tenant, reason }).await?;
    let result = commit(api, call, import, now).await;
    batch.count(match &result {
        Ok(()) => AuditOutcome::Succeeded,
        Err(problem) => AuditOutcome::of(problem.code()),
    });
    result.map(|()| rendered(&StateResponse { state: "completed" }))
}

async fn commit(
    api: &Api,
    call: &Call<'_>,
    (import, store): (Import, Store),
    now: Timestamp,
) -> Result<(), Problem> {
    let command = Command::Import(Box::new(import.clone()));
    match submit::command(&store, command, call.deadline).await?.outcome {
        Outcome::Kept => Ok(()),
        Outcome::Conflict if unfinished::resolve(&api.backend, call, import).await? => Ok(()),
        Outcome::Conflict => {
            let detail = "this key already has a record with a different or pending outcome; it \
                          was not changed";
            Err(Problem::new(Code::StateConflict, detail).with_executed(Executed::No))
        }
        outcome => Err(Problem::of_outcome(&outcome, now)
            .unwrap_or_else(|| Problem::unavailable("unexpected response from the shard"))),
    }
}

/// Validates the body and builds the import command. Also returns the store to submit it to.
async fn build_import(
    api: &Api,
    admin: &Principal,
    body: ImportBody<'_>,
    until: Option<Timestamp>,
    now: Timestamp,
) -> Result<(Import, Store), Problem> {
    let (policy, tenant) = (&*api.policy, body.tenant.as_str());
    let matched = operation(policy, &body.operation, body.unrouted)?;
    let credential = credential(policy, &matched, &body)?;
    check_any_request(policy, &matched, &body, &credential)?;
    check_root_path(policy, &matched, body.key.as_deref(), &credential)?;
    let identity = Identity { tenant: tenant.into(), credential: credential.into() };
    let known = body.request.is_some() || body.payload.is_some() || body.fingerprint.is_some();
    let claim = ClaimBody {
        operation: body.operation,
        key: body.key,
        sub_account: body.sub_account,
        attempt: Cow::Borrowed(""),
        lease: None,
        retention: None,
        on_unknown: None,
        journal_database: None,
        request: body.request,
        payload: body.payload,
        fingerprint: body.fingerprint,
    };
    let content = content(&claim, known, body.any_request, api.memory.for_in_flight_work())?;
    let located = locate(api, admin, &identity, input::call(&claim, content)).await?;
    let Located { record, store, subject, is_former } = located;
    if let Subject::Call(call) = &subject
        && matched.has_route()
        && !is_former
    {
        call.check_reachable(&matched)?;
    }
    if record.name.is_too_long() {
        return Err(not_an_id());
    }
    let mut response = response::stored(&matched, &body.response)?;
    if !known && !body.any_request {
        // A retry is indistinguishable from key reuse, so the response body must not be disclosed.
        response.body = StoredBody::Omitted;
    }
    let outline_key = || OutlineKey::new(&store.outline_secret(), &record.name);
    let content = subject.into_content();
    let reader =
        ContextReader { policy: &api.policy, route: &matched, record: &record, store: &store };
    let context = match &content {
        ClaimContent::Request(request) => reader.of_import(&request.headers).await?,
        ClaimContent::Payload(_) | ClaimContent::Opaque(_) => None,
    };
    let input =
        ClaimInput::new(content, outline_key).bound_to(record.binding()).in_context(context);
    let terms = matched.settings.record_policy();
    let mut print = input.request_digest(matched.settings);
    input.note_escapes(&mut print);
    let import = Import {
        print,
        search_terms: Vec::new(),
        name: record.name,
        operation: record.operation,
        terms,
        response,
        retain_until: until.or_else(|| terms.retention.until(now.plus(COMMIT_MARGIN))),
        token: Token::new(rand::random()),
    };
    // After a change of naming, no request would look for a new record under this name.
    let current = Qualifier::Naming(policy.naming_version());
    Ok((import, if is_former { store } else { store.qualified(current) }))
}

/// Refuses a path that middleware would shorten to the route of a natural key.
fn check_root_path(
    policy: &ClusterPolicy,
    matched: &RouteMatch<'_>,
    key: Option<&str>,
    credential: &str,
) -> Result<(), Problem> {
    // A natural key is omitted, or given as the array of its values.
    if key.is_some_and(|key| !key.starts_with('[')) {
        return Ok(());
    }
    match policy.mounted_natural_route(matched).filter(|_| credential.starts_with(CALLER_PREFIX)) {
        Some(name) => Err(Problem::invalid(format!(
            "middleware may match this path to {name:?}: import it under that operation, without \
             the root path in \"request.target\". If it is another route, list it in the policy"
        ))),
        None => Ok(()),
    }
}

/// Refuses `any_request` where a caller must send the same request to get the response.
fn check_any_request(
    policy: &ClusterPolicy,
    matched: &RouteMatch<'_>,
    body: &ImportBody<'_>,
    credential: &str,
) -> Result<(), Problem> {
    if body.any_request
        && (shares_with_unverified(policy, matched, &body.tenant, credential)
            || requires_match(policy, matched, &body.tenant, credential))
    {
        return Err(Problem::invalid(
            "\"any_request\" would replay this response to unverified callers; remove it",
        ));
    }
    Ok(())
}

/// Finds the operation, which must have a route unless `unrouted` is set.
fn operation<'p>(
    policy: &'p ClusterPolicy,
    name: &str,
    unrouted: bool,
) -> Result<RouteMatch<'p>, Problem> {
    policy.disabled.check_operation(name)?;
    let matched = policy.named(name).filter(|matched| matched.has_route() != unrouted);
    matched.ok_or_else(|| {
        let detail = if unrouted {
            "\"operation\" has a route or is not protected: set \"unrouted\" only for operations \
             used solely through the claims API"
        } else if name.split_once(" /").is_some_and(|(_, path)| path.contains([' ', '?', '#'])) {
            "the path in \"operation\" must be percent-encoded, and must not have a query"
        } else {
            "\"operation\" is neither listed in the policy nor the method and path of a protected \
             route; set \"unrouted\" if it is used solely through the claims API"
        };
        Problem::invalid(detail)
    })
}

/// The content that retries are compared with.
fn content(
    claim: &ClaimBody<'_>,
    known: bool,
    any_request: bool,
    reservation: Reservation,
) -> Result<ClaimContent, Problem> {
    match (known, any_request) {
        (true, false) => input::of(claim, reservation),
        (true, true) => Err(Problem::invalid("set \"any_request\" only if the request is unknown")),
        (false, _) => Ok(ClaimContent::Opaque(Fingerprint::UNKNOWN)),
    }
}

/// Validates the tenant and the credential name. If no caller has them, the record is unreachable.
fn credential(
    policy: &ClusterPolicy,
    matched: &RouteMatch<'_>,
    body: &ImportBody<'_>,
) -> Result<String, Problem> {
    let tenant = body.tenant.as_str();
    if !may_belong(policy, matched, tenant) {
        return Err(Problem::invalid("\"tenant\" is not a tenant of the policy"));
    }
    let is_isolated =
        matched.settings.isolate == Isolate::Credential || !shares_records(policy, matched, tenant);
    // Some of the tenant's callers share its keys, and others do not.
    let is_ambiguous = matched.has_route()
        && (separates_callers(policy, matched, tenant)
            || (body.request.is_some() && has_no_gateway_callers(policy, tenant)));
    let Some(credential) = &body.credential else {
        let passthrough = policy.auth.passthrough.as_ref();
        return match (is_isolated, is_ambiguous) {
            (true, _) if passthrough.is_some_and(|it| &*it.tenant == tenant) => {
                Err(Problem::invalid(
                    "this operation isolates keys: \"credential\" is required; to get it, send \
                 the caller's \"headers\" to POST /v1/admin/credential",
                ))
            }
            (true, _) => {
                Err(Problem::invalid("this operation isolates keys: \"credential\" is required"))
            }
            (false, true) => Err(Problem::invalid(
                "some callers of this tenant have separate keys, so \"credential\" is required: \
                 the caller that will retry, such as \"caller:NAME\" or the name of an API key",
            )),
            (false, false) => Ok(String::new()),
        };
    };
    let is_user =
        credential.starts_with(CALLER_PREFIX) && !matched.settings.callers.ignores_credentials;
    let is_shared_caller =
        matched.caller_kind(credential) == CallerKind::Named && !matched.distinguishes(credential);
    if is_shared_caller || !(matched.distinguishes(credential) || is_user || is_ambiguous) {
        let detail = "this operation's keys are not isolated by \"credential\"; omit that field";
        return Err(Problem::invalid(detail));
    }
    if !may_prove(policy, matched, tenant, credential) {
        return Err(Problem::invalid("\"credential\" is not a credential of this tenant"));
    }
    Ok(credential.clone())
}

/// Reads a time from a JSON string or number.
fn instant(value: &RawValue) -> Result<Timestamp, Problem> {
    let text = serde_json::from_str::<String>(value.get());
    parse_time(text.as_deref().unwrap_or(value.get()))
        .map_err(|cause| Problem::invalid(format!("\"expires_at\" {cause}")))
}
