//! The links between nodes, which decide where shards are led and how commands get there.
//!
//! Every process times its polls of the nodes (`meter`). A node shares its measurements as a
//! [`Row`] in its response to those polls, so each process can build the whole [`Matrix`]. `cost`
//! derives the best leaders from it, `detours` the links to avoid, and `status` describes it for
//! operators.

mod cost;
mod detours;
mod matrix;
mod meter;
mod quality;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub(crate) use self::cost::{Costs, Urgency};
pub(crate) use self::matrix::Matrix;
use self::meter::Meter;
pub(crate) use self::meter::Observation;
pub(crate) use self::quality::NodeQuality;
pub use self::status::{Bottleneck, DirectionStatus, LeaderReason, LinkStatus, NetworkStatus};
use crate::clock;
use crate::timings::{ROW_TTL, SLOW_LINK, is_distant};
use crate::types::NodeId;

/// A disk that takes this long to sync is slow.
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(400);

/// A link that loses this share of its packets is lossy.
const LOSSY: f64 = 0.015;

/// One link, as one of its ends measures it. A round trip of `None` means that it is broken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    /// The current round trip.
    pub(crate) round_trip_ms: Option<u32>,
    /// The round trip that placement assumes. For a while after a link recovers, this keeps the
    /// value that it had during the trouble.
    pub(crate) assumed_ms: Option<u32>,
}

/// What a node has measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    node: NodeId,
    age_ms: u32,
    /// Whether a replica of the node is far behind its leader.
    is_catching_up: bool,
    links: BTreeMap<NodeId, Link>,
    /// Encoded after the rest, for the releases that know it.
    #[serde(skip)]
    pub(crate) quality: NodeQuality,
}

/// What one process knows of the network.
pub(crate) struct Links {
    own: NodeId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    meters: BTreeMap<NodeId, Meter>,
    is_catching_up: bool,
    sync: Duration,
    refuses_for: Option<Bottleneck>,
    /// The peers that are better reached through another node.
    avoided: BTreeSet<NodeId>,
    /// The newest row of each other node, and when it was made.
    rows: BTreeMap<NodeId, (Row, Instant)>,
}

impl Links {
    pub(crate) fn new(own: NodeId) -> Self {
        Self { own, state: Mutex::default() }
    }

    /// Records a poll that was sent at `sent_at`, and the rows in its response.
    pub(crate) fn record_poll(&self, peer: NodeId, sent_at: Instant, rows: Vec<Row>) {
        let (mut state, now) = (self.lock(), clock::now());
        state.meters.entry(peer).or_default().sample(now.saturating_duration_since(sent_at), now);

        for row in rows.into_iter().filter(|row| row.node != self.own) {
            let age = Duration::from_millis(row.age_ms.into());
            let Some(made_at) = sent_at.checked_sub(age) else { continue };
            if state.rows.get(&row.node).is_none_or(|(_, known)| *known <= made_at) {
                state.rows.insert(row.node, (row, made_at));
            }
        }
    }

    /// Records a poll without a response, and its `timeout` if that is what ended it.
    pub(crate) fn record_failed_poll(&self, peer: NodeId, timeout: Option<Duration>) {
        self.lock().meters.entry(peer).or_default().fail(timeout);
    }

    /// Updates the links to all `peers`, and forgets every other node.
    pub(crate) fn observe(&self, peers: &BTreeMap<NodeId, Observation>) {
        let (mut state, now) = (self.lock(), clock::now());
        state.meters.retain(|peer, _| peers.contains_key(peer));
        state.rows.retain(|peer, _| peers.contains_key(peer));

        for (peer, observation) in peers {
            state.meters.entry(*peer).or_default().observe(*observation, now);
        }

        let matrix = state.view_of(self.own);
        for (peer, meter) in &mut state.meters {
            meter.weigh_loss(&matrix, [self.own, *peer], now);
        }
        let is_avoided = |(peer, meter): &(&NodeId, &Meter)| {
            matrix.is_avoided(self.own, **peer)
                || detours::has_faster_path(&matrix, [self.own, **peer], meter.timed_out)
        };
        state.avoided = state.meters.iter().filter(is_avoided).map(|(peer, _)| *peer).collect();
    }

