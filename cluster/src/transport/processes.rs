//! Admits one process for each node ID.
//!
//! A copy of a data directory has the identity of its original, so each process also draws an ID
//! of its own, and presents it in the handshake. Nobody knows which of two processes is the
//! original. A node therefore keeps the one whose serial numbers it has witnessed, for as long as
//! that one answers. It turns any other away, after it has [examined](suspects) and fenced it.
//!
//! A process that any peer rejects closes all of its connections, which stops its votes, its claims
//! and its background work. `node::witness` also fences its data directory, so that a restart
//! changes nothing. It keeps shaking hands, and returns once its peers have lost the other process.
//!
//! `protocol/tests/copies_model` compares this rule with those of earlier releases.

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

/// What arrives this soon after a second process may have been sent before the first one died.
const IN_TRANSIT: Duration = Duration::from_millis(200);

/// A connected process that stays silent for this many steps is replaced, which delays a restart
/// after a power cut by under a second. Unlike a deadline, steps leave out a pause of this node.
const SILENT_STEPS: u32 = 17;
const STEP: Duration = Duration::from_millis(50);

const _: () = assert!(
    ms(IN_TRANSIT) + 2 * ms(POLL_INTERVAL) < SILENT_STEPS as u64 * ms(STEP),
    "a running process polls twice before it is replaced"
);

/// How long a node must have been silent before a rejected process may return in its place. The
/// accepted process can restart meanwhile.
const VACANCY: Duration = Duration::from_secs(5);

/// A century, so that it outweighs any real difference in uptime. See [`Process::seniority`].
const RANK: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A running process repeats its handshake several times within this period.
const RECENT: Duration = Duration::from_secs(4);

/// The limit on the duplicates, and on the unverified copies, that a node reports.
const DUPLICATES_MAX: usize = 32;

const UNKNOWN_ADDRESS: &str = "an unknown address";

/// What a process says about itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: u64,
    /// Of two processes that reject each other, the senior one stays. In 0.9.0 this is the uptime.
    /// Later releases add one [`RANK`], because a former host may have missed an upgrade, and
    /// another once all peers have verified the process, which copies seldom achieve.
    pub(super) seniority: Duration,
    pub(super) is_rejected: bool,
    pub(super) listener: SocketAddr,
}

/// The two sides of a handshake. Gateways and releases before 0.9.0 present no [`Process`].
pub(super) struct Meeting {
    pub(super) own: Option<Process>,
    pub(super) peer: NodeId,
    pub(super) theirs: Option<Process>,
    /// The newest wire version that both support.
    pub(super) version: u16,
    /// Where the peer's packets come from.
    pub(super) source: Option<IpAddr>,
    /// If the peer is a member whose release is too old for the cluster: the reason and the remedy.
    pub(super) outdated: Option<String>,
}

/// Why a handshake between two valid members opens no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// Another process has the peer's node ID. The text tells the peer's operator.
    Duplicate(String),
    /// The peer's release is too old. It receives this as a `Duplicate`, and so withdraws.
    Outdated(String),
    /// One side was rejected earlier and has yet to return, or the peer has yet to be examined.
    NotYet,
}

/// Two processes with the ID of one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Duplicate {
    /// The node.
    pub node: NodeId,
    /// The address of the process that a peer has accepted.
    pub accepted: String,
    /// The address of the process that the same peer rejects.
    pub rejected: String,
}

/// The process that this one accepts for each peer, and whether those peers accept this one.
pub(crate) struct Processes {
    node: NodeId,
    id: u64,
    /// `None` in a process that neither presents itself nor tells others apart.
    listener: Option<SocketAddr>,
    started: Instant,
    /// Has a clone for each handshake in which a responding peer has yet to give its verdict.
    undecided: Arc<()>,
    state: Mutex<State>,
}

struct State {
    accepted: BTreeMap<NodeId, Accepted>,
    /// Shared by the peers that are not told apart. It ends when this process is rejected.
    shared_seat: Seat,
    /// The peers that reject this process.
    rejections: BTreeMap<NodeId, Rejection>,
    is_verified: bool,
    suspects: Suspects,
    duplicates: BTreeMap<Duplicate, Instant>,
    unverified: BTreeSet<UnverifiedCopy>,
}

struct Accepted {
    id: Option<u64>,
    address: String,
    version: u16,
    seat: Seat,
    /// Whether its serial numbers count. Otherwise any other process may take its seat.
    is_witnessed: bool,
}

struct Rejection {
    /// The ID of the peer's process.
    by: u64,
    at: Instant,
    reason: String,
}

impl Process {
    /// Whether this process ignores a rejection by `peer`. Copies can accept each other, and then
    /// reject the originals.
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
    fn id(&self) -> Option<u64> {
        self.theirs.map(|process| process.id)
    }

    /// Names the peer's process for an operator.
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
    /// Accepts the peer's process, in place of any other.
    fn seat(&mut self, meeting: &Meeting, since: Instant) -> Seat {
        let mut is_witnessed = false;
        if let Some(former) = self.accepted.get(&meeting.peer) {
            if former.id == meeting.id() && former.seat.is_taken() {
                return former.seat.clone();
            }
            former.seat.revoke();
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

    /// Why this process takes no part in its cluster, and the remedy.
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

    /// Whether a peer is still deciding on this process.
    pub(crate) fn awaits_verdict(&self) -> bool {
        Arc::strong_count(&self.undecided) > 1
    }

    /// The processes that this node rejects, and that still run.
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

    /// Sets whether the serial numbers of `peer` count, unless `process` has lost its seat.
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

    /// Closes the connections of an examined process. Its next handshake is rejected.
    pub(crate) fn conclude_examination(&self, suspect: SuspectId) {
        self.lock().suspects.conclude(suspect);
    }

    /// Makes [`Self::awaits_verdict`] true until the result is dropped.
    pub(super) fn await_verdict(&self) -> Arc<()> {
        self.undecided.clone()
    }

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

    /// Decides on the peer's process. If another one is connected, waits for that one to answer.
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

    /// Tells a rejected process whether this node would accept it now.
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

    /// Rejects the peer in favour of the process at the address `accepted`.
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

    /// The seat on which an acceptor can examine a peer that it has `decision` badly, if it has yet
    /// to. That takes a peer which admits this process.
    pub(super) fn examination(
        &self,
        meeting: &Meeting,
        decision: &Result<Seat, Objection>,
    ) -> Option<Seat> {
        let mut state = self.lock();
        let is_suspect = decision.as_ref().is_err_and(Objection::is_rejection);
        (is_suspect && state.rejections.is_empty()).then(|| state.suspects.meet(meeting).seat())?
    }

    /// What to tell a peer that this node has `decision`.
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

    /// Acts on the peer's `objection`. Returns the seat for a connection if neither side has any.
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

    /// Lifts the rejection of a peer that is now `welcoming`. That peer also speaks for those that
    /// have gone, unless it is rejected itself: otherwise copies would let each other in.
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
