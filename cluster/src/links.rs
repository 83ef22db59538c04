//! The round trips between nodes, which decide where shards are led and how commands get there.
//!
//! Every process times its polls of the nodes (`meter`). A node shares its measurements as a
//! [`Row`] in its response to those polls, so each process can build the whole [`Matrix`]. `cost`
//! derives the best leaders from it, and `status` describes it for operators.

mod cost;
mod matrix;
mod meter;
mod status;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub(crate) use self::cost::{Costs, Urgency};
pub(crate) use self::matrix::Matrix;
use self::meter::Meter;
pub(crate) use self::meter::Observation;
pub use self::status::{LeaderReason, LinkStatus, NetworkStatus};
use crate::clock;
use crate::types::NodeId;

/// A shorter round trip is not worth saving. The nodes of one region are closer than this.
pub(crate) const NEARBY: Duration = Duration::from_millis(10);

/// What load can add to every round trip between nearby nodes.
pub(crate) const LOAD_MAX: Duration = Duration::from_millis(50);

/// A leader waits this long for the response to a heartbeat, so it cannot lead over a slower link.
const SLOW: Duration = Duration::from_millis(400);

/// How long a node's row counts. Several polls fit, also when a slow link relays them.
const ROW_TTL: Duration = Duration::from_secs(3);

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

    /// Updates the links to all `peers`, and forgets every other node.
    pub(crate) fn observe(&self, peers: &BTreeMap<NodeId, Observation>) {
        let (mut state, now) = (self.lock(), clock::now());
        state.meters.retain(|peer, _| peers.contains_key(peer));
        state.rows.retain(|peer, _| peers.contains_key(peer));

        for (peer, observation) in peers {
            state.meters.entry(*peer).or_default().observe(*observation, now);
        }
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
        self.round_trip(peer) >= NEARBY
    }

    /// Whether the node `from` recently reported a working link to `to`.
    pub(crate) fn is_reported(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.lock();
        let row = state.fresh_rows(clock::now()).find(|(row, _)| row.node == from);
        row.and_then(|(row, _)| row.links.get(&to)?.round_trip_ms).is_some()
    }

    /// The rows for a process that polls this node: its own, and those of the nodes that have a
    /// broken link, which the process may be unable to poll.
    pub(crate) fn shared_rows(&self) -> Vec<Row> {
        let state = self.lock();
        let has_broken_link = |row: &Row| row.links.values().any(|it| it.round_trip_ms.is_none());
        let relayed = state.fresh_rows(clock::now()).filter(|(row, _)| has_broken_link(row));
        let relayed = relayed.map(|(row, age)| Row { age_ms: millis(age), ..row.clone() });

        relayed.chain([state.row_of(self.own)]).collect()
    }

    /// The links between the running nodes, given the region of every member.
    pub(crate) fn matrix(&self, regions: BTreeMap<NodeId, String>) -> Matrix {
        let state = self.lock();
        let others = state.fresh_rows(clock::now()).map(|(row, _)| row.clone());

        Matrix::new(regions, others.chain([state.row_of(self.own)]))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    fn row_of(&self, own: NodeId) -> Row {
        let links = self.meters.iter().map(|(peer, meter)| (*peer, meter.link())).collect();
        Row { node: own, age_ms: 0, is_catching_up: self.is_catching_up, links }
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
                peers.insert(peer.own, Observation { is_reachable, noise: Duration::ZERO });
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
}
