//! Shows the shard sets, and changes a shard count.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use cluster::meta::{SetState, ShardSet, Survive};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Call;
use super::policy::apply_problem;
use crate::api::claims::outcome::rendered;
use crate::api::{Api, extract};
use crate::config::Role;
use crate::policy;
use crate::problem::Problem;
use crate::store::Store;

/// A fixed list of shards.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct ShardSetView<'a> {
    /// Its name in record names. The first set of tenants without a home has the empty name.
    name: String,
    /// Its home, or `null` for tenants without one.
    pub(crate) home: Option<String>,
    /// `starting`, `active`, `draining` or `retired`.
    pub(crate) state: &'a str,
    pub(crate) shards: Vec<u16>,
    /// The region in which its leaders should be.
    pub(crate) prefer: Option<String>,
    /// `region`, or `zone` if its replicas stay in that region.
    pub(crate) survive: &'a str,
    /// The records that a draining set still has, or `null` until they are counted.
    pub(crate) records: Option<u64>,
    /// Those that are indeterminate or kept forever, and so need an operator.
    pub(crate) permanent_records: u64,
    /// When the last of the others expires, in Unix milliseconds.
    pub(crate) expires_at_ms: Option<u64>,
    /// The count to reshard to, if nodes have no shard to lead or a local replica is too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recommended_shards: Option<u16>,
}

impl ShardSetView<'_> {
    /// The sets that have replicas, oldest first.
    pub(super) fn all(backend: &Store) -> Vec<Self> {
        let (.., sets) = backend.naming_state();
        let view = |set| Self::of(set, backend.recommended_shards(set));
        sets.iter().filter_map(view).collect()
    }

    fn of(set: &ShardSet, recommended_shards: Option<u16>) -> Option<Self> {
        let expiring = set.remaining.filter(|count| count.records > count.permanent);
        Some(Self {
            state: match set.state {
                SetState::Starting => "starting",
                SetState::Active => "active",
                SetState::Draining => "draining",
                SetState::Retired => "retired",
                _ => return None,
            },
            name: set.name.clone().unwrap_or_default(),
            home: set.home.clone(),
            shards: set.shards.iter().map(|shard| shard.0).collect(),
            prefer: set.prefer.clone(),
            survive: if set.survive == Survive::Zone { "zone" } else { "region" },
            records: set.remaining.map(|count| count.records),
            permanent_records: set.remaining.map_or(0, |count| count.permanent),
            expires_at_ms: expiring.map(|count| count.expires_at.as_millis()),
            recommended_shards,
        })
    }
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReshardBody {
    /// The number of shards for new records.
    #[schema(minimum = 1, maximum = 4096)]
    pub(crate) shards: u16,
    /// The home. The default is the shards of tenants without one.
    pub(crate) home: Option<String>,
    /// Recorded in the audit log.
    pub(crate) reason: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ReshardResponse<'a> {
    /// The version of the active policy, which a change of shard count raises.
    policy_version: u64,
    shard_sets: Vec<ShardSetView<'a>>,
}

/// `POST /v1/admin/cluster/reshard`: puts new records on a new set of shards. The old set drains.
#[utoipa::path(
    post,
    path = "/v1/admin/cluster/reshard",
    operation_id = "reshard",
    request_body = ReshardBody,
    responses((status = 200, description = "New records use that many", body = ReshardResponse))
)]
pub(in crate::api) async fn reshard(
    State(api): State<Arc<Api>>,
    request: Request,
) -> Result<Response, Problem> {
    let call = Call::receive(&api, request, Role::Operator).await?;
    let ReshardBody { shards, home, reason } = extract::body(&call.body)?;
    let entry = call.entry("cluster.reshard", reason.as_deref())?;
    call.audit(entry.detail("shards", shards).detail("home", home.clone())).await?;
    let admin = &call.admin.name;
    let resharded = policy::reshard(&api.backend, home.clone(), shards, admin.clone()).await;
    tracing::info!(admin, home, shards, applied = resharded.is_ok(), "resharding requested");
    let policy_version = resharded.map_err(apply_problem)?;
    let shard_sets = ShardSetView::all(&api.backend);
    let mut response = rendered(&ReshardResponse { policy_version, shard_sets });
    response.extensions_mut().insert(policy::PolicyApplied(policy_version));
    Ok(response)
}
