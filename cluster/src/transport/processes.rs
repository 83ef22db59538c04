//! Admits one process for each node ID, so that a cloned disk cannot run beside its original.
//!
//! Suppose that an operator moves node 2 to a new host by cloning its disk, and the old host later
//! boots again. Two processes now connect to node 1 as node 2, with the same credentials. If node 1
//! accepted both, node 2 could vote twice in one Raft term.
//!
//! Nothing on the disks tells the two processes apart, so each process draws a random ID when it
//! starts, and presents that ID in the handshake. We call the unwanted process the *clone*, even if
//! it runs on the old host. Node 1 cannot know which process that is, so it keeps the process whose
//! serial numbers it has stored, for as long as that process responds. Serial numbers are the
//! counters with which `raft::integrity` detects an outdated disk.
//!
//! # When a second process connects
//!
//! 1. The accepted process of node 2 holds a [`Seat`] at node 1, which is the right to be
//!    connected. When a process with a different ID connects, node 1 waits for up to 850 ms.
//! 2. If the accepted process stays silent or disconnects, node 2 has probably just restarted, and
//!    the new process gets the seat. The new process also gets the seat if node 1 does not store
//!    the serial numbers of the accepted process.
//! 3. Otherwise node 1 rejects the new process. It also [examines](suspects) that process, and so
//!    *sidelines* it: the process marks its own data directory as rolled back, and cannot vote
//!    until it has caught up from a leader.
//!
//! # When a peer rejects this process
//!
//! One rejection is enough, unless this process [prevails](Process::prevails_over) over its sender.
//! The process closes its connections to all peers, which stops its votes, its claims and its
//! background work. `node::witness` also sidelines its data directory, so that a restart does not
//! undo the rejection. The process keeps attempting handshakes, and rejoins once its peers have
//! lost contact with the process that they had accepted in its place.
//!
//! `protocol/tests/copies_model` compares these rules with the rules of earlier releases.

mod seat;
mod suspects;
mod unverified;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

pub(super) use self::seat::Seat;
pub(crate) use self::suspects::SuspectId;
use self::suspects::Suspects;
pub use self::unverified::UnverifiedCopy;
use crate::runtime::metric_names::REFUSED;
use crate::runtime::random;
use crate::timings::{POLL_INTERVAL, ms};
use crate::types::NodeId;

/// Data that arrives this soon after a new process's handshake does not prove that the accepted
/// process still runs. The accepted process may have sent the data just before it died.
const IN_TRANSIT: Duration = Duration::from_millis(200);

/// How many times a handshake sleeps for [`STEP`] before it replaces a connected process that stays
/// silent. After a power cut, the dead process's connections still look open, so this wait delays
/// the restart by under a second.
///
/// We count sleeps instead of setting a deadline, so that a pause of this node does not count as
/// silence of the peer.
const SILENT_STEPS: u32 = 17;
const STEP: Duration = Duration::from_millis(50);

const _: () = assert!(
    ms(IN_TRANSIT) + 2 * ms(POLL_INTERVAL) < SILENT_STEPS as u64 * ms(STEP),
    "a running process polls twice before it is replaced"
);

/// How long the accepted process must have been silent before a rejected process may take its
/// place. This gives the accepted process time to restart.
const VACANCY: Duration = Duration::from_secs(5);

/// One level of [`Process::seniority`]. It is a century, so that it outweighs any real difference
/// in uptime.
const RANK: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A rejected process that still runs repeats its handshake several times within this period. A
/// rejection that has not been repeated for this long is therefore out of date.
const RECENT: Duration = Duration::from_secs(4);

/// The most [`Duplicate`]s that a node reports, and also the most [`UnverifiedCopy`] alerts.
const DUPLICATES_MAX: usize = 32;

const UNKNOWN_ADDRESS: &str = "an unknown address";

/// What a process says about itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    /// Drawn at random when the process starts.
    pub(super) id: u64,
    /// Breaks the tie if two processes reject each other: the one with the higher value stays.
    ///
    /// It is the uptime plus one [`RANK`], which wins against an old host that has missed upgrades
    /// and sends only its uptime. A process adds a second rank once all peers have verified its
    /// data directory, which a clone seldom achieves.
    pub(super) seniority: Duration,
    /// Whether any peer currently rejects the process.
    pub(super) is_rejected: bool,
    /// The address on which the process listens for peers. It names the process in messages.
    pub(super) listener: SocketAddr,
}

