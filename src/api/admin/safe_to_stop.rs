//! Reports whether a node can be stopped without any Raft group losing its quorum.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::{Code, Problem};

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct NodeQuery {
    node: Option<u64>,
}

/// Whether a node can be stopped.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SafeToStopResponse<'a> {
    pub(crate) node: u64,
    pub(crate) safe: bool,
    #[serde(borrow)]
    pub(crate) at_risk: Vec<GroupAtRisk<'a>>,
}

/// A Raft group that would lose its quorum.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct GroupAtRisk<'a> {
    /// `shard` or `metadata`.
    group: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard: Option<u16>,
    pub(crate) reason: String,
}

/// `GET /v1/admin/cluster/safe-to-stop?node=`: checks whether a node can be stopped. The default
/// is the node that serves the request.
///
/// The status is `200` whether or not the node is `safe`.
#[utoipa::path(
    get,
    path = "/v1/admin/cluster/safe-to-stop",
    operation_id = "check_safe_to_stop",
    params(NodeQuery),
    responses((status = 200, description = "The result of the check", body = SafeToStopResponse))
)]
pub(in crate::api) async fn safe_to_stop(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let NodeQuery { node } = extract::query(request.uri())?;
    let status = api.backend.status();
    let node = node.map(NodeId).or(status.id).ok_or_else(|| {
        Problem::invalid("this process is a gateway; name a node with \"node\" (--id in the CLI)")
    })?;
    if !status.members.iter().any(|member| member.peer.id == node) {
        return Err(Problem::new(Code::NotFound, format!("node {node} is not a cluster member")));
    }
    let risks = api.backend.quorum_risks(node).await;
    let at_risk = Vec::from_iter(risks.into_iter().map(|risk| GroupAtRisk {
        group: if risk.shard.is_some() { "shard" } else { "metadata" },
        shard: risk.shard.map(|shard| shard.0),
        reason: risk.reason,
    }));
    Ok(rendered(&SafeToStopResponse { node: node.0, safe: at_risk.is_empty(), at_risk }))
}
