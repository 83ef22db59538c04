//! Replication lag and faults of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::HeaderMap;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::config::Role;
use crate::problem::Problem;

#[derive(Serialize, ToSchema)]
struct Replication {
    /// Why the responding process cannot serve claims, if it cannot.
    not_ready: Option<String>,
    nodes: Vec<NodeReplicas>,
}

#[derive(Serialize, ToSchema)]
struct NodeReplicas {
    id: u64,
    fault: Option<String>,
    /// By shard: how many log entries the replica is behind the most advanced one.
    lag: BTreeMap<String, u64>,
}

/// Returns each node's replication lag, polled once per second.
#[utoipa::path(
    get, path = "/v1/admin/cluster/replicas", operation_id = "get_replicas",
    responses((status = 200, description = "The replication state", body = Replication))
)]
pub(in crate::api) async fn replicas(
    State(api): State<Arc<Api>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    api.admin(&headers, Role::Viewer).await?;
    let nodes = api.backend.replication().into_iter().map(|it| NodeReplicas {
        id: it.node.0,
        fault: it.fault.map(|fault| format!("node {} {fault}", it.node)),
        lag: it.lag.into_iter().map(|(shard, lag)| (shard.0.to_string(), lag)).collect(),
    });
    let not_ready = match api.backend.readiness() {
        cluster::Readiness::Ready => None,
        cluster::Readiness::NotReady(reason) => Some(reason),
    };
    Ok(rendered(&Replication { not_ready, nodes: nodes.collect() }))
}
