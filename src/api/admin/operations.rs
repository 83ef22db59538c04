//! Lists the operations of the active policy.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::HeaderMap;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::config::{Mode, OperationSettings, Protect, Role};
use crate::problem::Problem;
use crate::terms;

#[derive(Serialize, ToSchema)]
struct OperationList {
    operations: Vec<OperationSummary>,
}

#[derive(Serialize, ToSchema)]
struct OperationSummary {
    /// Empty for unlisted routes.
    name: String,
    /// `enforce` or `shadow`.
    mode: &'static str,
    /// Whether the policy declares that it moves money.
    money: bool,
    lease_ms: u64,
    second_approval: bool,
    /// Whether it has a reconciler.
    reconciled: bool,
    /// The terms that are published, or would be outside shadow mode.
    terms: terms::OperationTerms,
}

/// Lists every operation with its terms, including those in shadow mode.
///
/// The webhooks of tenants that the admin may not access are left out.
#[utoipa::path(
    get, path = "/v1/admin/operations", operation_id = "list_operations",
    responses((status = 200, description = "The operations", body = OperationList))
)]
pub(in crate::api) async fn operations(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(&headers, Role::Viewer).await?;
    let policy = &*api.policy;
    let summary = |name: &str, operation: &OperationSettings| OperationSummary {
        name: name.to_owned(),
        mode: if operation.mode == Mode::Shadow { "shadow" } else { "enforce" },
        money: operation.money,
        lease_ms: operation.lease.get(),
        second_approval: operation.second_approval,
        reconciled: operation.reconcile.is_some(),
        terms: terms::of_operation(operation),
    };
    let is_visible = |operation: &&OperationSettings| {
        let callers = &operation.callers;
        let owner = callers.tenant.as_deref().filter(|_| callers.ignores_credentials);
        !operation.is_exempt && owner.is_none_or(|tenant| admin.may_access(tenant))
    };
    let listed = policy.listed().filter(is_visible).map(|it| summary(&it.name, it));
    let unlisted = (policy.protect == Protect::Keyed).then(|| summary("", policy.defaults()));
    Ok(rendered(&OperationList { operations: listed.chain(unlisted).collect() }))
}
