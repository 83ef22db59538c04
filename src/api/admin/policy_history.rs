//! Earlier policies: their versions, and the namings that they left behind.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::Certainty;
use cluster::meta::PolicyDocument;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Call;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::policy::NamingProgress;
use crate::policy::drain::{self, DrainError};
use crate::problem::{Code, Executed, Problem};
use crate::store::Store;

/// The policies that the cluster keeps.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct PolicyHistory {
    /// Newest first, starting with the active one.
    pub(crate) versions: Vec<PolicyVersion>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct PolicyVersion {
    pub(crate) version: u64,
    pub(crate) author: String,
    /// When it was applied, in Unix milliseconds.
    pub(crate) at_ms: u64,
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AbandonBody {
    /// The former naming's ID.
    pub(crate) id: u64,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// `GET /v1/admin/policy/history`: lists the recent policy versions.
#[utoipa::path(
    get,
    path = "/v1/admin/policy/history",
    operation_id = "list_policy_versions",
    responses((status = 200, description = "The versions", body = PolicyHistory))
)]
pub(in crate::api) async fn policy_history(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let metadata = api.backend.meta().borrow().clone();
    let earlier = api.backend.policy_history();
    let active = metadata.policy.as_ref();
    let earlier =
        earlier.iter().rev().filter(|it| active.is_some_and(|at| it.version < at.version));
    let versions = active.into_iter().chain(earlier).map(|policy| PolicyVersion {
        version: policy.version,
        author: policy.author.clone(),
        at_ms: policy.at.as_millis(),
    });
    Ok(rendered(&PolicyHistory { versions: versions.collect() }))
}

/// The policy with this version, or the active one.
pub(super) async fn find(backend: &Store, version: Option<u64>) -> Result<PolicyDocument, Problem> {
    let metadata = backend.meta().borrow().clone();
    let active = metadata.policy.as_ref();
    let active =
        active.ok_or_else(|| Problem::new(Code::NotFound, "the cluster has no policy yet"))?;
    let Some(version) = version.filter(|it| *it != active.version) else {
        return Ok(active.clone());
    };
    let earlier = backend.earlier_policy(version).await?;
    let detail =
        format!("the cluster does not keep version {version}; see `oncegate policy history`");
    earlier.ok_or_else(|| Problem::new(Code::NotFound, detail))
}

/// `POST /v1/admin/policy/abandon`: drops a former naming, so that its keys may execute again.
#[utoipa::path(
    post,
    path = "/v1/admin/policy/abandon",
    operation_id = "abandon_former_naming",
    request_body = AbandonBody,
    responses((status = 200, description = "The remaining former namings", body = NamingProgress))
)]
pub(in crate::api) async fn abandon_naming(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let AbandonBody { id, reason } = extract::body(&call.body)?;
    call.audit(call.entry("policy.abandon", reason.as_deref())?.detail("id", id)).await?;
    let abandoned = match api.backend.client() {
        Some(client) => drain::abandon(client, id).await,
        None => Err(DrainError::Unknown(id)),
    };
    let (admin, is_done) = (&call.admin.name, abandoned.is_ok());
    tracing::warn!(admin, id, abandoned = is_done, "abandoning a former naming was requested");
    abandoned.map(|remaining| rendered(&remaining)).map_err(|error| {
        let detail = error.to_string();
        match error {
            DrainError::Unknown(_) => Problem::new(Code::NotFound, detail),
            DrainError::Submit(error) if error.certainty() == Certainty::Indefinite => {
                Problem::unavailable(detail).with_executed(Executed::Unknown)
            }
            DrainError::Submit(_) => Problem::unavailable(detail),
            DrainError::Refused(_) | DrainError::Unreadable(_) => {
                Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
            }
        }
    })
}