/// What this process knows about both sides of one handshake.
///
/// Gateways and the oldest outdated clones present no [`Process`].
pub(super) struct Meeting {
    /// What this process has presented.
    pub(super) own: Option<Process>,
    pub(super) peer: NodeId,
    /// What the peer has presented.
    pub(super) theirs: Option<Process>,
    /// The newest wire version that both sides support.
    pub(super) version: u16,
    /// Where the peer's packets come from.
    pub(super) source: Option<IpAddr>,
    /// Set if the peer is a member whose release is too old for the cluster. The text gives the
    /// reason and the fix.
    pub(super) outdated: Option<String>,
}

/// Why a handshake between two valid members opens no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// A different process is accepted under the peer's node ID. The text explains that to the
    /// peer's operator.
    Duplicate(String),
    /// The peer's release is too old. This is sent as a `Duplicate`, so that the peer closes all of
    /// its connections as a clone would.
    Outdated(String),
    /// No connection for now, but no rejection either. Either one side was rejected earlier and has
    /// not rejoined yet, or this node wants to examine the peer before it rejects the peer.
    ///
    /// A rejected process that receives this lifts the sender's rejection.
    NotYet,
}

/// Two processes that run with the ID of one node, for example after its disk was cloned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Duplicate {
    /// The node.
    pub node: NodeId,
    /// The address of the process that a peer has accepted.
    pub accepted: String,
    /// The address of the process that the same peer rejects.
    pub rejected: String,
}

/// Tracks both directions of admission: which process this node accepts for each peer, and which
/// peers reject this process.
///
/// A handshake calls [`Self::introduce`], [`Self::decide`], [`Self::examination`],
/// [`Self::objection`] and [`Self::conclude`], in that order.
pub(crate) struct Processes {
    node: NodeId,
    /// The random ID of this process.
    id: u64,
    /// This process's peer address. If it is `None`, as in a gateway, this process presents no
    /// [`Process`], and does not tell the processes of a peer apart.
    listener: Option<SocketAddr>,
    started: Instant,
    /// A counter: each outbound handshake holds one reference from the peer's first response until
    /// the handshake ends.
    undecided: Arc<()>,
    state: Mutex<State>,
}

struct State {
    /// The process that this node has most recently accepted for each peer.
    accepted: BTreeMap<NodeId, Accepted>,
    /// The seat of all peers whose processes are not told apart, such as gateways. It is revoked
    /// when this process is rejected.
    shared_seat: Seat,
    /// The peers that reject this process.
    rejections: BTreeMap<NodeId, Rejection>,
    /// Whether all peers have verified this process's data directory. This raises its seniority.
    is_verified: bool,
    suspects: Suspects,
    /// The duplicates that this node has found, each with the time of its latest rejection.
    duplicates: BTreeMap<Duplicate, Instant>,
    /// The alerts about a possible split brain that no operator has dismissed.
    unverified: BTreeSet<UnverifiedCopy>,
}

/// The process that this node accepts for one peer.
struct Accepted {
    /// `None` if the process has presented no ID, because its release is too old for that.
    id: Option<u64>,
    address: String,
    version: u16,
    seat: Seat,
    /// Whether this node stores the process's serial numbers, and is not sidelined itself. Only
    /// then does the process keep its seat when a second process of the same node connects.
    is_witnessed: bool,
}

/// A peer's rejection of this process.
struct Rejection {
    /// The ID of the peer's process.
    by: u64,
    /// When the peer last repeated the rejection.
    at: Instant,
    reason: String,
}

impl Process {
    /// Whether this process ignores a rejection by `peer`. `is_mutual` says that this process
    /// rejects `peer` too.
    ///
    /// Suppose that the clones of nodes 2 and 3 accept each other. They then reject the real nodes
    /// 2 and 3, which must not withdraw because of that. So a rejection does not count if its
    /// sender is itself rejected, or if it is mutual and its sender has less seniority.
    fn prevails_over(self, peer: Self, is_mutual: bool) -> bool {
        peer.is_rejected || (is_mutual && self.seniority > peer.seniority)
    }
}

impl Objection {
    fn is_rejection(&self) -> bool {
        *self != Self::NotYet
    }
}

