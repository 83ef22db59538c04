//! Identifies the caller.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::HeaderMap;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::record_view::time;
use crate::config::Role;
use crate::problem::Problem;

#[derive(Serialize, ToSchema)]
struct AdminIdentity<'a> {
    name: &'a str,
    /// `viewer` or `operator`: the highest role for any tenant.
    role: &'a str,
    /// The tenants that the admin may read, unless that is all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    tenants: Option<Vec<&'a str>>,
    /// The tenants that an operator may change, unless that is all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    operator_tenants: Option<Vec<&'a str>>,
    /// The server's time.
    now: String,
}

/// Returns the admin that the token belongs to.
#[utoipa::path(
    get, path = "/v1/admin/whoami", operation_id = "whoami",
    responses((status = 200, description = "The caller", body = AdminIdentity))
)]
pub(in crate::api) async fn whoami(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let admin = api.tenant_admin(&headers, Role::Viewer).await?;
    let role = match admin.role() {
        Role::Viewer => "viewer",
        Role::Operator => "operator",
    };
    let tenants = |role| admin.tenants(role).filter(|it| !it.is_empty()).map(Vec::from_iter);
    Ok(rendered(&AdminIdentity {
        name: &admin.name,
        role,
        tenants: tenants(Role::Viewer),
        operator_tenants: tenants(Role::Operator),
        now: time(api.backend.wall()),
    }))
}
