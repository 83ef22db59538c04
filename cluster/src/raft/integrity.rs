//! Keeps replicas whose stored state cannot be trusted out of their Raft groups.
//!
//! Raft assumes that a node never forgets a vote or an acknowledged entry. An older copy of a data
//! directory breaks that assumption, and only other nodes can notice. So every pair of nodes
//! exchanges a [`Report`] before any Raft request, and periodically afterwards.
//!
//! - `ledger` is the durable state, with the serial numbers that reveal a rollback.
//! - `acknowledged` reveals a rollback that is too short for those numbers.
//! - `deferral` spares a slow disk the numbers that would protect nothing.
//! - `gate` decides which Raft requests a replica may send and serve.
//! - `rejoin` brings a rolled-back replica back.
//! - `probation` keeps a rolled-back copy from fencing its original.
//! - `forks` finds out whether copies have served as a second cluster.
//! - `announced` protects the entries that a restarted follower may have answered for.
//! - `divergence` finds replicas that disagree on committed state, which is what a rollback without
//!   a witness leads to.
//! - `dispute` lets a majority outvote a replica whose records are damaged.

mod acknowledged;
mod announced;
mod deferral;
mod dispute;
mod divergence;
mod forks;
mod gate;
mod ledger;
mod probation;
mod rejoin;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use tokio::sync::oneshot;

use self::announced::Announcements;
use self::deferral::Deferral;
use self::dispute::Verdicts;
use self::divergence::Comparison;
pub(super) use self::divergence::{Checksums, contradicts};
pub(crate) use self::forks::ForkCheck;
pub(super) use self::gate::Gate;
pub(super) use self::ledger::Ledger;
use self::ledger::Serials;
#[cfg(feature = "testing")]
pub(super) use self::ledger::{LedgerWithDisputes, LedgerWithUnverified};
pub(crate) use self::probation::SenderStatus;
pub(crate) use self::report::Report;
use self::report::{Evidence, GroupReport};
#[cfg(feature = "testing")]
pub(super) use self::report::{ReportWithAnnouncements, ReportWithEvidence, ReportWithUnverified};
use super::types::LogId;
use super::{Replica, ReplicaStatus};
use crate::clock;
use crate::error::StartError;
use crate::runtime::metric_names;
use crate::storage::wal::{ShardLog, Wal};
use crate::types::{NodeId, ShardId};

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
    #[error(
        "the records differ from those on node {0}, so this replica does not serve until a \
         majority confirms them. If that does not happen, see `replicas diverged` in the runbook"
    )]
    Disputed(NodeId),
}

/// The integrity state of one node, shared by its replicas.
pub(crate) struct Integrity {
    /// Stores the ledger in its vote slot, so that it is synced, and rolled back, with the logs.
    log: ShardLog,
    state: Mutex<State>,
    /// Held from detecting a rollback until it is fenced, so that two witnesses fence it once.
    fencing: Mutex<()>,
}

struct State {
    ledger: Ledger,
    /// One more than the highest shard ID that this process has seen.
    shards: u16,
    sessions: BTreeMap<NodeId, Session>,
    /// Whether all peers have had their chance to reject this process as a duplicate. The serial
    /// numbers of a copy would fence its original.
    is_accepted: bool,
    /// Whether all peers have had their chance to report a rollback since the process started.
    open: bool,
    /// Since when rolled-back replicas have refused requests.
    fenced_at: Instant,
    /// The entry that each rolled-back replica must apply, once it has found a leader.
    targets: BTreeMap<ShardId, LogId>,
    verdicts: BTreeMap<ShardId, Verdicts>,
    /// The peers whose last report said that their records differ from a replica here.
    accusers: BTreeSet<(ShardId, NodeId)>,
    announcements: Announcements,
    /// The shards in which this process has found a second cluster.
    forks: BTreeSet<ShardId>,
    /// When an operator last overrode a divergence.
    accepted_divergence_at: Option<Instant>,
    /// Whether this process has logged that it keeps its account from a peer.
    has_withheld_self_report: bool,
    /// The peers whose last report said that they have stopped a replica because of this node.
    stopped: BTreeSet<(ShardId, NodeId)>,
}

