//! Cluster status and leadership transfer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::features::{FeatureStatus, SUPPORTED};
use cluster::meta::{MemberState, Zones};
use cluster::{
    Addresses, Client, ClusterTime, MemberStatus, NetworkStatus, NodeId, NodeStatus, ShardId,
    ShardStatus, SubmitError, TransferError, duplicates, ephemeral_storage, has_former_leader,
    node_fault, refuses_clients, unverified_copies,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::backup::BackupView;
use super::certificates::CertificateView;
use super::clock::ClockView;
use super::healing::{HealingView, require_undrained};
use super::lost_upstreams::LostUpstreamView;
use super::network::NetworkView;
use super::resources::ResourceView;
use super::shard_sets::ShardSetView;
use super::stopped_payments::StoppedPaymentsView;
use super::storage::StorageView;
use super::{Call, quarantine};
use crate::api::Api;
use crate::api::claims::outcome::rendered;
use crate::api::extract;
use crate::config::Role;
use crate::policy::NamingProgress;
use crate::problem::{Code, Executed, Problem};
use crate::store::Store;

/// How long a newly started node may take to announce that it can lead.
const ELIGIBILITY_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between eligibility checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// This process's view of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ClusterView<'a> {
    /// The reporting node, or `null` for a stateless gateway.
    pub(crate) node: Option<u64>,
    #[serde(borrow)]
    pub(crate) nodes: Vec<NodeView<'a>>,
    /// The shards that requests use. Their IDs have gaps once a set has been dropped.
    pub(crate) shards: Vec<ShardView<'a>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) shard_sets: Vec<ShardSetView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) healing: Option<HealingView>,
    /// Why the cluster executes no key, if it awaits a restore or is a drill.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hold: Option<String>,
    /// Present if the cluster has a continuous backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<BackupView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage: Option<StorageView>,
    pub(crate) clock: ClockView,
    #[serde(default)]
    pub(crate) network: NetworkView,
    /// A node lists those of every process, and a standalone gateway only its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) resources: Vec<ResourceView>,
    /// The services that a gateway has lost. A standalone gateway lists only its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lost_upstreams: Vec<LostUpstreamView>,
    /// The operations with `money` whose requests no longer succeed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) stopped_payments: Vec<StoppedPaymentsView>,
    /// The certificates that expire within 30 days. A standalone gateway lists only its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) expiring_certificates: Vec<CertificateView>,
    #[schema(value_type = FeatureVersionView)]
    pub(crate) feature_version: Option<FeatureVersionView>,
    /// Present while records of earlier policies are draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) former_namings: Option<NamingProgress>,
    /// Present if the cluster was ever restored from a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) quarantine: Option<quarantine::QuarantineView<'a>>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct NodeView<'a> {
    pub(crate) id: u64,
    pub(crate) region: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,
    pub(crate) addr: String,
    pub(crate) connected: bool,
    pub(crate) fit: bool,
    /// Why it is not fit or serves no clients, and the next step. The phrase follows the words
    /// "node N".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fault: Option<String>,
    /// The further processes that run with its ID and a copy of its data directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) duplicates: Vec<DuplicateView>,
    /// Its copies that may have served keys as a second cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unverified_copies: Vec<UnverifiedCopyView>,
    /// `container_layer` or `tmpfs`, if its data directory is on storage that does not last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ephemeral_storage: Option<String>,
    /// `joining`, `active` or `leaving`.
    pub(crate) standing: &'a str,
    /// How many shards it leads.
    pub(crate) leads: usize,
    /// The number of replicas it hosts.
    pub(crate) replicas: usize,
}

/// The peer addresses of two processes with one node ID. Either may be the original.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct DuplicateView {
    pub(crate) accepted: String,
    pub(crate) rejected: String,
}

