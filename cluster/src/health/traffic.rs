//! Decides whether a load balancer should send traffic to this process.
//!
//! A fault that affects all processes alike must remove none of them: each still passes requests
//! through and serves its healthy shards. So a process compares its [`Level`] with those of the
//! others, and withdraws only while one of them is better, or while it is cut off from a majority
//! that may be. The best process therefore stays. So does one that is cut off together with a
//! shard's majority, because no process on the other side can serve that shard.
//!
//! Standalone gateways accept no connections, so they learn each other's levels through the nodes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::router::Router;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{CallError, Reply, Request};
use crate::types::NodeId;
use crate::{clock, codec};

/// The pause between comparisons, and the timeout of their requests.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a result must persist to take effect. Longer than an election.
const GRACE: Duration = Duration::from_secs(3);

/// The same for a process that is cut off. No election ends that, so the next comparison decides.
const CUT_OFF_GRACE: Duration = Duration::from_secs(1);

/// How long a published offer is valid. Below [`GRACE`], so a dead process removes no other.
pub(super) const OFFER_TTL: Duration = Duration::from_millis(2500);

/// How well a process serves. Greater is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Level {
    /// The number of shards in which it can claim keys.
    pub(crate) shards: u16,
    /// Whether it is free of faults of its own, such as a stalled disk.
    pub(crate) healthy: bool,
}

impl Level {
    /// The level of a process that is ready.
    pub(crate) fn best(router: &Router) -> Self {
        Self { shards: router.shard_ids().count() as u16, healthy: true }
    }
}

/// What a process offers to clients.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) level: Level,
    pub(crate) has_gateway: bool,
}

/// A node's response to a process that sent its own [`Level`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Offers {
    /// Absent while the node is starting or shutting down.
    node: Option<Offer>,
    /// The best of the other standalone gateways.
    gateway: Option<Level>,
}

/// The traffic readiness of one process.
#[derive(Default)]
pub(crate) struct Traffic(Mutex<State>);

#[derive(Default)]
struct State {
    own: Option<(Offer, Instant)>,
    gateways: BTreeMap<NodeId, (Level, Instant)>,
    /// A starting process takes no traffic until it is known to be as good as any other.
    takes_traffic: bool,
    /// Since when comparisons have contradicted `takes_traffic`.
    contradicted_since: Option<Instant>,
}

impl Traffic {
    /// Whether the process should get traffic now; `None` if it makes no comparisons.
    pub(crate) fn takes_traffic(&self, level: Level, router: &Router) -> Option<bool> {
        let mut state = self.lock();
        if level == Level::best(router) {
            state.admit();
        }
        state.own.map(|_| state.takes_traffic)
    }

    /// Publishes `own` and compares it with the offers of the other processes.
    pub(crate) async fn compare(&self, own: Offer, router: &Router) {
        self.lock().own = Some((own, clock::now()));
        if own.level == Level::best(router) {
            self.lock().admit();
            if !router.own().is_gateway() {
                return;
            }
        }
        let members = router.members(&router.metadata());
        let request = |node| async move {
            match node == router.own() {
                true => Some(Offers { node: None, ..self.offers(node) }),
                false => fetch(router, node, own.level).await,
            }
        };
        let responses = join_all(members.iter().map(|(peer, _)| request(peer.id))).await;
        if own.level != Level::best(router) {
            let may_stay = own.level.shards > 0 || !is_cut_off(&responses);
            let grace = if may_stay { GRACE } else { CUT_OFF_GRACE };
            self.lock().observe(may_stay && !is_outdone(own, &responses), grace, clock::now());
        }
    }

    /// Responds to another process's comparison.
    pub(crate) fn serve(&self, from: NodeId, body: &[u8], reply: Reply) {
        let Ok(level) = codec::decode(codec::TRAFFIC_LEVEL, body) else { return reply.refuse() };
        if from.is_gateway() {
            self.lock().gateways.insert(from, (level, clock::now()));
        }
        reply.send(codec::encode(codec::TRAFFIC_OFFERS, &self.offers(from)).into());
    }