impl Meeting {
    /// The ID of the peer's process, if it has presented one.
    fn id(&self) -> Option<u64> {
        self.theirs.map(|process| process.id)
    }

    /// The address that names the peer's process for an operator. A wildcard such as `0.0.0.0`
    /// identifies no host, so the connection's source address replaces it.
    fn address(&self) -> String {
        match (self.theirs.map(|process| process.listener), self.source) {
            (Some(listener), Some(source)) if listener.ip().is_unspecified() => {
                SocketAddr::new(source, listener.port()).to_string()
            }
            (Some(listener), _) => listener.to_string(),
            (None, Some(source)) => source.to_string(),
            (None, None) => UNKNOWN_ADDRESS.to_owned(),
        }
    }
}

impl State {
    /// Accepts the peer's process, and returns the seat for the new connection. If a different
    /// process was accepted for that node, its connections close.
    fn seat(&mut self, meeting: &Meeting, since: Instant) -> Seat {
        let mut is_witnessed = false;
        if let Some(former) = self.accepted.get(&meeting.peer) {
            if former.id == meeting.id() && former.seat.is_taken() {
                return former.seat.clone();
            }
            former.seat.revoke();
            // A process that only reconnects is still the one whose serial numbers are stored.
            is_witnessed = former.is_witnessed && former.id.is_some() && former.id == meeting.id();
        }

        let seat = Seat::new(since);
        let accepted = Accepted {
            id: meeting.id(),
            address: meeting.address(),
            version: meeting.version,
            seat: seat.clone(),
            is_witnessed,
        };
        self.accepted.insert(meeting.peer, accepted);
        seat
    }
}