/// The exchange with one peer since this process started.
#[derive(Default)]
struct Session {
    /// Only synced numbers are sent; otherwise a crash would look like a rollback.
    durable: Serials,
    first_issued: Option<u64>,
    /// The peer has checked this directory and durably recorded this start, or is too old to.
    verified: bool,
    deferral: Option<Deferral>,
    /// Since when the peer has been fenced and could have taken part.
    on_probation_since: Option<Instant>,
    /// By group: the last entry that this node acknowledged to the peer before a known rollback.
    written_off: BTreeMap<ShardId, LogId>,
}

impl Integrity {
    /// Reads the node's ledger.
    pub(crate) fn load(wal: &Wal) -> Result<Arc<Self>, StartError> {
        let log = wal.shard(ShardId::NODE);
        let ledger = log
            .vote()
            .map(|bytes| Ledger::decode(&bytes))
            .transpose()
            .map_err(|error| StartError::Engine(format!("integrity ledger: {error}")))?
            .unwrap_or_default();
        let session = |durable| Session { durable, ..Session::default() };
        let sessions = ledger.peers.iter().map(|(peer, it)| (*peer, session(*it))).collect();
        let (fenced_at, targets, verdicts) = (clock::now(), BTreeMap::new(), BTreeMap::new());
        let (shards, open, accusers) = (0, false, BTreeSet::new());
        let state = State {
            ledger,
            shards,
            sessions,
            is_accepted: false,
            open,
            fenced_at,
            targets,
            verdicts,
            accusers,
            announcements: Announcements::default(),
            forks: BTreeSet::new(),
            accepted_divergence_at: None,
            has_withheld_self_report: false,
            stopped: BTreeSet::new(),
        };
        Ok(Arc::new(Self { fencing: Mutex::default(), log, state: Mutex::new(state) }))
    }

    /// Notes that the cluster has shards with IDs below `count`. While the metadata is rolled back,
    /// this node may have forgotten a replica of any of them.
    pub(crate) fn add_shards(&self, count: u16) {
        let added = {
            let mut state = self.lock();
            let added = state.shards..count;
            state.shards = state.shards.max(count);
            if added.is_empty() || !state.ledger.rolled_back.contains(&ShardId::META.0) {
                return;
            }
            added
        };
        self.update(|state| state.ledger.rolled_back.extend(added));
    }

    /// Builds the report for `peer` on this node's `replicas`.
    pub(crate) fn report(&self, peer: NodeId, replicas: &[Replica]) -> Report {
        let (mut groups, mut evidence) = (BTreeMap::new(), BTreeMap::new());
        let mut announced = BTreeMap::new();
        for replica in replicas {
            let (checksum, log) = replica.position.checksums.latest().unzip();
            let acknowledged = replica.acknowledged_by(peer).map(Into::into);
            let diverged = self.has_diverged_from(peer, replica);
            groups.insert(replica.shard.0, GroupReport { acknowledged, checksum, diverged });
            let verdict = self.lock().verdicts.get(&replica.shard).and_then(|all| all.of(peer));
            evidence.extend(log.map(|log| (replica.shard.0, Evidence { log, verdict })));
            announced.extend(replica.announced_to(peer).map(|last| (replica.shard.0, last.into())));
        }

        let has_granted_unverified = Some(self.has_granted_unverified(replicas));
        let serials = self.durable_serials(peer);
        Report { serials, groups, evidence, announced, has_granted_unverified }
    }

    /// Builds a report that fences the sender of `report`, unless that shows it to be fenced.
    ///
    /// Until then it gets no other report, because each one that it takes makes it issue a number.
    /// It would overtake this witness that way, and look like the original at its next start.
    pub(crate) fn fence_for(&self, peer: NodeId, report: &Report) -> Option<Report> {
        let serials = self.durable_serials(peer);
        let is_fenced = serials.is_raised(report.serials.issued);
        (!is_fenced).then(|| Report { serials: serials.exhausted(), ..Report::default() })
    }

    fn durable_serials(&self, peer: NodeId) -> Serials {
        self.lock().sessions.get(&peer).map(|session| session.durable).unwrap_or_default()
    }

