//! Opens the connections of the in-process network. Its handshake takes no time in transit, and
//! checks only that each node has [one process](super::super::processes).

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join;
use rand::RngExt;
use tokio::time::sleep;

use super::super::Caller;
use super::super::processes::{Meeting, Seat};
use super::connection::Connection;
use super::{Member, MemoryNetwork, State};
use crate::features::OLDEST;

impl MemoryNetwork {
    /// Lets every process dial every process of another node, unless their link is severed.
    pub(super) fn connect_all(&self) {
        let members = Vec::from_iter(self.lock().members.values().cloned());
        for from in &members {
            for to in members.iter().filter(|to| to.node != from.node) {
                if !self.lock().dialing.insert((from.number, to.number)) {
                    continue;
                }

                // Most handshakes wait for nothing, and a test expects those connections at once.
                let mut dial = Box::pin(self.clone().dial(from.clone(), to.clone()));
                if dial.as_mut().now_or_never().is_none() {
                    tokio::spawn(dial);
                }
            }
        }
    }

    async fn dial(self, from: Member, to: Member) {
        while self.lock().may_connect(&from, &to) {
            let version = self.lock().version_between(&from, &to);
            if let Some(seats) = shake_hands(&from, &to, version).await {
                self.open(&from, &to, seats);
            } else {
                let backoff_ms = self.lock().random.random_range(500..=1000);
                sleep(Duration::from_millis(backoff_ms)).await;
            }
        }
        self.lock().dialing.remove(&(from.number, to.number));
    }

    fn open(&self, from: &Member, to: &Member, seats: [Seat; 2]) {
        let mut state = self.lock();
        if !state.may_connect(from, to) {
            return;
        }

        state.last_connection += 1;
        let version = state.version_between(from, to);
        let suspect = seats[1].suspect();
        let caller =
            Caller { node: from.node, connection: state.last_connection, version, suspect };
        let connection = Connection::open(self, caller, from.clone(), to.clone(), seats);
        state.connections.insert((from.host, to.host), connection);
    }
}

impl State {
    /// The version of `from` as `to` sees it. A host that poses as a release below the window runs
    /// this release's code, which would otherwise take every peer for outdated.
    fn version_between(&self, from: &Member, to: &Member) -> u16 {
        match self.version(to.host) {
            ..OLDEST => OLDEST,
            own => own.min(self.version(from.host)),
        }
    }

    fn may_connect(&self, from: &Member, to: &Member) -> bool {
        let runs = |member: &Member| {
            self.members.get(&member.host).is_some_and(|current| current.number == member.number)
        };
        let way = (from.host, to.host);
        let is_severed = self.ways.get(&way).is_some_and(|way| way.severed);
        runs(from) && runs(to) && !is_severed && !self.connections.contains_key(&way)
    }
}

/// Returns the seats that the dialer and the dialed process give each other.
async fn shake_hands(from: &Member, to: &Member, version: u16) -> Option<[Seat; 2]> {
    let meeting = |own: &Member, peer: &Member| Meeting {
        own: own.processes.introduce(),
        peer: peer.node,
        theirs: peer.processes.introduce(),
        version,
        source: None,
        outdated: None,
    };
    let outbound = meeting(from, to);
    let inbound = meeting(to, from);

    let _undecided = from.processes.await_verdict();
    let (of_dialer, of_dialed) =
        join(from.processes.decide(&outbound), to.processes.decide(&inbound)).await;
    let from_dialer = from.processes.objection(&outbound, &of_dialer);
    let examination = to.processes.examination(&inbound, &of_dialed);
    let of_dialed = examination.filter(|_| from_dialer.is_none()).map_or(of_dialed, Ok);
    let from_dialed = to.processes.objection(&inbound, &of_dialed);

    let at_dialer = from.processes.conclude(&outbound, of_dialer, from_dialed);
    let at_dialed = to.processes.conclude(&inbound, of_dialed, from_dialer);
    Some([at_dialer?, at_dialed?])
}
