//! Keeps replicas whose stored state cannot be trusted out of their Raft groups.
//!
//! Raft assumes that a node never forgets a vote or an acknowledged entry. An older copy of a data
//! directory breaks that assumption, and only other nodes can notice. So every pair of nodes
//! exchanges a [`Report`] before any Raft request, and periodically afterwards.
//!
//! - `ledger` is the durable state, with the serial numbers that reveal a rollback.
//! - `gate` decides which Raft requests a replica may send and serve.
//! - `rejoin` brings a rolled-back replica back.
//! - `divergence` finds replicas that disagree on committed state, which is what a rollback without
//!   a witness leads to.

mod divergence;
mod gate;
mod ledger;
mod rejoin;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use self::divergence::Checksum;
pub(super) use self::divergence::{Checksums, contradicts};
pub(super) use self::gate::Gate;
pub(super) use self::ledger::Ledger;
use self::ledger::Serials;
use super::Replica;
use super::types::LogId;
use super::wire::WireLogId;
use crate::error::StartError;
use crate::metric_names;
use crate::storage::wal::{ShardLog, Wal};
use crate::types::{NodeId, ShardId};
use crate::{clock, codec};

/// Why a replica is excluded from its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error(
        "the data directory was rolled back to an older copy; this node does not vote until it has \
         caught up from a majority of other nodes. Start them; if a majority was rolled back, see \
         `accept-rollback` in the runbook"
    )]
    RolledBack,
    #[error(
        "committed state has diverged from node {0}, so this replica is stopped; keys may have run \
         twice. See `accept-divergence` in the runbook"
    )]
    Diverged(NodeId),
}

/// What two nodes send each other, as both request and response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The sender's durable serial numbers for the receiver.
    serials: Serials,
    groups: BTreeMap<u16, GroupReport>,
}

#[derive(Debug, Serialize, Deserialize)]
struct GroupReport {
    /// If the sender leads: the last committed entry that the receiver acknowledged. It reveals a
    /// rollback that is too short for the serial numbers.
    acknowledged: Option<WireLogId>,
    checksum: Option<Checksum>,
    /// The sender has stopped its replica because it disagrees with the receiver's.
    diverged: bool,
}

/// The integrity state of one node, shared by its replicas.
pub(crate) struct Integrity {
    shards: u16,
    /// Stores the ledger in its vote slot, so that it is synced, and rolled back, with the logs.
    log: ShardLog,
    state: Mutex<State>,
    /// Held from detecting a rollback until it is fenced, so that two witnesses fence it once.
    fencing: Mutex<()>,
}

struct State {
    ledger: Ledger,
    sessions: BTreeMap<NodeId, Session>,
    /// Whether all peers have had their chance to report a rollback since the process started.
    open: bool,
    /// Since when rolled-back replicas have refused requests.
    fenced_at: Instant,
    /// The entry that each rolled-back replica must apply, once it has found a leader.
    targets: BTreeMap<ShardId, LogId>,
}

/// The exchange with one peer since this process started.
#[derive(Default)]
struct Session {
    /// Only synced numbers are sent; otherwise a crash would look like a rollback.
    durable: Serials,
    first_issued: Option<u64>,
    /// The peer has checked this directory and durably recorded this start, or is too old to.
    verified: bool,
}

impl Integrity {
    /// Reads the ledger of a node in a cluster with `shards` shards.
    pub(crate) fn load(wal: &Wal, shards: u16) -> Result<Arc<Self>, StartError> {
        let log = wal.shard(ShardId::NODE);
        let stored = log.vote().map(|bytes| codec::decode(codec::INTEGRITY_LEDGER, &bytes));
        let ledger: Ledger = stored
            .transpose()
            .map_err(|error| StartError::Engine(format!("integrity ledger: {error}")))?
            .unwrap_or_default();
        let session = |durable| Session { durable, ..Session::default() };
        let sessions = ledger.peers.iter().map(|(peer, it)| (*peer, session(*it))).collect();
        let (fenced_at, targets) = (clock::now(), BTreeMap::new());
        let state = State { ledger, sessions, open: false, fenced_at, targets };
        Ok(Arc::new(Self { fencing: Mutex::default(), shards, log, state: Mutex::new(state) }))
    }

