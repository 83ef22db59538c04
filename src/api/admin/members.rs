//! Membership and shard placement. Each request commits the desired state; the cluster converges in
//! the background and reports progress in its status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::meta::{Change, Meta, NODES_MAX, PlacementError, Refusal, TopologyError};
use cluster::{Address, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Call;
use super::cluster::able;
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::config::syntax::limits::{NODE_IDS, invalid_region, invalid_zone};
use crate::config::{Role, parse_peer_address};
use crate::problem::{Code, Executed, Problem};
use crate::store::{latest_metadata, metadata_at_least};

/// The retry delay after a concurrent metadata change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The body of `add-node`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddNodeBody {
    pub(crate) id: u64,
    pub(crate) addr: String,
    pub(crate) region: String,
    /// The node's zone within its region. A member without one gets it.
    pub(crate) zone: Option<String>,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// The body of `remove-node`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveNodeBody {
    pub(crate) id: u64,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// The body of `move-shard`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveShardBody {
    pub(crate) shard: u16,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Recorded in the audit log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

/// A node whose membership is changing.
#[derive(Serialize, ToSchema)]
struct MemberResponse {
    id: u64,
    /// `joining` or `leaving`.
    standing: &'static str,
}

/// `POST /v1/admin/cluster/add-node`: admits a node and rebalances shards onto it.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/add-node",
    operation_id = "add_node",
    request_body = AddNodeBody,
    responses((status = 200, description = "The node is joining", body = MemberResponse))
)]
pub(in crate::api) async fn add_node(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let AddNodeBody { id, addr, region, zone, reason } = extract::body(&call.body)?;
    if !NODE_IDS.contains(&id) {
        return Err(Problem::invalid("\"id\" must be from 1 to 9223372036854775807"));
    }
    if let Some(rule) = invalid_region(&region) {
        return Err(Problem::invalid(format!("\"region\" {rule}")));
    }
    if let Some(rule) = zone.as_deref().and_then(invalid_zone) {
        return Err(Problem::invalid(format!("\"zone\" {rule}")));
    }
    let known = api.backend.meta().borrow().clone();
    if known.nodes.len() >= NODES_MAX && !known.nodes.contains_key(&NodeId(id)) {
        return Err(conflict(format!("a cluster has at most {NODES_MAX} nodes; remove one first")));
    }
    let address = peer_address(&addr)?;
    let entry = call.entry("cluster.add-node", reason.as_deref())?.detail("id", id);
    let entry = entry.detail("addr", address.to_string()).detail("region", region.as_str());
    call.audit(entry.detail("zone", zone.clone())).await?;
    let add = |metadata: &Meta, _: &BTreeSet<NodeId>| {
        let (node, known) = (NodeId(id), api.backend.addresses());
        let addition = metadata.addition_at(node, &address, region.clone(), &known)?;
        let current = api.backend.zones().remove(&node);
        match (zone.clone(), current) {
            (Some(zone), None) => Ok(Some(Commit::SetZone(node, zone, addition))),
            (Some(zone), Some(current)) if zone != current => {
                Err(TopologyError::Taken(node).into())
            }
            _ => Ok(addition.map(Commit::Change)),
        }
    };
    execute(&api, &call, Some(&address), add).await?;
    Ok(rendered(&MemberResponse { id, standing: "joining" }))
}

/// `POST /v1/admin/cluster/remove-node`: moves a node's shards away and removes it.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/remove-node",
    operation_id = "remove_node",
    request_body = RemoveNodeBody,
    responses((status = 200, description = "The node is leaving", body = MemberResponse))
)]
pub(in crate::api) async fn remove_node(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let RemoveNodeBody { id, reason } = extract::body(&call.body)?;
    call.audit(call.entry("cluster.remove-node", reason.as_deref())?.detail("id", id)).await?;
    let remove = |metadata: &Meta, reached: &BTreeSet<NodeId>| {
        Ok(api.backend.removal(metadata, NodeId(id), reached)?.map(Commit::Change))
    };
    execute(&api, &call, None, remove).await?;
    Ok(rendered(&MemberResponse { id, standing: "leaving" }))
}

/// `POST /v1/admin/cluster/move-shard`: moves a replica to another node.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/move-shard",
    operation_id = "move_shard",
    request_body = MoveShardBody,
    responses((status = 200, description = "The replica is moving", body = MoveShardBody))
)]
pub(in crate::api) async fn move_shard(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let MoveShardBody { shard, from, to, reason } = extract::body(&call.body)?;
    let entry = call.entry("cluster.move-shard", reason.as_deref())?.detail("shard", shard);
    call.audit(entry.detail("from", from).detail("to", to)).await?;
    able(&api.backend, to).await?;
    let relocate = |metadata: &Meta, reached: &BTreeSet<NodeId>| {
        let change =
            api.backend.relocation(metadata, shard, (NodeId(from), NodeId(to)), reached)?;
        Ok(change.map(Commit::Change))
    };
    execute(&api, &call, None, relocate).await?;
    Ok(rendered(&MoveShardBody { shard, from, to, reason: None }))
}

