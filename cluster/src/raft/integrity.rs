//! Keeps a replica out of its Raft group while its stored state cannot be trusted.
//!
//! Raft assumes that a node never forgets a vote or an acknowledged entry. Suppose that nodes 1 and
//! 2 commit a claim while node 3 lags, and node 2 is then restored from yesterday's disk snapshot.
//! Nodes 2 and 3 are now a majority without that claim, so they could elect a leader and grant the
//! same key again. We call this a *rollback* of node 2.
//!
//! Node 2 cannot notice the rollback, because its disk is consistent in itself. Only a *witness*
//! can: a peer that saw the newer state, here node 1. So every pair of nodes exchanges a [`Report`]
//! before any Raft request, and about once a second afterwards. When a report reveals a rollback,
//! the node *sidelines* itself: it durably marks all of its replicas as rolled back. A sidelined
//! replica neither votes nor serves clients until it has caught up from a leader.
//!
//! The same reports carry checksums, which reveal replicas that disagree on committed state.
//! [`Fault`] lists the three reasons to exclude a replica.
//!
//! # Startup
//!
//! `node::witness` sends the reports, and takes a starting node through three stages:
//!
//! 1. *Accepted*: the peers have had their chance to reject this process as the duplicate of a
//!    running one (`transport::processes`). Reports may now be exchanged.
//! 2. *Verified*, for each peer separately: the node has checked its disk against the peer's
//!    report, and the peer has durably stored a serial number that this process issued.
//! 3. *Open*: every peer has verified the node, or the wait for it has timed out. Raft requests may
//!    now be exchanged, but only with the peers that have verified the node.
//!
//! # Modules
//!
//! Detecting a rollback:
//!
//! - `report` is the message that two nodes exchange.
//! - `ledger` is the durable state, with the serial numbers that reveal a rollback.
//! - `acknowledged` reveals a rollback that is too short to show in the serial numbers.
//! - `announced` protects the entries for which a follower may have responded to a client just
//!   before it restarted.
//! - `deferral` issues fewer serial numbers on a slow disk, while they would protect nothing.
//!
//! Acting on a rollback:
//!
//! - `gate` decides which Raft requests a replica may send and serve.
//! - `rejoin` brings a rolled-back replica back into its group.
//! - `probation` keeps a sidelined clone of a disk from getting the real node sidelined.
//!
//! Replicas that disagree:
//!
//! - `divergence` finds replicas that disagree on committed state, which is what a rollback without
//!   a witness leads to.
//! - `dispute` lets a majority outvote a replica whose records are damaged.
//! - `forks` finds out whether cloned disks have served as a separate cluster, in a split brain.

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
    /// The node's own part of the write-ahead log. The ledger is stored in its slot for a Raft
    /// vote, so that the ledger is synced, and rolled back, together with the replicas' logs.
    log: ShardLog,
    state: Mutex<State>,
    /// Held from the check for a rollback until the node is sidelined. If two peers report the same
    /// rollback at once, the node is then sidelined only once.
    sidelining: Mutex<()>,
}

struct State {
    /// The only part of this state that survives a restart.
    ledger: Ledger,
    /// One more than the highest shard ID that this process has seen.
    shards: u16,
    sessions: BTreeMap<NodeId, Session>,
    /// Whether all peers have had their chance to reject this process as a duplicate. Until then it
    /// exchanges no reports: if it runs on a cloned disk, peers would store its serial numbers, and
    /// those numbers would sideline the real node.
    is_accepted: bool,
    /// Whether all peers have had their chance to report a rollback since the process started.
    open: bool,
    /// When this process last sidelined the node, or else when it started. Rolled-back replicas
    /// have refused Raft requests since then.
    sidelined_at: Instant,
    /// For each rolled-back replica that has found a leader: the entry that the replica must apply
    /// before it votes again.
    targets: BTreeMap<ShardId, LogId>,
    /// By group: whether each peer's replica has the same state as the replica here.
    verdicts: BTreeMap<ShardId, Verdicts>,
    /// The peers whose last report said that their records of a shard differ from the records here.
    accusers: BTreeSet<(ShardId, NodeId)>,
    announcements: Announcements,
    /// The shards that this process has stopped because it found a split brain.
    forks: BTreeSet<ShardId>,
    /// When an operator last overrode a divergence.
    accepted_divergence_at: Option<Instant>,
    /// Whether [`Integrity::withhold_self_report`] has logged its error, which it does only once.
    has_withheld_self_report: bool,
    /// The peers whose last report said that they have stopped their replica of a shard as
    /// diverged, and that the replica here must stop too.
    stopped: BTreeSet<(ShardId, NodeId)>,
}