    /// Checks this node against a peer's report and durably advances their serial numbers. A peer
    /// of any `status` is a witness, but only a current one has its number and its state count.
    pub(crate) async fn receive(
        &self,
        peer: NodeId,
        report: &Report,
        status: SenderStatus,
        replicas: &[Replica],
    ) -> io::Result<()> {
        self.note_announcements(peer, report);

        let mut serials = report.serials;
        if status == SenderStatus::Current {
            replicas.iter().for_each(|replica| self.compare(replica, peer, report));
        } else {
            serials.issued = 0;
        }

        let lost_entries = self.has_lost_entries(peer, report, replicas).await?;
        {
            let _one_at_a_time = self.fencing.lock().expect("no holder panics");
            if lost_entries || self.lock().ledger.has_forgotten(peer, serials.witnessed) {
                self.fence(serials.witnessed);
                tracing::error!(witness = peer.0, "{}", Fault::RolledBack);
            }
        }
        self.store_serials(peer, serials, replicas.iter().map(Replica::status).collect()).await
    }

    /// Durably stores the numbers `received` from `peer`, and issues the next unless that is
    /// [deferred](Deferral).
    async fn store_serials(
        &self,
        peer: NodeId,
        received: Serials,
        replicas: Vec<ReplicaStatus>,
    ) -> io::Result<()> {
        let began = clock::now();
        let is_deferred = {
            let mut state = self.lock();
            let session = state.sessions.entry(peer).or_default();
            let is_deferred = session.verified
                && session.deferral.as_ref().is_some_and(|deferral| deferral.holds_for(&replicas));
            let is_witnessed = session.durable.witnessed >= received.issued;
            if is_deferred && is_witnessed && self.log.vote() == Some(state.ledger.encode().into())
            {
                return Ok(());
            }
            is_deferred
        };

        let mut serials = Serials::default();
        let synced = self.update(|state| {
            serials = match is_deferred {
                true => state.ledger.witness(peer, received.issued),
                false => state.ledger.advance(peer, received.issued),
            };
            let session = state.sessions.entry(peer).or_default();
            let first_issued = *session.first_issued.get_or_insert(serials.issued);
            session.verified |= received.witnessed >= first_issued
                && !state.ledger.predates_rollback(received.witnessed);
        });
        synced.await.map_err(io::Error::other)??;

        let mut state = self.lock();
        let session = state.sessions.entry(peer).or_default();
        session.durable = session.durable.max(serials);
        if !is_deferred {
            session.deferral = Deferral::after_sync(began, replicas);
        }
        Ok(())
    }

    /// Compares a replica with the one on `peer`. The caller then stores the ledger.
    fn compare(&self, replica: &Replica, peer: NodeId, report: &Report) {
        let (shard, checksums) = (replica.shard, &replica.position.checksums);
        let (group, evidence) = (report.groups.get(&shard.0), report.evidence.get(&shard.0));
        let theirs = group.and_then(|group| group.checksum);
        let comparison = theirs.and_then(|it| checksums.compare(it, evidence.map(|it| it.log)));

        // Two stopped replicas name each other, and the operator overrides them one after the
        // other. So only the first report of a stop counts.
        let has_just_stopped = match group.is_some_and(|group| group.diverged) {
            true => self.lock().stopped.insert((shard, peer)),
            false => {
                self.lock().stopped.remove(&(shard, peer));
                false
            }
        };
        if has_just_stopped || comparison == Some(Comparison::Forked) {
            return replica.gate.diverge(peer);
        }
        let (own, voter_sets) = (replica.node(), replica.progress().voter_sets);
        let is_emptied = theirs.is_none() || checksums.latest().is_none();
        let mut state = self.lock();
        let State { ledger, verdicts, accusers, .. } = &mut *state;
        match evidence.and_then(|evidence| evidence.verdict) {
            Some(verdict) if !verdict.agrees && !is_emptied => accusers.insert((shard, peer)),
            _ => accusers.remove(&(shard, peer)),
        };
        let verdicts = verdicts.entry(shard).or_default();
        if let Some(Comparison::SameLog(verdict)) = comparison {
            verdicts.add(peer, verdict);
        }
        if let Some(verdict) = evidence.and_then(|evidence| evidence.verdict) {
            verdicts.add(peer, verdict);
        }
        if is_emptied {
            verdicts.forget(peer);
        }
        let previous = ledger.disputed.remove(&shard.0);
        let dispute = verdicts.dispute(previous, own, &voter_sets);
        ledger.disputed.extend(dispute.map(|dispute| (shard.0, dispute)));
        match (previous, dispute) {
            (None, Some(it)) => tracing::error!(shard = shard.0, "{}", Fault::Disputed(it.peer)),
            (Some(_), None) => tracing::info!(shard = shard.0, "a majority confirmed the records"),
            _ => {}
        }
    }

