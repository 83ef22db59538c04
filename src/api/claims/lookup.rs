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
use crate::problem::{Code, Problem};
use crate::service::naming::Call;
use crate::service::sub_account;

/// The query parameters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct LookupQuery {
    operation: String,
    key: String,
    /// A JSON array of strings.
    sub_account: Option<String>,
}

/// A record with its operation and key.
#[derive(Debug, Serialize, ToSchema)]
struct LookupResponse<'a> {
    operation: &'a str,
    key: &'a str,
    #[serde(flatten)]
    record: RecordView<'a>,
}

/// `GET /v1/claims?operation=&key=`: reads the record of a key through the log.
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
    let located = locate(&api, &identity, call, true, deadline).await?;
    let found = located.store.read(&located.record.name, deadline).await?;
    let shown = found.record.as_ref().and_then(|record| {
        let next = api.forecast.next(&located.record.name, record, found.basis.time);
        Some(view(found.basis.time, record)?.with_next(next))
    });
    let Some(shown) = shown else {
        return Err(Problem::new(Code::NotFound, "there is no record of this key"));
    };
    // Operations can share a key space, so prefer the operation stored in the record.
    let operation = found.record.as_ref().and_then(unnamed_operation);
    let operation = operation.unwrap_or(&matched.name);
    let response = rendered(&LookupResponse { operation, key: &wanted.key, record: shown });
    Ok(api.memory.hold_response(response)?)
}