    /// Builds the report for `peer` on this node's `replicas`.
    pub(crate) fn report(&self, peer: NodeId, replicas: &[Replica]) -> Report {
        let group = |replica: &Replica| GroupReport {
            acknowledged: replica.acknowledged_by(peer).map(Into::into),
            checksum: replica.position.checksums.latest(),
            diverged: replica.fault() == Some(Fault::Diverged(peer)),
        };
        let groups = replicas.iter().map(|replica| (replica.shard.0, group(replica))).collect();
        let serials = self.lock().sessions.get(&peer).map(|session| session.durable);
        Report { serials: serials.unwrap_or_default(), groups }
    }

    /// Checks this node against a peer's report and durably advances their serial numbers.
    pub(crate) async fn receive(
        &self,
        peer: NodeId,
        report: &Report,
        replicas: &[Replica],
    ) -> io::Result<()> {
        let mut lost_entries = false;
        for replica in replicas {
            let Some(group) = report.groups.get(&replica.shard.0) else { continue };
            let differs = |theirs| replica.position.checksums.differs(theirs);
            if group.diverged || group.checksum.is_some_and(differs) {
                replica.gate.diverge(peer);
            }
            // A leader keeps reporting lost entries until it has sent them again.
            if !self.is_verified(peer) && !replica.is_fenced() {
                lost_entries |= replica.has_lost(group.acknowledged.map(Into::into)).await?;
            }
        }
        let Serials { issued, witnessed } = report.serials;
        {
            let _one_at_a_time = self.fencing.lock().expect("no holder panics");
            if lost_entries || self.lock().ledger.has_forgotten(peer, witnessed) {
                self.fence(peer, witnessed);
            }
        }
        let mut serials = Serials::default();
        let synced = self.update(|state| {
            serials = state.ledger.advance(peer, issued);
            let session = state.sessions.entry(peer).or_default();
            session.verified |= witnessed >= *session.first_issued.get_or_insert(serials.issued);
        });
        synced.await.map_err(io::Error::other)??;
        let mut state = self.lock();
        let session = state.sessions.entry(peer).or_default();
        session.durable = session.durable.max(serials);
        Ok(())
    }

    /// Fences every group, even those without a replica here: the metadata was rolled back too.
    fn fence(&self, witness: NodeId, witnessed: u64) {
        #[cfg(feature = "testing")]
        assert!(
            crate::testing::simulation::Machine::current().is_none(),
            "a simulated crash was mistaken for a rollback"
        );
        self.update(|state| {
            state.ledger.roll_back(witnessed, (0..self.shards).chain([ShardId::META.0]));
            state.fenced_at = clock::now();
            state.targets.clear();
        });
        metrics::counter!(metric_names::ROLLBACKS).increment(1);
        tracing::error!(witness = witness.0, "{}", Fault::RolledBack);
    }

    /// Notes that `peer` runs a release without reports. Returns `false`, and excludes the peer, if
    /// it has reported before: only an older copy of its directory opens with that release.
    pub(crate) fn admit_legacy(&self, peer: NodeId) -> bool {
        let mut state = self.lock();
        let verified = !state.ledger.peers.contains_key(&peer);
        state.sessions.entry(peer).or_default().verified = verified;
        verified
    }

    /// Whether the startup exchange with `peer` is complete.
    pub(crate) fn is_verified(&self, peer: NodeId) -> bool {
        self.lock().is_verified(peer)
    }

    /// Allows Raft requests to and from verified peers.
    pub(crate) fn open(&self) {
        self.lock().open = true;
    }

    /// Whether [`Integrity::open`] was called.
    pub(crate) fn is_open(&self) -> bool {
        self.lock().open
    }

    /// Operator override: rolled-back replicas vote again with the state that they have.
    pub(crate) fn accept_rollback(&self) {
        self.update(|state| state.ledger.rolled_back.clear());
    }

    /// Operator override: diverged replicas serve again with the state that they have.
    pub(crate) fn accept_divergence(&self) {
        self.update(|state| state.ledger.diverged.clear());
    }

    /// Changes the state and queues the ledger behind all earlier log writes. Callers need not
    /// wait for the sync: later votes and entries are ordered after it, and a failure stops the
    /// node.
    fn update(&self, change: impl FnOnce(&mut State)) -> oneshot::Receiver<io::Result<()>> {
        let (sender, synced) = oneshot::channel();
        let mut state = self.lock();
        change(&mut state);
        let bytes = codec::encode(codec::INTEGRITY_LEDGER, &state.ledger);
        self.log.save_vote(bytes.into(), Box::new(move |result| drop(sender.send(result))));
        synced
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    fn is_verified(&self, peer: NodeId) -> bool {
        self.sessions.get(&peer).is_some_and(|session| session.verified)
    }
}

#[cfg(test)]
mod tests;
