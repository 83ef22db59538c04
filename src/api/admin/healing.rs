//! The status of self-healing, and the requests that steer it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::meta::Refusal;
use cluster::{Client, HealingStatus, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Call;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::problem::{Code, Executed, Problem};
use crate::store::{Store, metadata_at_least};

/// From about the time that it takes to notice a silent peer, to a year.
const DEAD_AFTER_MS: RangeInclusive<u64> = 5000..=365 * 86_400_000;

/// What the cluster is repairing or avoiding.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct HealingView {
    /// The shards with a replica that is unreachable, stalled or still being built.
    pub(crate) under_replicated: Vec<u16>,
    /// How long a node must be unreachable before its replicas are rebuilt elsewhere.
    pub(crate) dead_after_ms: u64,
    /// The nodes that were unreachable for that long and have not returned.
    pub(crate) dead: Vec<u64>,
    /// The nodes that an operator keeps leaders off.
    pub(crate) drained: Vec<u64>,
    /// The nodes that keep being paused, and therefore hand over their leaderships.
    pub(crate) slow: Vec<u64>,
}

impl From<HealingStatus> for HealingView {
    fn from(status: HealingStatus) -> Self {
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
        Self {
            under_replicated: status.under_replicated.iter().map(|shard| shard.0).collect(),
            dead_after_ms: status.dead_after.as_millis() as u64,
            dead: ids(&status.dead),
            drained: ids(&status.drained),
            slow: ids(&status.slow),
        }
    }
}

/// The body of `drain` and `undrain`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainBody {
    pub(crate) id: u64,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// Whether leaders are kept off a node.
#[derive(Serialize, ToSchema)]
struct DrainResponse {
    id: u64,
    drained: bool,
}

/// How long a node must be unreachable before its replicas are rebuilt elsewhere.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadAfter {
    pub(crate) dead_after_ms: u64,
    /// Recorded in the audit log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

/// `POST /v1/admin/cluster/drain`: keeps leaders off a node, for maintenance. Idempotent.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/drain",
    operation_id = "drain_node",
    request_body = DrainBody,
    responses((status = 200, description = "Its leaders are moving", body = DrainResponse))
)]
pub(in crate::api) async fn drain(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    set_drained(&api, request, true).await
}

/// `POST /v1/admin/cluster/undrain`: lets a drained node lead again. Idempotent.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/undrain",
    operation_id = "undrain_node",
    request_body = DrainBody,
    responses((status = 200, description = "The node may lead", body = DrainResponse))
)]
pub(in crate::api) async fn undrain(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    set_drained(&api, request, false).await
}

async fn set_drained(api: &Api, request: Request, drained: bool) -> Result<Response, Problem> {
    let call = Call::receive(api, request, Role::Operator).await?;
    let DrainBody { id, reason } = extract::body(&call.body)?;
    let action = if drained { "cluster.drain" } else { "cluster.undrain" };
    call.audit(call.entry(action, reason.as_deref())?.detail("id", id)).await?;
    let changed = client(api)?.set_drained(NodeId(id), drained, call.deadline).await?;
    let version = changed.map_err(refused)?;
    tracing::info!(admin = call.admin.name, node = id, drained, "drain changed");
    // So that the next status request reflects the change, which is committed either way.
    drop(metadata_at_least(&api.backend, version, call.deadline).await);
    Ok(rendered(&DrainResponse { id, drained }))
}

/// `POST /v1/admin/cluster/set-dead-after`: sets when an unreachable node's replicas are rebuilt.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/set-dead-after",
    operation_id = "set_dead_after",
    request_body = DeadAfter,
    responses((status = 200, description = "The time is committed", body = DeadAfter))
)]
pub(in crate::api) async fn set_dead_after(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let DeadAfter { dead_after_ms, reason } = extract::body(&call.body)?;
    if !DEAD_AFTER_MS.contains(&dead_after_ms) {
        return Err(Problem::invalid("\"dead_after_ms\" must be from 5 seconds to 365 days"));
    }
    let entry = call.entry("cluster.set-dead-after", reason.as_deref())?;
    call.audit(entry.detail("dead_after_ms", dead_after_ms)).await?;
    let delay = Duration::from_millis(dead_after_ms);
    let version = client(&api)?.set_dead_after(delay, call.deadline).await?.map_err(refused)?;
    tracing::info!(admin = call.admin.name, dead_after_ms, "dead-after time changed");
    drop(metadata_at_least(&api.backend, version, call.deadline).await);
    Ok(rendered(&DeadAfter { dead_after_ms, reason: None }))
}

/// Refuses to move a leader to a node that would hand it back.
pub(super) fn require_undrained(backend: &Store, node: u64) -> Result<(), Problem> {
    if backend.healing().is_some_and(|it| it.drained.contains(&NodeId(node))) {
        return Err(conflict(format!(
            "node {node} is drained; first run `oncegate cluster undrain --id {node}`"
        )));
    }
    Ok(())
}

fn client(api: &Api) -> Result<&Client, Problem> {
    api.backend.client().ok_or_else(|| refused(Refusal::State))
}

fn refused(refusal: Refusal) -> Problem {
    match refusal {
        Refusal::Node(id) => Problem::new(Code::NotFound, format!("the cluster has no node {id}")),
        Refusal::Placement => conflict(
            "a shard would have no replica that may lead; undrain or add another node first".into(),
        ),
        other => conflict(other.to_string()),
    }
}

fn conflict(detail: String) -> Problem {
    Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
}