/// A sidelined process whose grants could not be compared with those of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct UnverifiedCopyView {
    /// Its peer address.
    pub(crate) address: String,
    /// The node that has raised the alert.
    pub(crate) witness: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ShardView<'a> {
    pub(crate) id: u16,
    pub(crate) leader: Option<u64>,
    /// The leader's region.
    pub(crate) region: Option<&'a str>,
    /// Why that node leads: `preferred`, `broken_link`, `nearest`, `balanced` or `temporary`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leader_reason: Option<&'a str>,
    /// The nodes that have a replica.
    pub(crate) replicas: Vec<u64>,
    /// The target replica set while the shard is moving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moving_to: Option<Vec<u64>>,
    /// The local replica, if any.
    #[serde(flatten)]
    pub(crate) replica: Option<ReplicaView>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ReplicaView {
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    pub(crate) applied_index: u64,
    purged_index: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct FeatureVersionView {
    pub(crate) active: u16,
    /// The newest version that this process supports.
    pub(crate) supported: u16,
    /// The members that are older or unreachable, while `active` is below `supported`.
    pub(crate) waiting_for: Vec<String>,
    /// The nodes whose `ONCEGATE_HOLD_FEATURE_VERSION` keeps `active` from rising.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) held_by: Vec<u64>,
}

/// The body of `transfer`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferBody {
    pub(crate) shard: u16,
    pub(crate) to: u64,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

/// A shard and its new leader.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct TransferResponse {
    pub(crate) shard: u16,
    pub(crate) leader: u64,
}

/// `GET /v1/admin/cluster`: returns this process's view of nodes, shards and leaders.
#[utoipa::path(
    get,
    path = "/v1/admin/cluster",
    operation_id = "get_cluster",
    responses((status = 200, description = "The cluster status", body = ClusterView))
)]
pub(in crate::api) async fn status(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    api.admin(request.headers(), Role::Viewer).await?;
    let metadata = api.backend.meta().borrow().clone();
    let quarantine = match &metadata.quarantine {
        Some(it) => Some(quarantine::QuarantineView::load(&api, it).await),
        None => None,
    };
    let (backup, stopped_payments) =
        tokio::join!(BackupView::load(&api.backend), StoppedPaymentsView::all(&api));
    let status = without_former_leaders(&api.backend);
    let time = api.backend.cluster_time();
    let zones = api.backend.zones();
    let network = api.backend.client().map(Client::network).unwrap_or_default();
    let (features, addresses) = (api.backend.features(), api.backend.addresses());
    let mut view = view(&status, &time, &features, &addresses, &zones, &network);
    if let Some(client) = api.backend.client() {
        view.nodes.iter_mut().for_each(|node| add_reports(client, node));
    }
    let progress = Some(api.backend.naming_state().1.progress);
    let former_namings = progress.filter(|it| !it.is_empty()).map(|it| NamingProgress::decode(&it));
    let shard_sets = ShardSetView::all(&api.backend);
    let healing = api.backend.healing().map(Into::into);
    let hold = api.backend.hold_reason();
    Ok(rendered(&ClusterView {
        shard_sets,
        healing,
        hold,
        backup,
        stopped_payments,
        storage: api.backend.client().map(StorageView::of),
        former_namings,
        quarantine,
        resources: api.backend.client().map(ResourceView::all).unwrap_or_default(),
        lost_upstreams: api.backend.client().map(LostUpstreamView::all).unwrap_or_default(),
        expiring_certificates: api.backend.client().map(CertificateView::all).unwrap_or_default(),
        ..view
    }))
}

fn without_former_leaders(backend: &Store) -> NodeStatus {
    let mut status = backend.status();
    for shard in &mut status.shards {
        if backend.client().is_some_and(|client| has_former_leader(client, shard.shard)) {
            shard.leader = None;
        }
    }
    status
}

/// Adds what the health reports say about a node.
fn add_reports(client: &Client, node: &mut NodeView<'_>) {
    let id = NodeId(node.id);
    node.ephemeral_storage = ephemeral_storage(client, id).map(|it| it.name().to_owned());
    node.fault = node_fault(client, id).filter(|_| !node.fit || refuses_clients(client, id));
    node.duplicates = duplicates(client)
        .into_iter()
        .filter(|it| it.node == id)
        .map(|it| DuplicateView { accepted: it.accepted, rejected: it.rejected })
        .collect();
    node.unverified_copies = unverified_copies(client)
        .into_iter()
        .filter(|copy| copy.node == id)
        .map(|copy| UnverifiedCopyView { address: copy.address, witness: copy.witness.0 })
        .collect();
}

/// `POST /v1/admin/cluster/transfer`: transfers a shard's leadership.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/transfer",
    operation_id = "transfer_leadership",
    request_body = TransferBody,
    responses((status = 200, description = "Leadership moved", body = TransferResponse))
)]
pub(in crate::api) async fn transfer(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let TransferBody { shard, to, reason } = extract::body(&call.body)?;
    let entry = call.entry("cluster.transfer", reason.as_deref())?;
    call.audit_best_effort(entry.detail("shard", shard).detail("to", to)).await;
    require_undrained(&api.backend, to)?;
    able(&api.backend, to).await?;
    let moved = api.backend.transfer(ShardId(shard), NodeId(to)).await;
    tracing::info!(admin = call.admin.name, shard, to, moved = moved.is_ok(), "transfer requested");
    moved.map_err(transfer_problem)?;
    Ok(rendered(&TransferResponse { shard, leader: to }))
}