impl Processes {
    pub(super) fn new(node: NodeId, listener: Option<SocketAddr>) -> Self {
        let started = Instant::now();
        let state = State {
            accepted: BTreeMap::new(),
            shared_seat: Seat::new(started),
            rejections: BTreeMap::new(),
            is_verified: false,
            suspects: Suspects::default(),
            duplicates: BTreeMap::new(),
            unverified: BTreeSet::new(),
        };
        Self {
            node,
            id: random::draw(),
            listener,
            started,
            undecided: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// If a peer rejects this process: the reason and the fix, from the latest rejection.
    pub(crate) fn rejection(&self) -> Option<String> {
        let state = self.lock();
        let latest = state.rejections.values().max_by_key(|rejection| rejection.at)?;
        Some(latest.reason.clone())
    }

    pub(crate) fn is_rejected(&self) -> bool {
        !self.lock().rejections.is_empty()
    }

    /// Resolves once a peer rejects this process.
    pub(crate) async fn rejected(&self) {
        let revoked = self.lock().shared_seat.revoked();
        revoked.await;
    }

    /// Whether a peer that this process has dialed has responded, but has not yet accepted or
    /// rejected this process.
    pub(crate) fn awaits_verdict(&self) -> bool {
        Arc::strong_count(&self.undecided) > 1
    }

    /// The processes that this node rejects, and that have recently attempted a handshake.
    pub(crate) fn duplicates(&self) -> Vec<Duplicate> {
        let state = self.lock();
        let recent = state.duplicates.iter().filter(|(_, at)| at.elapsed() < RECENT);
        recent.map(|(duplicate, _)| duplicate.clone()).collect()
    }

    /// The ID of the process that this node accepts for `peer`, if it has presented one.
    pub(crate) fn accepted(&self, peer: NodeId) -> Option<u64> {
        self.lock().accepted.get(&peer)?.id
    }

    /// The wire version that this node shares with the process that it accepts for `peer`.
    pub(crate) fn version_of(&self, peer: NodeId) -> Option<u16> {
        Some(self.lock().accepted.get(&peer)?.version)
    }

    /// Records whether this node stores the serial numbers of `peer`, which decides whether the
    /// peer's process keeps its seat against a second process.
    ///
    /// `process` is the process whose integrity report led to this call. If this node has accepted
    /// a different process for `peer` in the meantime, the call does nothing.
    pub(crate) fn set_witnessed(&self, peer: NodeId, process: Option<u64>, is_witnessed: bool) {
        if let Some(accepted) = self.lock().accepted.get_mut(&peer)
            && accepted.id == process
        {
            accepted.is_witnessed = is_witnessed;
        }
    }

    /// Sets whether all peers have verified this process's data directory.
    pub(crate) fn set_verified(&self, is_verified: bool) {
        self.lock().is_verified = is_verified;
    }

    /// Ends the examination of `suspect` and closes its connections. Its next handshake is
    /// rejected.
    pub(crate) fn conclude_examination(&self, suspect: SuspectId) {
        self.lock().suspects.conclude(suspect);
    }

    /// Makes [`Self::awaits_verdict`] true until the result is dropped.
    pub(super) fn await_verdict(&self) -> Arc<()> {
        self.undecided.clone()
    }

    /// What this process presents in a handshake. `None` if it has no peer address.
    pub(super) fn introduce(&self) -> Option<Process> {
        let state = self.lock();
        let ranks = 1 + u32::from(state.is_verified);
        Some(Process {
            id: self.id,
            seniority: self.started.elapsed() + ranks * RANK,
            is_rejected: !state.rejections.is_empty(),
            listener: self.listener?,
        })
    }

    /// Decides whether this node accepts the peer's process, and returns its seat if so.
    ///
    /// If a different process of the same node is connected, this waits for up to [`SILENT_STEPS`]
    /// steps to see whether that process still responds.
    pub(super) async fn decide(&self, meeting: &Meeting) -> Result<Seat, Objection> {
        let began = Instant::now();
        let mut steps = 0;
        loop {
            if let Some(verdict) = self.try_to_decide(meeting, began, steps < SILENT_STEPS) {
                return verdict;
            }
            sleep(STEP).await;
            steps += 1;
        }
    }

    /// One step of [`Self::decide`], which started at `began`. Returns `None` to wait for another
    /// step, and does so only if `may_wait`.
    fn try_to_decide(
        &self,
        meeting: &Meeting,
        began: Instant,
        may_wait: bool,
    ) -> Option<Result<Seat, Objection>> {
        let mut state = self.lock();
        if meeting.theirs.is_some_and(|process| process.is_rejected) {
            return Some(Err(self.decide_on_return(&mut state, meeting)));
        }
        if !state.rejections.is_empty() {
            return Some(Err(Objection::NotYet));
        }
        if self.listener.is_none() || meeting.peer.is_gateway() {
            return Some(Ok(state.shared_seat.clone()));
        }

        let accepted = state.accepted.get(&meeting.peer);
        let rival = accepted.filter(|it| it.id != meeting.id() && it.seat.is_taken());
        if let Some(rival) = rival {
            if rival.is_witnessed && rival.seat.received_at() > began + IN_TRANSIT {
                let address = rival.address.clone();
                return Some(Err(self.reject(&mut state, meeting, address)));
            }
            if may_wait {
                return None;
            }
        }
        if let Some(reason) = &meeting.outdated {
            return Some(Err(Objection::Outdated(reason.clone())));
        }
        Some(Ok(state.seat(meeting, began)))
    }

    /// Tells a process that some peer has rejected whether this node would accept it now.
    ///
    /// It gets no connection either way. [`Objection::NotYet`] means that this node has nothing
    /// against it, so that it can rejoin once no peer rejects it.
    fn decide_on_return(&self, state: &mut State, meeting: &Meeting) -> Objection {
        let accepted = state.accepted.get(&meeting.peer);
        let rival = accepted
            .filter(|it| it.id != meeting.id() && it.seat.received_at().elapsed() < VACANCY);
        match (rival.map(|rival| rival.address.clone()), &meeting.outdated) {
            (Some(address), _) => self.reject(state, meeting, address),
            (None, Some(reason)) => Objection::Outdated(reason.clone()),
            (None, None) => Objection::NotYet,
        }
    }

    /// Rejects the peer's process in favour of the process at the address `accepted`, and records
    /// the pair for operators.
    fn reject(&self, state: &mut State, meeting: &Meeting, accepted: String) -> Objection {
        metrics::counter!(REFUSED, "by" => "us").increment(1);
        let own = self.node;
        let node = meeting.peer;
        let reason = format!(
            "node {own} rejects this process, because another one runs as node {node} at \
             {accepted}. One of the two has a copy of the data directory; stop that one"
        );
        let duplicate = Duplicate { node, accepted, rejected: meeting.address() };
        state.duplicates.retain(|_, at| at.elapsed() < RECENT);
        if state.duplicates.len() < DUPLICATES_MAX
            && state.duplicates.insert(duplicate.clone(), Instant::now()).is_none()
        {
            let Duplicate { accepted, rejected, .. } = duplicate;
            tracing::warn!(
                node = node.0,
                accepted,
                rejected,
                "two processes run as one node; stop the one with a copy of the data directory"
            );
        }
        Objection::Duplicate(reason)
    }

    /// If `decision` rejects a process that this node has not examined yet, returns the seat for a
    /// connection on which to [examine](suspects) it. A node that is itself rejected examines
    /// nobody.
    ///
    /// Only the side that was dialed uses the seat, and only if the peer admits this process.
    pub(super) fn examination(
        &self,
        meeting: &Meeting,
        decision: &Result<Seat, Objection>,
    ) -> Option<Seat> {
        let mut state = self.lock();
        let is_suspect = decision.as_ref().is_err_and(Objection::is_rejection);
        (is_suspect && state.rejections.is_empty()).then(|| state.suspects.meet(meeting).seat())?
    }

    /// The objection to send to the peer after this node's `decision`, or `None` to admit the peer.
    /// A rejection is sent as [`Objection::NotYet`] while it would prevent an examination.
    pub(super) fn objection(
        &self,
        meeting: &Meeting,
        decision: &Result<Seat, Objection>,
    ) -> Option<Objection> {
        let objection = decision.as_ref().err()?;
        let must_delay =
            objection.is_rejection() && self.lock().suspects.meet(meeting).must_delay_rejection();
        Some(if must_delay { Objection::NotYet } else { objection.clone() })
    }

    /// Ends a handshake, given this node's `decision` and the `objection` that the peer has sent.
    /// Returns the seat for the connection if neither side objects.
    ///
    /// The peer's objection can also make this process withdraw from the cluster, or rejoin it.
    pub(super) fn conclude(
        &self,
        meeting: &Meeting,
        decision: Result<Seat, Objection>,
        objection: Option<Objection>,
    ) -> Option<Seat> {
        if meeting.own.is_some_and(|own| own.is_rejected) {
            self.lift_rejections(meeting.theirs.filter(|_| objection == Some(Objection::NotYet)));
        }

        let Some(objection) = objection else { return decision.ok() };
        let (own, theirs) = meeting.own.zip(meeting.theirs)?;
        let is_mutual = decision.is_err_and(|objection| objection.is_rejection());
        if let Objection::Duplicate(reason) = objection
            && !own.prevails_over(theirs, is_mutual)
        {
            self.withdraw(meeting.peer, Rejection { by: theirs.id, at: Instant::now(), reason });
        }
        None
    }

    /// Records that `peer` rejects this process. The first rejection closes every connection.
    fn withdraw(&self, peer: NodeId, rejection: Rejection) {
        metrics::counter!(REFUSED, "by" => "peer").increment(1);
        let mut state = self.lock();
        if state.rejections.is_empty() {
            tracing::error!("{}", rejection.reason);
            state.accepted.values().for_each(|accepted| accepted.seat.revoke());
            state.shared_seat.revoke();
            state.suspects.clear();
        }
        state.rejections.insert(peer, rejection);
    }

    /// Lifts the rejection by `welcoming`, a peer that no longer has anything against this process.
    /// Once no rejection is left, this process may connect again.
    ///
    /// A peer that has rejected this process may since have stopped, and then never lifts its
    /// rejection. So `welcoming` also lifts every rejection that has not been repeated for
    /// [`RECENT`]. A peer that is itself rejected cannot do that, or two clones would let each
    /// other back in.
    fn lift_rejections(&self, welcoming: Option<Process>) {
        let mut state = self.lock();
        let was_rejected = !state.rejections.is_empty();
        let may_expire = welcoming.is_some_and(|peer| !peer.is_rejected);
        state.rejections.retain(|_, rejection| {
            let has_expired = may_expire && rejection.at.elapsed() >= RECENT;
            !has_expired && welcoming.is_none_or(|peer| peer.id != rejection.by)
        });

        if was_rejected && state.rejections.is_empty() {
            state.shared_seat = Seat::new(Instant::now());
            tracing::info!("no peer rejects this process any more; rejoining the cluster");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}
