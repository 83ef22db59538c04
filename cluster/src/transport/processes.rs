//! Admits one process for each node ID.
//!
//! A copy of a data directory has the identity of its original, so each process also draws an ID
//! of its own, and presents it in the handshake. Nobody knows which of two processes is the
//! original. A node therefore keeps the one that it has, for as long as that one answers.
//!
//! A process that any peer rejects closes all of its connections, which stops its votes, its claims
//! and its background work. It keeps shaking hands, and returns once its peers have lost the other
//! process. `node::witness` then checks it for a rollback, as it does after a restart.

mod seat;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

pub(super) use self::seat::Seat;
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
/// accepted process can restart meanwhile, and so can its peers.
const VACANCY: Duration = Duration::from_secs(5);

/// By this age, a copy has been rejected by any original that it reaches.
const SETTLED: Duration = Duration::from_secs(5);

/// A running process repeats its handshake several times within this period.
const RECENT: Duration = Duration::from_secs(4);

/// The limit on the duplicates that a node reports.
const DUPLICATES_MAX: usize = 32;

/// What a process says about itself in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: u64,
    pub(super) uptime: Duration,
    pub(super) is_rejected: bool,
    pub(super) listener: SocketAddr,
}

/// The two sides of a handshake. Gateways and releases before 0.9.0 present no [`Process`].
pub(super) struct Meeting {
    pub(super) own: Option<Process>,
    pub(super) peer: NodeId,
    pub(super) theirs: Option<Process>,
    /// Where the peer's packets come from.
    pub(super) source: Option<IpAddr>,
}

/// Why a handshake between two valid members opens no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// Another process has the peer's node ID. The text tells the peer's operator.
    Duplicate(String),
    /// There is no such process, but one side was rejected earlier and has yet to return.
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
    others: Seat,
    /// The peers that reject this process.
    rejections: BTreeMap<NodeId, Rejection>,
    /// Whether the first of them had started after this process, and so may be a copy itself. This
    /// process then needs nobody's word to return once they have gone.
    was_senior: bool,
    duplicates: BTreeMap<Duplicate, Instant>,
}

struct Accepted {
    id: Option<u64>,
    address: String,
    seat: Seat,
}

struct Rejection {
    /// The ID of the peer's process.
    by: u64,
    at: Instant,
    reason: String,
}

impl Process {
    /// Whether this process ignores a rejection by `peer`. Copies can accept each other, and then
    /// reject the originals. Of two processes that reject each other, the older one stays.
    fn prevails_over(self, peer: Self, is_mutual: bool) -> bool {
        let is_premature = peer.uptime < SETTLED && self.is_senior_to(peer) && !self.is_rejected;
        peer.is_rejected || is_premature || (is_mutual && self.uptime > peer.uptime)
    }

    fn is_senior_to(self, peer: Self) -> bool {
        self.uptime >= peer.uptime + SETTLED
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
            (None, None) => "an unknown address".to_owned(),
        }
    }
}

