//! Samples the state of the cluster into gauges, and logs records that became indeterminate.
//! Reads only memory.

mod indeterminate_log;
mod network;

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::gauge;

use self::indeterminate_log::IndeterminateLog;
use self::network::NetworkGauges;
use crate::client::Client;
use crate::control::report::Readiness;
use crate::features::SUPPORTED;
use crate::health::IndeterminateSummary;
use crate::meta::{SetState, ShardSet};
use crate::router::Router;
use crate::runtime::metric_names as names;
use crate::types::{NodeId, ShardId};

const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the future is dropped.
pub(crate) async fn run(client: Client) {
    let router = client.router();
    let node = names::node_label(router.own());
    let (mut lag, mut log) = (BTreeMap::new(), IndeterminateLog::default());
    let (mut has_step, mut network) = (false, NetworkGauges::default());
    loop {
        sample_availability(&client, &node);
        sample_leaders(router, &node);
        set(names::VERSION_WAITING, &node, (router.features.active() < SUPPORTED).into());
        sample_clock(router, &node, &mut has_step);
        sample_lag(router, &node, &mut lag);
        network.sample_if_due(&client, &node);
        log.end_window_if_due();
        for (id, shard) in router.shards() {
            log.report(id, shard.replica().take_transitions());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn set(name: &'static str, node: &str, value: f64) {
    gauge!(name, "node" => node.to_owned()).set(value);
}

fn sample_availability(client: &Client, node: &str) {
    let (router, status) = (client.router(), client.status());
    for (state, connected) in [("connected", true), ("disconnected", false)] {
        let peers = status.members.iter().filter(|member| member.peer.id != router.own());
        let count = peers.filter(|member| member.connected == connected).count();
        gauge!(names::PEERS, "node" => node.to_owned(), "state" => state).set(count as f64);
    }
    let connected = router.transport().connected();
    let lacks_quorum = |id: &ShardId| match router.leader(*id) {
        None => true,
        Some(leader) if leader != router.own() => !connected.contains(&leader),
        Some(_) => router.replica(*id).is_none_or(|replica| replica.quorum_lost()),
    };
    set(names::SHARDS, node, status.shards.len() as f64);
    set(names::WITHOUT_QUORUM, node, router.shard_ids().filter(lacks_quorum).count() as f64);
    set(names::UNDER_REPLICATED, node, client.health().under_replicated().len() as f64);
    let sets = client.shard_sets();
    let draining = sets.iter().filter(|set| set.state == SetState::Draining);
    set(names::DRAINING_SHARDS, node, draining.map(|set| set.shards.len()).sum::<usize>() as f64);
    let missing =
        |it: &ShardSet| Some(usize::from(client.recommended_shards(it)?) - it.shards.len());
    set(names::SHARD_SHORTFALL, node, sets.iter().filter_map(missing).sum::<usize>() as f64);
    set(names::READY, node, (client.readiness() == Readiness::Ready).into());
    let quarantined = router.metadata().quarantine.as_ref().is_some_and(|it| it.ended.is_none());
    set(names::QUARANTINE, node, quarantined.into());
}

fn sample_leaders(router: &Router, node: &str) {
    let shards = router.shards();
    let led = Vec::from_iter(shards.iter().filter_map(|(_, it)| it.replica().backlog_if_leader()));
    let summary = IndeterminateSummary::of(&led, router);
    let age = summary.oldest.map_or(0, |since| router.guard().time().since(since).get() / 1000);
    set(names::LEADERS, node, led.len() as f64);
    set(names::INDETERMINATE, node, summary.records as f64);
    set(names::OLDEST_AGE, node, age as f64);
}

/// Logs when a step appears or ends.
fn sample_clock(router: &Router, node: &str, has_step: &mut bool) {
    let step_ms = router.guard().cluster_time().step_ms;
    set(names::CLOCK_STEP, node, step_ms.unwrap_or(0) as f64 / 1000.0);
    match (std::mem::replace(has_step, step_ms.is_some()), step_ms) {
        (false, Some(step_ms)) => tracing::warn!(
            step_ms,
            "the wall clocks differ from cluster time; correct them or, if they are right, run \
             `oncegate cluster accept-clock`"
        ),
        (true, None) => tracing::info!("the wall clocks no longer differ from cluster time"),
        _ => {}
    }
}

/// `lag` remembers former followers, whose series must return to zero.
fn sample_lag(router: &Router, node: &str, lag: &mut BTreeMap<NodeId, u64>) {
    lag.values_mut().for_each(|entries| *entries = 0);
    for (_, shard) in router.shards() {
        for (peer, entries) in shard.replica().follower_lag() {
            *lag.entry(peer).or_default() += entries;
        }
    }
    if !router.own().is_gateway() {
        for peer in router.metadata().nodes.keys().filter(|peer| **peer != router.own()) {
            lag.entry(*peer).or_default();
        }
    }
    for (peer, entries) in lag {
        let labels = [("node", node.to_owned()), ("peer", peer.to_string())];
        gauge!(names::LAG, &labels).set(*entries as f64);
    }
}
