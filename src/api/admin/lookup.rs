//! Sends the reconciler's lookup for one record at an operator's request.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Call, RecordSelector};
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::Problem;
use crate::recovery::reconciler::{Conclusion, look_up_now};

/// The result of `lookup`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct LookupVerdict<'a> {
    /// `completed` or `released` if the lookup resolved the record, or else why it did not.
    pub(crate) result: &'a str,
    /// What was wrong with the lookup or its answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

/// `POST /v1/admin/records/lookup`: asks the API about an indeterminate key now.
#[utoipa::path(
    post,
    path = "/v1/admin/records/lookup",
    operation_id = "look_up_record",
    request_body = RecordSelector,
    responses((status = 200, description = "The lookup has ended", body = LookupVerdict))
)]
pub(in crate::api) async fn look_up(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let selector: RecordSelector = extract::body(&call.body)?;
    let mut target = selector.find(&api, &call.admin).await?;
    target.learn_operation(call.policy, &api.backend, call.deadline).await?;
    let entry =
        call.record_entry(&api.backend, &target, "record.lookup", "requested by an operator");
    call.audit(entry.await?).await?;
    let name = api.backend.listed_name(&target.name, call.deadline).await?;
    let Conclusion { result, error } =
        look_up_now(&api.backend, &api.policy, &api.reconciler, &name, call.deadline).await?;
    Ok(rendered(&LookupVerdict { result, error }))
}