impl Processes {
    pub(super) fn new(node: NodeId, listener: Option<SocketAddr>) -> Self {
        let started = Instant::now();
        let state = State {
            accepted: BTreeMap::new(),
            others: Seat::new(started),
            rejections: BTreeMap::new(),
            was_senior: false,
            duplicates: BTreeMap::new(),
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
        let revoked = self.lock().others.revoked();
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

    /// Makes [`Self::awaits_verdict`] true until the result is dropped.
    pub(super) fn await_verdict(&self) -> Arc<()> {
        self.undecided.clone()
    }

    pub(super) fn introduce(&self) -> Option<Process> {
        Some(Process {
            id: self.id,
            uptime: self.started.elapsed(),
            is_rejected: self.is_rejected(),
            listener: self.listener?,
        })
    }

    /// Decides on the peer's process. If another one is connected, waits for that one to answer.
    pub(super) async fn judge(&self, meeting: &Meeting) -> Result<Seat, Objection> {
        let began = Instant::now();
        let mut steps = 0;
        loop {
            if let Some(verdict) = self.try_to_judge(meeting, began, steps < SILENT_STEPS) {
                return verdict;
            }
            sleep(STEP).await;
            steps += 1;
        }
    }

    fn try_to_judge(
        &self,
        meeting: &Meeting,
        began: Instant,
        may_wait: bool,
    ) -> Option<Result<Seat, Objection>> {
        let mut state = self.lock();
        if meeting.theirs.is_some_and(|process| process.is_rejected) {
            return Some(Err(self.judge_return(&mut state, meeting)));
        }
        if !state.rejections.is_empty() {
            return Some(Err(Objection::NotYet));
        }
        if self.listener.is_none() || meeting.peer.is_gateway() {
            return Some(Ok(state.others.clone()));
        }

        if let Some(Accepted { id, seat, .. }) = state.accepted.get(&meeting.peer)
            && seat.is_taken()
        {
            if *id == meeting.id() {
                return Some(Ok(seat.clone()));
            }
            if seat.heard_at() > began + IN_TRANSIT {
                return Some(Err(self.reject(&mut state, meeting)));
            }
            if may_wait {
                return None;
            }
            seat.revoke();
        }

        let seat = Seat::new(began);
        let accepted =
            Accepted { id: meeting.id(), address: meeting.address(), seat: seat.clone() };
        state.accepted.insert(meeting.peer, accepted);
        Some(Ok(seat))
    }

    /// Tells a rejected process whether this node would accept it now.
    fn judge_return(&self, state: &mut State, meeting: &Meeting) -> Objection {
        let is_vacant = match state.accepted.get(&meeting.peer) {
            Some(it) => it.id == meeting.id() || it.seat.heard_at().elapsed() >= VACANCY,
            None => self.listener.is_none() || self.started.elapsed() >= VACANCY,
        };
        if is_vacant { Objection::NotYet } else { self.reject(state, meeting) }
    }

    fn reject(&self, state: &mut State, meeting: &Meeting) -> Objection {
        metrics::counter!(REFUSED, "by" => "us").increment(1);
        let own = self.node;
        let node = meeting.peer;
        let Some(accepted) = state.accepted.get(&node).map(|it| it.address.clone()) else {
            return Objection::Duplicate(format!(
                "node {own} has just started, and waits for the other process that runs as node \
                 {node}"
            ));
        };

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

    /// Acts on the peer's `objection`. Returns the seat for a connection if neither side has any.
    pub(super) fn conclude(
        &self,
        meeting: &Meeting,
        verdict: Result<Seat, Objection>,
        objection: Option<Objection>,
    ) -> Option<Seat> {
        if meeting.own.is_some_and(|own| own.is_rejected) {
            self.lift_rejections(meeting.theirs.filter(|_| objection == Some(Objection::NotYet)));
        }

        let Some(objection) = objection else { return verdict.ok() };
        let (own, theirs) = meeting.own.zip(meeting.theirs)?;
        let is_mutual = matches!(verdict, Err(Objection::Duplicate(_)));
        if let Objection::Duplicate(reason) = objection
            && !own.prevails_over(theirs, is_mutual)
        {
            let rejection = Rejection { by: theirs.id, at: Instant::now(), reason };
            self.withdraw(meeting.peer, rejection, own.is_senior_to(theirs));
        }
        None
    }

    fn withdraw(&self, peer: NodeId, rejection: Rejection, is_senior: bool) {
        metrics::counter!(REFUSED, "by" => "peer").increment(1);
        let mut state = self.lock();
        if state.rejections.is_empty() {
            tracing::error!("{}", rejection.reason);
            state.was_senior = is_senior;
            state.accepted.values().for_each(|accepted| accepted.seat.revoke());
            state.others.revoke();
        }
        state.rejections.insert(peer, rejection);
    }

    /// Lifts the rejection of a peer that is now `welcoming`. That peer also speaks for those that
    /// have gone, unless it is rejected itself: otherwise copies would let each other in.
    fn lift_rejections(&self, welcoming: Option<Process>) {
        let mut state = self.lock();
        let was_rejected = !state.rejections.is_empty();
        let may_expire = state.was_senior || welcoming.is_some_and(|peer| !peer.is_rejected);
        state.rejections.retain(|_, rejection| {
            let has_expired = may_expire && rejection.at.elapsed() >= RECENT;
            !has_expired && welcoming.is_none_or(|peer| peer.id != rejection.by)
        });

        if was_rejected && state.rejections.is_empty() {
            state.others = Seat::new(Instant::now());
            tracing::info!("no peer rejects this process any more; rejoining the cluster");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}