/// Checks that a target node is eligible; otherwise it would immediately give up the shard.
///
/// # Errors
///
/// Fails if the node is a member that does not report that it can lead.
pub(super) async fn able(backend: &Store, node: u64) -> Result<(), Problem> {
    let is_unfit = || {
        let members = backend.status().members;
        members.iter().any(|member| member.peer.id.0 == node && !member.fit)
    };
    let until = Instant::now() + ELIGIBILITY_TIMEOUT;
    while is_unfit() {
        if Instant::now() >= until {
            let detail = format!(
                "node {node} is not eligible: it is unreachable or shutting down, its disk is \
                 full, or its clock is not trusted"
            );
            return Err(Problem::new(Code::StateConflict, detail).with_executed(Executed::No));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn view<'a>(
    status: &'a NodeStatus,
    time: &ClusterTime,
    features: &FeatureStatus,
    addresses: &Addresses,
    zones: &Zones,
    network: &NetworkStatus,
) -> ClusterView<'a> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let leads = |id| status.shards.iter().filter(|shard| shard.leader == Some(id)).count();
    let has = |id| status.shards.iter().filter(|it| it.placement.replicas.contains(&id)).count();
    let node = |member: &'a MemberStatus| NodeView {
        id: member.peer.id.0,
        region: &member.peer.region,
        zone: zones.get(&member.peer.id).cloned(),
        addr: addresses.get(&member.peer.id).unwrap_or(&member.peer.addr.into()).to_string(),
        connected: member.connected,
        fit: member.fit,
        fault: None,
        duplicates: Vec::new(),
        unverified_copies: Vec::new(),
        ephemeral_storage: None,
        standing: match member.standing {
            MemberState::Joining => "joining",
            MemberState::Active => "active",
            MemberState::Leaving => "leaving",
        },
        leads: leads(member.peer.id),
        replicas: has(member.peer.id),
    };
    let region = |leader: NodeId| {
        let member = status.members.iter().find(|member| member.peer.id == leader);
        member.map(|member| member.peer.region.as_str())
    };
    let shard = |shard: &ShardStatus| ShardView {
        id: shard.shard.0,
        leader: shard.leader.map(|leader| leader.0),
        region: shard.leader.and_then(region),
        leader_reason: shard
            .leader
            .and(network.leaders.get(&shard.shard))
            .map(|reason| reason.name()),
        replicas: ids(&shard.placement.replicas),
        moving_to: shard.placement.next.as_deref().map(ids),
        replica: shard.replica.map(|replica| ReplicaView {
            term: replica.term,
            last_index: replica.last_index,
            applied_index: replica.applied_index,
            purged_index: replica.purged_index,
        }),
    };
    ClusterView {
        node: status.id.map(|node| node.0),
        nodes: status.members.iter().map(node).collect(),
        shards: status.shards.iter().map(shard).collect(),
        clock: ClockView::new(status, time),
        network: NetworkView::new(status, network),
        feature_version: Some(FeatureVersionView {
            active: features.active,
            supported: SUPPORTED,
            waiting_for: features.waiting_for(),
            held_by: features.holds.keys().map(|node| node.0).collect(),
        }),
        shard_sets: Vec::new(),
        healing: None,
        hold: None,
        backup: None,
        storage: None,
        former_namings: None,
        quarantine: None,
        resources: Vec::new(),
        lost_upstreams: Vec::new(),
        stopped_payments: Vec::new(),
        expiring_certificates: Vec::new(),
    }
}

fn transfer_problem(reason: TransferError) -> Problem {
    let detail = reason.to_string();
    match reason {
        TransferError::NoShard => Problem::new(Code::NotFound, detail),
        TransferError::NoReplica => Problem::invalid(detail),
        TransferError::UnderWay | TransferError::Behind => {
            Problem::new(Code::StateConflict, detail).with_executed(Executed::No)
        }
        TransferError::NotLeader => Problem::unavailable(detail),
        TransferError::ConfigMismatch => Problem::from(SubmitError::ConfigMismatch),
        TransferError::NotElected => Problem::unavailable(detail).with_executed(Executed::Unknown),
    }
}
