//! Turns the startup configuration into metadata: the initial members, shards, policy and zones.
//!
//! Every shard of a new cluster starts on all initial members. If a home must stay in one region,
//! the policy is therefore withheld until its replicas have left the others.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Inner, feature_activation, first_hold};
use crate::clock;
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::meta::placement::SLOTS;
use crate::meta::{
    Change, Home, LayoutChange, MetaState, POLICY_BYTES_MAX, PreviousSchemes, Refusal, Survive,
};
use crate::types::{NodeId, ShardId};

/// The timeout and retry pause for proposing the initial metadata.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The pause between attempts to publish zones.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(inner: Arc<Inner>) {
    let replicas = inner.replicas();
    if let Err(error) = inner.bootstrapper.form(&*inner.transport, &replicas).await {
        return inner.fail(error);
    }
    if inner.bootstrapper.is_founder()
        && let Err(error) = found(&inner).await
    {
        return inner.fail(error);
    }
    publish_zones(&inner).await;
}

/// Proposes the initial metadata unless it exists.
async fn found(inner: &Inner) -> Result<(), StartError> {
    let config = &inner.config;
    let router = &inner.router;
    let members: Vec<_> = config.peers.iter().map(|peer| peer.id).collect();
    let Some(nodes) = inner.bootstrapper.first_members(&config.peers) else { return Ok(()) };
    inner.meta_group.initialize(&members).await?;
    feature_activation::before_first_metadata(inner).await;
    first_hold::set(inner).await;
    let mut confined = config.confined_homes.clone();
    confined.retain(|name| config.homes.iter().any(|home| home.name == *name));
    let is_confined = !confined.is_empty();
    let (shards, homes) = first_shards(config)?;
    let found =
        |policy| Change::Found { nodes: nodes.clone(), shards, homes: homes.clone(), policy };
    while router.metadata().version == 0 {
        let layout = MetaState::first_layout(found(None), config.shards, &config.zones, &confined)
            .map_err(|error| StartError::Config(error.to_string()))?;
        let policy = config.first_policy.clone().filter(|_| !is_confined);
        propose(inner, 0, found(policy), layout).await?;
    }
    start_added_shards(inner).await?;
    let Some(policy) = config.first_policy.as_ref().filter(|_| is_confined) else { return Ok(()) };
    loop {
        let state = router.meta_state();
        // A cluster that was created without a policy does not get one from a restart.
        if state.policy.is_some() || state.sets.iter().all(|set| set.survive != Survive::Zone) {
            return Ok(());
        }
        match state.is_confinement_complete() {
            true => propose(inner, state.version, Change::Policy(policy.clone()), None).await?,
            false => sleep(RETRY_PAUSE).await,
        }
    }
}

/// The shard count and the homes of a new cluster. Homes that would leave none of the configured
/// shards for other tenants get additional ones.
fn first_shards(config: &NodeConfig) -> Result<(u16, Vec<Home>), StartError> {
    let mut homes = config.homes.clone();
    let mut shards = config.shards;
    if homes.iter().map(|home| u32::from(home.shards)).sum::<u32>() >= u32::from(shards) {
        for home in &mut homes {
            home.first_shard = shards;
            shards = shards.saturating_add(home.shards);
        }
    }
    if shards > SLOTS {
        let reason =
            format!("cluster.shards and the policy's homes exceed {SLOTS} shards together");
        return Err(StartError::Config(reason));
    }
    Ok((shards, homes))
}

/// Gives the additional shards of [`first_shards`] their first members. Repeating that after a
/// restart changes nothing, and a shard that has moved since has been initialized.
async fn start_added_shards(inner: &Inner) -> Result<(), StartError> {
    let (metadata, members) = (inner.router.metadata(), inner.bootstrapper.formed_by());
    if !members.contains(&inner.config.id) {
        return Ok(());
    }
    let added = metadata.homes.iter().filter(|home| home.first_shard >= inner.config.shards);
    for shard in added.flat_map(|home| home.first_shard..home.first_shard + home.shards) {
        let is_unmoved = || {
            let metadata = inner.router.metadata();
            metadata.shards.get(usize::from(shard)).is_some_and(|it| it.replicas == members)
        };
        while is_unmoved() && !inner.starter.is_damaged(ShardId(shard)) {
            if let Some(replica) = inner.router.replica(ShardId(shard)) {
                replica.initialize(&members).await?;
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// Makes one attempt. The caller sees in the metadata whether it succeeded.
async fn propose(
    inner: &Inner,
    base: u64,
    change: Change,
    layout: Option<LayoutChange>,
) -> Result<(), StartError> {
    let (service, bytes) = (&inner.client.control().metadata, change.policy_bytes());
    let until = clock::now() + PROPOSE_TIMEOUT + change.upload_time();
    let result = match layout {
        None => service.change(base, change, until).await,
        Some(_) => {
            service
                .change_namings(base, Some(change), layout, PreviousSchemes::default(), until)
                .await
        }
    };
    match result {
        Ok(Err(reason @ Refusal::TooLong)) if bytes > POLICY_BYTES_MAX => {
            return Err(StartError::Config(reason.to_string()));
        }
        result => tracing::debug!(?result, "proposed the initial metadata"),
    }
    sleep(RETRY_PAUSE).await;
    Ok(())
}

/// Gives members without a zone the configured one, so that an existing cluster can adopt zones.
async fn publish_zones(inner: &Inner) {
    loop {
        let (state, mut zones) = (inner.router.meta_state(), inner.config.zones.clone());
        let is_missing =
            |node: &NodeId| state.nodes.contains_key(node) && state.zone(*node).is_none();
        zones.retain(|node, _| state.version == 0 || is_missing(node));
        if zones.is_empty() {
            return;
        }
        if state.version > 0 {
            let (change, until) =
                (LayoutChange::Zones { zones, addition: None }, clock::now() + PROPOSE_TIMEOUT);
            let result = inner.client.change_layout(state.version, change, until).await;
            tracing::debug!(?result, "proposed the configured zones");
        }
        sleep(PUBLISH_INTERVAL).await;
    }
}