    /// If the replica of `shard` is disputed: the peers that know of their difference from it.
    pub(crate) fn accusers(&self, shard: ShardId) -> Vec<NodeId> {
        let state = self.lock();
        if !matches!(state.ledger.fault(shard), Some(Fault::Disputed(_))) {
            return Vec::new();
        }
        state.accusers.iter().filter(|(id, _)| *id == shard).map(|(_, peer)| *peer).collect()
    }

    /// Notes that a replica was emptied. A dispute lasts until a majority confirms its new records.
    pub(crate) fn forget_verdicts(&self, shard: ShardId) {
        let mut state = self.lock();
        state.verdicts.remove(&shard);
        state.accusers.retain(|(id, _)| *id != shard);
    }

    /// Fences every group, even those without a replica here: the metadata was rolled back too.
    fn fence(&self, witnessed: u64) {
        #[cfg(feature = "testing")]
        assert!(
            crate::testing::simulation::Machine::current().is_none_or(|it| it.is_rolled_back()),
            "a simulated crash was mistaken for a rollback"
        );
        self.update(|state| {
            state.ledger.roll_back(witnessed, (0..state.shards).chain([ShardId::META.0]));
            state.fenced_at = clock::now();
            state.targets.clear();

            // No peer may lead this node before it has stored a raised number. See `acknowledged`.
            state.sessions.values_mut().for_each(|session| session.verified = false);
        });
        metrics::counter!(metric_names::ROLLBACKS).increment(1);
    }

    /// Whether this node was fenced, and has not even caught up with the metadata since.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.lock().ledger.rolled_back.contains(&ShardId::META.0)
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

    /// Allows reports to and from peers.
    pub(crate) fn accept_process(&self) {
        self.lock().is_accepted = true;
    }

    /// Whether [`Integrity::accept_process`] was called.
    pub(crate) fn is_accepted(&self) -> bool {
        self.lock().is_accepted
    }

    /// Fences the data directory and returns to the state after a start, because a peer has
    /// rejected this process in favour of another.
    pub(crate) fn start_over(&self) {
        let is_fenced = {
            let State { ledger, shards, targets, .. } = &*self.lock();
            let mut groups = (0..*shards).chain([ShardId::META.0]);
            targets.is_empty() && groups.all(|group| ledger.rolled_back.contains(&group))
        };
        if !is_fenced {
            self.fence(0);
        }

        let mut state = self.lock();
        state.is_accepted = false;
        state.open = false;
        for session in state.sessions.values_mut() {
            *session = Session { durable: session.durable, ..Session::default() };
        }
    }

    /// When this process last detected a rollback, or else when it started.
    pub(crate) fn fenced_at(&self) -> Instant {
        self.lock().fenced_at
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
        self.update(|state| {
            state.ledger.diverged.clear();
            state.ledger.disputed.clear();
            state.verdicts.clear();
            state.forks.clear();
            state.accepted_divergence_at = Some(clock::now());
        });
    }

    /// Changes the state and queues the ledger behind all earlier log writes. Callers need not
    /// wait for the sync: later votes and entries are ordered after it, and a failure stops the
    /// node.
    fn update(&self, change: impl FnOnce(&mut State)) -> oneshot::Receiver<io::Result<()>> {
        let (sender, synced) = oneshot::channel();
        let mut state = self.lock();
        change(&mut state);
        let bytes = state.ledger.encode();
        self.log.save_vote(bytes.into(), Box::new(move |result| drop(sender.send(result))));
        synced
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl Fault {
    /// Whether a replica in this state has a log and a vote that its group can rely on.
    fn allows_raft(fault: Option<Self>) -> bool {
        matches!(fault, None | Some(Self::Disputed(_)))
    }
}

impl State {
    /// Whether the replica of `shard` may exchange Raft requests with the one on `peer`.
    fn trusts(&self, shard: ShardId, peer: NodeId) -> bool {
        let verdict = self.verdicts.get(&shard).and_then(|all| all.of(peer));
        self.open && self.is_verified(peer) && verdict.is_none_or(|verdict| verdict.agrees)
    }

    fn is_verified(&self, peer: NodeId) -> bool {
        self.sessions.get(&peer).is_some_and(|session| session.verified)
    }
}

#[cfg(test)]
mod tests;