    /// Sets how long this node's log takes to sync.
    pub(crate) fn set_sync(&self, sync: Duration) {
        self.lock().sync = sync;
    }

    /// Sets why this process has recently refused new keys.
    pub(crate) fn set_refuses_for(&self, bottleneck: Option<Bottleneck>) {
        self.lock().refuses_for = bottleneck;
    }

    /// Whether the link to `peer` is so slow or lossy that requests should go around it.
    pub(crate) fn is_avoided(&self, peer: NodeId) -> bool {
        self.lock().avoided.contains(&peer)
    }

    /// Whether the link to `peer` has recently been full or lossy while it worked.
    pub(crate) fn was_strained(&self, peer: NodeId) -> bool {
        self.lock().meters.get(&peer).is_some_and(|meter| meter.was_strained(clock::now()))
    }

    /// The links between the nodes and this process, which may be a gateway. It has no regions.
    pub(crate) fn own_view(&self) -> Matrix {
        self.lock().view_of(self.own)
    }

    /// Sets whether a replica of this node is far behind. Peers learn it on their next poll.
    pub(crate) fn set_catching_up(&self, is_catching_up: bool) {
        self.lock().is_catching_up = is_catching_up;
    }

    /// The round trip to `peer` when the link last worked; zero if it never has.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Duration {
        self.lock().meters.get(&peer).map_or(Duration::ZERO, Meter::round_trip)
    }

    /// Whether a round trip to `peer` is worth saving.
    pub(crate) fn is_distant(&self, peer: NodeId) -> bool {
        is_distant(self.round_trip(peer))
    }

    /// Whether the node `from` recently reported a working link to `to`.
    pub(crate) fn is_reported(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.lock();
        let row = state.fresh_rows(clock::now()).find(|(row, _)| row.node == from);
        row.and_then(|(row, _)| row.links.get(&to)?.round_trip_ms).is_some()
    }

    /// The rows for a process that polls this node: its own, and those of the nodes that have a
    /// broken or slow link, which the process may be unable to poll.
    pub(crate) fn shared_rows(&self) -> Vec<Row> {
        let state = self.lock();
        let is_poor = |link: &Link| link.round_trip_ms.is_none_or(|ms| ms >= millis(SLOW_LINK));
        let relayed =
            state.fresh_rows(clock::now()).filter(|(row, _)| row.links.values().any(is_poor));
        let relayed = relayed.map(|(row, age)| Row { age_ms: millis(age), ..row.clone() });

        relayed.chain([state.row_of(self.own)]).collect()
    }

    /// The links between the running nodes, given the region of every member.
    pub(crate) fn matrix(&self, regions: BTreeMap<NodeId, String>) -> Matrix {
        self.lock().matrix(self.own, regions)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    fn row_of(&self, own: NodeId) -> Row {
        let links = self.meters.iter().map(|(peer, meter)| (*peer, meter.link())).collect();
        let quality = NodeQuality {
            sync_ms: millis(self.sync),
            refuses_for: self.refuses_for,
            links: self.meters.iter().map(|(peer, meter)| (*peer, meter.quality())).collect(),
        };
        Row { node: own, age_ms: 0, is_catching_up: self.is_catching_up, links, quality }
    }

    fn view_of(&self, own: NodeId) -> Matrix {
        let members = self.meters.keys().chain([&own]).map(|node| (*node, String::new()));
        self.matrix(own, members.collect())
    }

    fn matrix(&self, own: NodeId, regions: BTreeMap<NodeId, String>) -> Matrix {
        let others = self.fresh_rows(clock::now()).map(|(row, _)| row.clone());
        Matrix::new(regions, others.chain([self.row_of(own)]))
    }

    /// The rows of other nodes that still count, with their ages.
    fn fresh_rows(&self, now: Instant) -> impl Iterator<Item = (&Row, Duration)> {
        let aged =
            self.rows.values().map(move |(row, at)| (row, now.saturating_duration_since(*at)));
        aged.filter(|(_, age)| *age <= ROW_TTL)
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Lets each node poll the others, except across the link between the first two.
    async fn poll_around_a_broken_link(all: &[Links; 3]) {
        let sent_at = clock::now();
        tokio::time::advance(Duration::from_millis(50)).await;
        for links in all {
            let mut peers = BTreeMap::new();
            for peer in all.iter().filter(|peer| peer.own != links.own) {
                let is_reachable = [links.own, peer.own].contains(&NODES[2]);
                if is_reachable {
                    links.record_poll(peer.own, sent_at, peer.shared_rows());
                }
                peers.insert(peer.own, Observation { is_reachable, ..Observation::default() });
            }
            links.observe(&peers);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_row_travels_around_a_broken_link_and_expires() {
        let all = NODES.map(Links::new);
        let [one, two, three] = NODES;
        let matrix = || all[0].matrix(NODES.map(|node| (node, node.to_string())).into());
        for _ in 0..3 {
            poll_around_a_broken_link(&all).await;
        }
        assert!(all[0].is_reported(two, three) && !all[0].is_reported(two, one));
        assert_eq!(matrix().link(two, three).round_trip_ms, Some(50));
        assert_eq!(matrix().link(two, one).round_trip_ms, None);

        tokio::time::advance(ROW_TTL).await;
        assert_eq!(Vec::from_iter(matrix().running()), [one]);
    }

    /// Three nodes that each send 50 packets a second to the others.
    struct LossyNetwork {
        all: [Links; 3],
        rounds: u64,
        /// For each link, in the order 1-2, 1-3, 2-3.
        resent: [f64; 3],
    }

    impl LossyNetwork {
        async fn start() -> Self {
            let mut network = Self { all: NODES.map(Links::new), rounds: 0, resent: [0.0; 3] };
            network.run(10, [0.0; 3]).await;
            network
        }

        async fn run(&mut self, seconds: u64, losses: [f64; 3]) {
            for _ in 0..10 * seconds {
                let sent_at = clock::now();
                tokio::time::advance(Duration::from_millis(100)).await;
                self.rounds += 1;
                self.resent = std::array::from_fn(|link| self.resent[link] + 5.0 * losses[link]);

                for links in &self.all {
                    let mut peers = BTreeMap::new();
                    for peer in self.all.iter().filter(|peer| peer.own != links.own) {
                        links.record_poll(peer.own, sent_at, peer.shared_rows());
                        let mut seen = Observation { is_reachable: true, ..Observation::default() };
                        seen.delivery.sent = 5 * self.rounds;
                        seen.delivery.resent =
                            self.resent[(links.own.0 + peer.own.0 - 3) as usize] as u64;
                        peers.insert(peer.own, seen);
                    }
                    links.observe(&peers);
                }
            }
        }

        fn best_leaders(&self) -> Vec<NodeId> {
            Costs::of(&self.all[0].own_view(), &NODES).cheapest(&NODES)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lossy_link_is_avoided_until_it_is_nearly_clean() {
        let mut network = LossyNetwork::start().await;
        for loss in [0.03, 0.01] {
            network.run(10, [loss, 0.0, 0.0]).await;
            assert!(network.all[1].is_avoided(NODES[0]), "{loss}");
            assert_eq!(network.best_leaders(), [NODES[2]], "{loss}");
        }

        network.run(8, [0.0; 3]).await;
        assert!(!network.all[1].is_avoided(NODES[0]));
        assert!(!network.all[0].own_view().is_settled(NODES[0]), "it is on probation");
    }

    #[tokio::test(start_paused = true)]
    async fn loss_without_a_cleaner_path_moves_nothing() {
        for losses in [[0.03, 0.03, 0.03], [0.05, 0.03, 0.0]] {
            let mut network = LossyNetwork::start().await;
            network.run(20, losses).await;
            assert_eq!(network.best_leaders(), NODES, "{losses:?}");
        }
    }
}