    fn offers(&self, caller: NodeId) -> Offers {
        let (mut state, now) = (self.lock(), clock::now());
        let is_valid = |at: Instant| now.saturating_duration_since(at) <= OFFER_TTL;
        state.gateways.retain(|_, (_, at)| is_valid(*at));
        let others = state.gateways.iter().filter(|(gateway, _)| **gateway != caller);
        Offers {
            node: state.own.and_then(|(offer, at)| is_valid(at).then_some(offer)),
            gateway: others.map(|(_, (level, _))| *level).max(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn admit(&mut self) {
        (self.takes_traffic, self.contradicted_since) = (true, None);
    }

    fn observe(&mut self, should_take_traffic: bool, grace: Duration, now: Instant) {
        let since = *self.contradicted_since.get_or_insert(now);
        if should_take_traffic == self.takes_traffic
            || now.saturating_duration_since(since) >= grace
        {
            (self.takes_traffic, self.contradicted_since) = (should_take_traffic, None);
        }
    }
}

/// Exchanges levels with a node. `None` if it may be serving beyond this process's reach.
async fn fetch(router: &Router, node: NodeId, own: Level) -> Option<Offers> {
    let body = codec::encode(codec::TRAFFIC_LEVEL, &own).into();
    let request = Request { kind: Opcode::Traffic.into(), shard: NO_SHARD, body };
    match router.transport().call(node, request, TIMEOUT).await {
        Ok(body) => Some(codec::decode(codec::TRAFFIC_OFFERS, &body).unwrap_or_default()),
        // It is starting or runs an older release.
        Err(CallError::Refused) => Some(Offers::default()),
        Err(_) => router.transport().is_down(node).then(Offers::default),
    }
}

/// Whether a majority may be serving beyond this process's reach, given one response per member.
fn is_cut_off(responses: &[Option<Offers>]) -> bool {
    // With fewer than three nodes, the loss of one host looks like this to every gateway.
    let silent = responses.iter().filter(|response| response.is_none()).count();
    responses.len() >= 3 && silent > responses.len() / 2
}

/// Whether a process that responded would serve better.
fn is_outdone(own: Offer, responses: &[Option<Offers>]) -> bool {
    let nodes = || responses.iter().flatten().filter_map(|offers| offers.node);
    // A load balancer chooses among gateways, or among the APIs of nodes.
    let gateways = responses.iter().flatten().filter_map(|offers| offers.gateway);
    let alternatives = nodes().filter(|node| node.has_gateway || !own.has_gateway);
    let alternatives = alternatives.map(|node| node.level);
    match alternatives.chain(gateways.filter(|_| own.has_gateway)).max() {
        Some(best) => best > own.level,
        // The only gateway withdraws only if it is useless for claims through its own fault.
        None => own.level.shards == 0 && nodes().any(|node| node.level.shards > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(shards: u16, has_gateway: bool) -> Offer {
        Offer { level: Level { shards, healthy: true }, has_gateway }
    }

    /// The responses of three equal nodes that know of another gateway with `gateway` shards.
    fn cluster(node: Offer, gateway: Option<u16>) -> [Option<Offers>; 3] {
        let gateway = gateway.map(|shards| offer(shards, true).level);
        [(); 3].map(|()| Some(Offers { node: Some(node), gateway }))
    }

    #[test]
    fn process_withdraws_only_for_a_better_one() {
        for shards in [0, 11, 16] {
            assert!(!is_outdone(offer(shards, true), &cluster(offer(shards, true), None)));
        }
        assert!(is_outdone(offer(11, true), &cluster(offer(16, true), None)));
        let stalled = Offer { level: Level { shards: 16, healthy: false }, has_gateway: false };
        assert!(is_outdone(stalled, &cluster(offer(16, false), None)));
        assert!(!is_outdone(stalled, &cluster(offer(11, false), Some(16))));
    }

    #[test]
    fn gateways_that_share_a_fault_are_not_replaced_by_nodes_without_one() {
        let nodes = |gateway| cluster(offer(16, false), gateway);
        assert!(!is_outdone(offer(11, true), &nodes(Some(11))));
        assert!(!is_outdone(offer(0, true), &nodes(Some(0))));
        assert!(is_outdone(offer(11, true), &nodes(Some(16))));
        assert!(!is_outdone(offer(11, true), &nodes(None)));
        assert!(is_outdone(offer(0, true), &nodes(None)));
    }

    #[test]
    fn only_a_silent_majority_means_a_partition() {
        let down = || Some(Offers::default());
        assert!(is_cut_off(&[down(), None, None]));
        assert!(!is_cut_off(&[down(), down(), None]));
        assert!(!is_cut_off(&[None]));
    }

    #[test]
    fn result_takes_effect_only_after_the_grace_period() {
        let (mut state, start) = (State::default(), Instant::now());
        state.admit();
        let results = [false, false, false, true, false, false, false, false, true, true];
        let taken = results.into_iter().zip(0..).map(|(result, second)| {
            state.observe(result, GRACE, start + Duration::from_secs(second));
            state.takes_traffic
        });
        assert_eq!(Vec::from_iter(taken), [[true; 7].as_slice(), &[false; 3]].concat());
    }
}