/// The state of the exchange with one peer, since this process started or was last rejected.
#[derive(Default)]
struct Session {
    /// The serial numbers that are synced to disk. Reports carry only these. If a peer stored a
    /// number that a crash then erased here, the crash would look like a rollback.
    durable: Serials,
    /// The first number that this session issued. A peer that has stored this number, or a later
    /// one, has recorded this start.
    first_issued: Option<u64>,
    /// Whether this data directory has been checked against the peer's report, and the peer has
    /// durably recorded this start. Also set if the peer's release is too old to send reports.
    verified: bool,
    deferral: Option<Deferral>,
    /// Since when the peer, which has been sidelined, could have taken part in the cluster without
    /// interruption. See [`probation`].
    on_probation_since: Option<Instant>,
    /// By group: the last entry that this node acknowledged to the peer before a rollback that is
    /// already known. Its loss must not sideline the node again. See [`acknowledged`].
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
        let (sidelined_at, targets, verdicts) = (clock::now(), BTreeMap::new(), BTreeMap::new());
        let (shards, open, accusers) = (0, false, BTreeSet::new());
        let state = State {
            ledger,
            shards,
            sessions,
            is_accepted: false,
            open,
            sidelined_at,
            targets,
            verdicts,
            accusers,
            announcements: Announcements::default(),
            forks: BTreeSet::new(),
            accepted_divergence_at: None,
            has_withheld_self_report: false,
            stopped: BTreeSet::new(),
        };
        Ok(Arc::new(Self { sidelining: Mutex::default(), log, state: Mutex::new(state) }))
    }

    /// Notes that the cluster has shards with IDs below `count`.
    ///
    /// While the metadata replica is rolled back, each added shard is sidelined too. The old disk
    /// may predate that shard, so this node may have had a replica of it and forgotten its votes.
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

    /// Builds the report that tells `peer` about this node's `replicas`.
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

    /// Builds a report that makes a process of `peer` sideline itself, by showing it a serial
    /// number that it has not issued. Returns `None` if the process's own `report` shows that it
    /// has been sidelined already.
    ///
    /// Until it is sidelined, the process must get no ordinary report, because each report makes it
    /// issue a new serial number. Its numbers would overtake the one that this node has stored, and
    /// at its next start it would pass for the real node.
    pub(crate) fn sideline_for(&self, peer: NodeId, report: &Report) -> Option<Report> {
        let serials = self.durable_serials(peer);
        let is_sidelined = serials.is_raised(report.serials.issued);
        (!is_sidelined).then(|| Report { serials: serials.exhausted(), ..Report::default() })
    }

    fn durable_serials(&self, peer: NodeId) -> Serials {
        self.lock().sessions.get(&peer).map(|session| session.durable).unwrap_or_default()
    }

    /// Checks this node against a peer's report, sidelines it if the report reveals a rollback, and
    /// durably advances the serial numbers.
    ///
    /// A peer of any `status` can reveal a rollback of this node. But the peer's own serial number
    /// is stored, and its checksums are compared, only if it is [`SenderStatus::Current`].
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
            let _one_at_a_time = self.sidelining.lock().expect("no holder panics");
            if lost_entries || self.lock().ledger.has_forgotten(peer, serials.witnessed) {
                self.sideline(serials.witnessed);
                tracing::error!(witness = peer.0, "{}", Fault::RolledBack);
            }
        }
        self.store_serials(peer, serials, replicas.iter().map(Replica::status).collect()).await
    }

    /// Durably stores the serial number `received` from `peer`, and issues the next number to that
    /// peer unless a [`Deferral`] applies. Also notes whether the peer has now verified this node.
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
            // Skip the sync if there is no number to issue or store, and the ledger is unchanged.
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

    /// Compares `replica` with the replica of the same group on `peer`. Different logs stop
    /// `replica`, and different results of the same log start a [`dispute`].
    ///
    /// A dispute is changed only in memory, so the caller must store the ledger afterwards.
    fn compare(&self, replica: &Replica, peer: NodeId, report: &Report) {
        let (shard, checksums) = (replica.shard, &replica.position.checksums);
        let (group, evidence) = (report.groups.get(&shard.0), report.evidence.get(&shard.0));
        let theirs = group.and_then(|group| group.checksum);
        let comparison = theirs.and_then(|it| checksums.compare(it, evidence.map(|it| it.log)));

        // Two diverged replicas each report that the other must stop, and the operator overrides
        // them one after the other. If every report counted, the replica that is still stopped
        // would stop the overridden one again. So only the first report of a stop counts.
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
        // A replica without a checksum has no applied state, as when it was emptied for a rebuild.
        // Earlier verdicts between the two replicas then no longer apply.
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

    /// If the replica of `shard` is disputed: the peers that have reported that their records
    /// differ from its records. `node::rebuild` empties the replica once one of these peers leads
    /// the shard.
    pub(crate) fn accusers(&self, shard: ShardId) -> Vec<NodeId> {
        let state = self.lock();
        if !matches!(state.ledger.fault(shard), Some(Fault::Disputed(_))) {
            return Vec::new();
        }
        state.accusers.iter().filter(|(id, _)| *id == shard).map(|(_, peer)| *peer).collect()
    }

    /// Forgets the comparisons of a replica that has been emptied. Its dispute remains until a
    /// majority confirms its new records.
    pub(crate) fn forget_verdicts(&self, shard: ShardId) {
        let mut state = self.lock();
        state.verdicts.remove(&shard);
        state.accusers.retain(|(id, _)| *id != shard);
    }

    /// Marks every group as rolled back, and raises this node's serial numbers above `witnessed`,
    /// which is the number that a peer has reported, or 0 if there is no report.
    ///
    /// This includes the groups without a replica here. The metadata was rolled back too, so this
    /// node cannot know which replicas it had.
    fn sideline(&self, witnessed: u64) {
        #[cfg(feature = "testing")]
        assert!(
            crate::testing::simulation::Machine::current().is_none_or(|it| it.is_rolled_back()),
            "a simulated crash was mistaken for a rollback"
        );
        self.update(|state| {
            state.ledger.roll_back(witnessed, (0..state.shards).chain([ShardId::META.0]));
            state.sidelined_at = clock::now();
            state.targets.clear();

            // Each peer must store one of the raised numbers, and so verify this node again, before
            // it may lead this node. The module `acknowledged` relies on that.
            state.sessions.values_mut().for_each(|session| session.verified = false);
        });
        metrics::counter!(metric_names::ROLLBACKS).increment(1);
    }

    /// Whether this node has been sidelined, and its metadata replica has not caught up since.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.lock().ledger.rolled_back.contains(&ShardId::META.0)
    }

    /// Whether `peer` has verified this node, which completes the startup exchange with that peer.
    pub(crate) fn is_verified(&self, peer: NodeId) -> bool {
        self.lock().is_verified(peer)
    }

    /// Allows reports to and from peers. Call this once the peers have had their chance to reject
    /// this process as a duplicate.
    pub(crate) fn accept_process(&self) {
        self.lock().is_accepted = true;
    }

    /// Whether [`Integrity::accept_process`] was called.
    pub(crate) fn is_accepted(&self) -> bool {
        self.lock().is_accepted
    }

    /// Sidelines the data directory and repeats the startup stages, because a peer has rejected
    /// this process in favour of a different process with the same node ID.
    pub(crate) fn start_over(&self) {
        let is_sidelined = {
            let State { ledger, shards, targets, .. } = &*self.lock();
            let mut groups = (0..*shards).chain([ShardId::META.0]);
            targets.is_empty() && groups.all(|group| ledger.rolled_back.contains(&group))
        };
        if !is_sidelined {
            self.sideline(0);
        }

        let mut state = self.lock();
        state.is_accepted = false;
        state.open = false;
        for session in state.sessions.values_mut() {
            *session = Session { durable: session.durable, ..Session::default() };
        }
    }

    /// When this process last detected a rollback, or else when it started.
    pub(crate) fn sidelined_at(&self) -> Instant {
        self.lock().sidelined_at
    }

    /// Allows Raft requests to and from verified peers.
    pub(crate) fn open(&self) {
        self.lock().open = true;
    }

    /// Whether [`Integrity::open`] was called.
    pub(crate) fn is_open(&self) -> bool {
        self.lock().open
    }

    /// The operator's override `accept-rollback`: rolled-back replicas vote again with the state
    /// that they have.
    pub(crate) fn accept_rollback(&self) {
        self.update(|state| state.ledger.rolled_back.clear());
    }

    /// The operator's override `accept-divergence`: diverged and disputed replicas serve again with
    /// the state that they have.
    pub(crate) fn accept_divergence(&self) {
        self.update(|state| {
            state.ledger.diverged.clear();
            state.ledger.disputed.clear();
            state.verdicts.clear();
            state.forks.clear();
            state.accepted_divergence_at = Some(clock::now());
        });
    }

    /// Changes the state, and queues a write of the ledger behind all earlier log writes. The
    /// result resolves when that write is synced.
    ///
    /// A caller need not wait for the sync: later votes and entries are written after the ledger,
    /// and a failed write stops the node.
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
    /// Whether a replica with this `fault` has a log and a vote that its group can rely on. A
    /// disputed replica has, because only its records are in doubt.
    fn allows_raft(fault: Option<Self>) -> bool {
        matches!(fault, None | Some(Self::Disputed(_)))
    }
}

impl State {
    /// Whether the replica of `shard` may exchange Raft requests with the replica on `peer`. This
    /// node must be open, the peer must have verified it, and the two must not be known to differ.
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
