//! `GET /v1/claims`: a record as its tenant sees it.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::outcome::rendered;
use super::{SUBMIT_TIMEOUT, caller, locate};
use crate::api::Api;
use crate::api::extract;
use crate::api::record_view::{RecordView, unnamed_operation, view};
use crate::auth::tenant::Identity;
use crate::config::Mode;
use crate::config::policy::reserved::{
    ANONYMOUS_CREDENTIAL, CALLER_PREFIX, PASSTHROUGH_PREFIX, is_reserved,
};
use crate::problem::{Code, Problem};
use crate::request::naming::{Call, Caller, Located, Search, Subject};
use crate::request::sub_account;

/// The query parameters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct LookupQuery {
    operation: String,
    key: String,
    /// A JSON array of strings.
    sub_account: Option<String>,
    /// Another caller of the tenant, such as `caller:USER_ID`, `jwt:SUBJECT` or the name of an API
    /// key. Its record is shown without its responses.
    caller: Option<String>,
}

/// A record with its operation and key.
#[derive(Debug, Serialize, ToSchema)]
struct LookupResponse<'a> {
    operation: &'a str,
    key: &'a str,
    #[serde(flatten)]
    record: RecordView<'a>,
}

/// `GET /v1/claims?operation=&key=`: returns a record with its revisions and history, or `404`.
///
/// The fields go in the query, with `sub_account` as JSON.
#[utoipa::path(
    get,
    path = "/v1/claims",
    operation_id = "get_claim",
    params(LookupQuery),
    responses((status = 200, description = "The record", body = LookupResponse))
)]
pub(in crate::api) async fn read(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let identity = caller(&api, request.headers(), request.extensions()).await?;
    let wanted: LookupQuery = extract::query(request.uri())?;
    let fields = &api.policy.of_stored(&wanted.operation).settings.scope_by;
    let sub_account = sub_account::listed(fields, wanted.sub_account.as_deref())?;
    let call = Call::reference(&wanted.operation, &wanted.key, sub_account);
    let (matched, deadline) = (call.settings(&api.policy)?, Instant::now() + SUBMIT_TIMEOUT);
    let located = match &wanted.caller {
        None => locate(&api, &identity, call, true, deadline).await?,
        Some(name) => locate_for(&api, &identity, name, call, deadline).await?,
    };
    let found = located.store.read(&located.record.name, deadline).await?;
    let shown = found.record.as_ref().and_then(|record| {
        let next = api.forecast.next(&located.record.name, record, found.basis.time);
        Some(view(found.basis.time, record)?.with_next(next))
    });
    let mut shown = shown.ok_or_else(|| missing(wanted.caller.is_some()))?;
    // Isolation promises that no caller gets the response of another.
    if wanted.caller.is_some()
        && let Some(completed) = &mut shown.completed
    {
        completed.revisions.clear();
    }
    // Operations can share a key space, so prefer the operation stored in the record.
    let operation = found.record.as_ref().and_then(unnamed_operation);
    let operation = operation.unwrap_or(&matched.name);
    let response = rendered(&LookupResponse { operation, key: &wanted.key, record: shown });
    Ok(api.memory.hold_response(response)?)
}

/// Finds the record that the caller `name` of the same tenant would find.
async fn locate_for(
    api: &Api,
    own: &Identity,
    name: &str,
    call: Call,
    deadline: Instant,
) -> Result<Located, Problem> {
    let credentials = api.policy.tenant(&own.tenant).map_or(&[][..], |it| &it.credentials);
    let is_api_key = |name: &str| credentials.iter().any(|credential| credential.name == name);
    // A token belongs to one user, who must not learn about the keys of others.
    if !is_api_key(&own.credential) {
        return Err(Problem::new(Code::Forbidden, "only an API key may name a \"caller\""));
    }
    // A misspelled name has no records, which would pass for a request that never ran.
    let is_derived = is_reserved(name)
        || name == ANONYMOUS_CREDENTIAL
        || [CALLER_PREFIX, PASSTHROUGH_PREFIX].iter().any(|prefix| name.starts_with(prefix));
    if !is_derived && !is_api_key(name) {
        return Err(Problem::invalid(
            "\"caller\" must be \"caller:USER_ID\", \"jwt:SUBJECT\", the name of one of the \
             tenant's API keys, or another credential that `oncegate records list` shows",
        ));
    }

    let other = Identity { tenant: own.tenant.clone(), credential: name.into() };
    let search = Search {
        policy: &api.policy,
        store: &api.backend,
        caller: Caller::Selected(&other),
        mode: Mode::Enforce,
        is_linearizable: true,
        deadline,
    };
    let located = search.locate(Subject::Call(Box::new(call))).await?;
    // A previous key scheme may lead to another tenant, to which that API key once belonged.
    if located.record.name.tenant() != Some(&*own.tenant) {
        return Err(missing(true));
    }
    Ok(located)
}

/// One lookup covers one caller's keys, so it cannot say that a key has never run.
fn missing(names_caller: bool) -> Problem {
    let detail = if names_caller {
        "this \"caller\" has no record of this key; other callers may have one"
    } else {
        "this credential has no record of this key; if callers have separate keys, as under \
         \"isolate\", name the one that sent it in \"caller\""
    };
    Problem::new(Code::NotFound, detail)
}