/// A node and the address of its peer listener.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeAddress {
    /// The node's ID.
    pub(crate) id: u64,
    /// A host name or IP address, and a port.
    pub(crate) addr: String,
    /// Recorded in the audit log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

/// `POST /v1/admin/cluster/set-address`: changes the address at which peers reach a node.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/set-address",
    operation_id = "set_address",
    request_body = NodeAddress,
    responses((status = 200, description = "The address is committed", body = NodeAddress))
)]
pub(in crate::api) async fn set_address(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let NodeAddress { id, addr, reason } = extract::body(&call.body)?;
    let address = peer_address(&addr)?;
    let entry = call.entry("cluster.set-address", reason.as_deref())?.detail("id", id);
    call.audit(entry.detail("addr", address.to_string())).await?;
    let change = |metadata: &Meta, _: &BTreeSet<NodeId>| {
        Ok(Some(Commit::Change(metadata.address_change(
            NodeId(id),
            &address,
            &api.backend.addresses(),
        )?)))
    };
    execute(&api, &call, Some(&address), change).await?;
    Ok(rendered(&NodeAddress { id, addr: address.to_string(), reason: None }))
}

fn peer_address(text: &str) -> Result<Address, Problem> {
    parse_peer_address(text).map_err(|wrong| Problem::invalid(format!("\"addr\" {wrong}")))
}

/// What a request commits.
#[derive(Debug)]
enum Commit {
    Change(Change),
    /// Gives a node its zone, together with the change that adds it, if any.
    SetZone(NodeId, String, Option<Change>),
}

impl Commit {
    /// What it does, for the log.
    fn describe(&self) -> String {
        match self {
            Self::SetZone(node, zone, None) => format!("put node {node} in zone {zone}"),
            Self::SetZone(node, zone, Some(_)) => format!("add node {node} in zone {zone}"),
            Self::Change(Change::Add { node, .. }) => format!("add node {node}"),
            Self::Change(Change::Stand { node, .. } | Change::Remove { node }) => {
                format!("remove node {node}")
            }
            Self::Change(Change::Move { node, .. }) => format!("change the address of node {node}"),
            Self::Change(Change::Place { shard, .. }) => format!("move a replica of shard {shard}"),
            Self::Change(_) => "change the metadata".to_owned(),
        }
    }
}

/// Derives a change from the latest metadata and commits it. `address` is that of the node which
/// the change adds or moves.
async fn execute(
    api: &Api,
    call: &Call<'_>,
    address: Option<&Address>,
    wanted: impl Fn(&Meta, &BTreeSet<NodeId>) -> Result<Option<Commit>, PlacementError>,
) -> Result<(), Problem> {
    loop {
        let metadata = latest_metadata(&api.backend, call.deadline).await?;
        let members = api.backend.status().members;
        let reached = members.iter().filter(|it| it.connected).map(|it| it.peer.id).collect();
        let change = wanted(&metadata, &reached).map_err(|obstacle| refused(&obstacle))?;
        let Some(change) = change else { return Ok(()) };
        let addr = address.map(Address::to_string);
        let admin = &call.admin.name;
        tracing::info!(admin, change = change.describe(), addr, "topology change requested");
        let (base, deadline) = (metadata.version, call.deadline);
        let changed = match (change, address.cloned()) {
            (Commit::Change(change), Some(address)) => {
                api.backend.change_with_address(base, change, address, deadline).await
            }
            (Commit::Change(change), None) => api.backend.change(base, change, deadline).await,
            (Commit::SetZone(node, zone, addition), address) => {
                api.backend.set_zone(base, (node, zone), addition.zip(address), deadline).await
            }
        };
        match changed? {
            Ok(version) => {
                // Wait so that the next status request reflects the change. It is committed even if
                // the wait times out.
                drop(metadata_at_least(&api.backend, version, call.deadline).await);
                return Ok(());
            }
            // A concurrent change won; retry once it has propagated.
            Err(Refusal::Stale(_)) if Instant::now() + POLL_INTERVAL < call.deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(refusal) => return Err(conflict(refusal.to_string())),
        }
    }
}

fn refused(obstacle: &PlacementError) -> Problem {
    let detail = obstacle.to_string();
    match obstacle {
        PlacementError::Topology(TopologyError::NoNode(_) | TopologyError::NoShard(_)) => {
            Problem::new(Code::NotFound, detail)
        }
        _ => conflict(detail),
    }
}

fn conflict(detail: String) -> Problem {
    Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
}
