//! Forgets completed records, so that their requests can execute again.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use protocol::{Command, Fence, Outcome};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::approval::{ApprovalAction, ApprovalState, Proposal, Review};
use super::resolve::{refused, rehearse};
use super::{Call, RecordSelector, reason_of};
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::claim::submit;
use crate::config::Role;
use crate::problem::Problem;

/// The body of `forget`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ForgetBody<'a> {
    record: Option<String>,
    tenant: Option<String>,
    credential: Option<String>,
    operation: Option<String>,
    key: Option<String>,
    sub_account: Option<String>,
    fence: u64,
    #[serde(borrow)]
    reason: Cow<'a, str>,
    /// The `id` of the pending request that this call approves.
    approves: Option<String>,
    /// Checks the request against the record without changing it.
    #[serde(default)]
    dry_run: bool,
}

/// The result of `forget`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ForgetResponse<'a> {
    state: &'a str,
    pub(crate) free_in_ms: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// `POST /v1/admin/records/forget`: deletes a completed record, so that its request can execute
/// again.
///
/// For `free_in_ms`, while every replica stops replaying, retries get `503`.
#[utoipa::path(
    post,
    path = "/v1/admin/records/forget",
    operation_id = "forget_record",
    request_body = ForgetBody,
    responses(
        (status = 200, description = "The record is removed", body = ForgetResponse),
        (status = 202, description = "A second operator must approve", body = ApprovalState)
    )
)]
pub(in crate::api) async fn forget(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let body: ForgetBody<'_> = extract::body(&call.body)?;
    let ForgetBody { record, tenant, credential, operation, key, sub_account, .. } = body;
    let ForgetBody { fence, reason, approves, dry_run, .. } = body;
    let reason = reason_of(&reason)?;
    let mut target = RecordSelector { record, tenant, credential, operation, key, sub_account }
        .find(&api, &call.admin)
        .await?;
    target.learn_operation(call.policy, &api.backend, call.deadline).await?;
    let proposal = Proposal::new(ApprovalAction::Forget, fence, reason, approves.as_deref());
    let proposal = Proposal { dry_run, ..proposal };
    let (reason, requested_by) = match proposal.review(&api, &call, &target).await? {
        Review::Approved(reason, by) => (reason, by),
        Review::Pending(response) => return Ok(response),
    };
    let command = Command::Forget { name: target.name.clone(), fence: Fence::from_number(fence) };
    if dry_run {
        rehearse(&api, &call, &command).await?;
        return Ok(rendered(&ForgetResponse { state: "forgotten", free_in_ms: 0, dry_run }));
    }
    let entry = call.record_entry(&api.backend, &target, "record.forget", &reason).await?;
    call.audit(entry.detail("fence", fence).detail("requested_by", requested_by)).await?;
    // The command is idempotent, so it is retried if the response is lost.
    let decided = submit::command(&api.backend, command.clone(), call.deadline).await?;
    let Outcome::Forgotten { until } = decided.outcome else {
        return Err(refused(&api, &command, &decided).await);
    };
    tracing::info!(
        by = call.admin.name,
        log_id = api.backend.log_id(&target.name),
        tenant = target.scope.tenant,
        operation = %target.matched.name,
        fence,
        reason,
        "record forgotten"
    );
    let free_in_ms = until.since(decided.basis.time).get();
    Ok(rendered(&ForgetResponse { state: "forgotten", free_in_ms, dry_run }))
}
