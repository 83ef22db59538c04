//! Computes the name of a passthrough credential, which operators need to find or import records.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use http::HeaderMap;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Call;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::auth::tenant::Credentials;
use crate::config::Role;
use crate::problem::Problem;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CredentialBody {
    /// The request headers that hold the credential, as the client sends them.
    headers: HashMap<String, String>,
}

#[derive(Serialize, ToSchema)]
struct CredentialName {
    tenant: String,
    /// The value for `credential` in other admin calls.
    credential: String,
}

/// Computes the name of a passthrough credential.
///
/// The body has the caller's headers, as in `{"headers":{"Authorization":"Token abc"}}`.
#[utoipa::path(
    post,
    path = "/v1/admin/credential",
    operation_id = "name_credential",
    request_body = CredentialBody,
    responses((status = 200, description = "The credential's name", body = CredentialName))
)]
pub(in crate::api) async fn name_credential(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    // Viewers could otherwise test guessed credentials against record names.
    let call = Call::receive_for_tenants(&api, request, Role::Operator).await?;
    let body: CredentialBody = extract::body(&call.body)?;
    let Some(passthrough) = &call.policy.auth.passthrough else {
        return Err(Problem::invalid("the policy has no [auth.passthrough]"));
    };
    call.admin.require_tenant(&passthrough.tenant)?;
    let headers: HeaderMap = (&body.headers)
        .try_into()
        .map_err(|_| Problem::invalid("\"headers\" has an invalid name or value"))?;
    let credentials = Credentials::find(&headers, &passthrough.from).ok_or_else(|| {
        Problem::invalid("\"headers\" has none of the credentials in [auth.passthrough] \"from\"")
    })?;
    let credential = credentials.name(passthrough.rotation, &api.backend.credential_key().await?);
    Ok(rendered(&CredentialName { tenant: passthrough.tenant.to_string(), credential }))
}
