//! Tracks the processes that this node turns away, so that each is sidelined on its own disk.
//!
//! Suppose that the old host of node 2 boots while the real node 2 is running. Rejecting the old
//! host is not enough: an old release may forget a rejection when it restarts, or even
//! ignore it. But all releases *sideline* their data directory, which means marking it as rolled
//! back, when an integrity report shows that the directory is outdated.
//!
//! So when such a process dials this node, this node first admits it as a *suspect*, on a
//! connection that serves only integrity reports. `node::examination` uses that connection to
//! sideline the suspect, and to check whether the suspect has served in a split brain. That is the
//! *examination*. Once it has ended, the suspect's handshakes are rejected.
//!
//! A process can be rejected before its examination, for example if this node dialed it. A rejected
//! process opens no connections, so this node then [delays](Suspect::must_delay_rejection) further
//! rejections to let the process connect.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{Meeting, RECENT, Seat};
use crate::types::NodeId;

/// How long an unexamined process has to connect after it has said that no peer rejects it any
/// more. This covers several dials. It ends before the process would stop waiting for its peers'
/// reports and begin to take part in Raft.
const SUSPENSION: Duration = Duration::from_secs(3);

/// A suspect that has been absent for this long is forgotten, and is examined again if it returns.
const FORGET_AFTER: Duration = Duration::from_secs(60);

const SUSPECTS_MAX: usize = 32;

/// Identifies a process under examination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SuspectId(u64);

/// The processes that this node has recently turned away.
#[derive(Default)]
pub(super) struct Suspects {
    /// By node ID and process ID. The oldest releases present no process ID.
    all: BTreeMap<(NodeId, Option<u64>), Suspect>,
    last_id: u64,
}

pub(super) struct Suspect {
    /// Shared by the connections on which the process is examined.
    seat: Seat,
    address: String,
    /// The time of the process's latest handshake.
    seen_at: Instant,
    /// Whether the process has ever said in a handshake that a peer rejects it.
    was_rejected: bool,
    /// When the process first said, after such a rejection, that no peer rejects it.
    returned_at: Option<Instant>,
    /// When the examination ended.
    examined_at: Option<Instant>,
}

impl Suspects {
    /// Notes that this node objects to the peer of `meeting`, and returns the entry of that
    /// process.
    pub(super) fn meet(&mut self, meeting: &Meeting) -> &Suspect {
        let now = Instant::now();
        self.all.retain(|(_, process), suspect| suspect.is_current(process.is_some()));

        let key = (meeting.peer, meeting.id());
        if !self.all.contains_key(&key) && self.all.len() == SUSPECTS_MAX {
            self.all.pop_first();
        }
        let suspect = self.all.entry(key).or_insert_with(|| {
            self.last_id += 1;
            let seat = Seat::for_examination(now, SuspectId(self.last_id));
            Suspect {
                seat,
                address: meeting.address(),
                seen_at: now,
                was_rejected: false,
                returned_at: None,
                examined_at: None,
            }
        });

        suspect.seen_at = now;
        if meeting.theirs.is_some_and(|process| process.is_rejected) {
            suspect.was_rejected = true;
        } else if suspect.was_rejected {
            suspect.returned_at.get_or_insert(now);
        }
        suspect
    }

    pub(super) fn address_of(&self, id: SuspectId) -> Option<&str> {
        let suspect = self.all.values().find(|suspect| suspect.seat.suspect() == Some(id))?;
        Some(&suspect.address)
    }

    /// Ends an examination, and closes its connections.
    pub(super) fn conclude(&mut self, id: SuspectId) {
        for suspect in self.all.values_mut().filter(|suspect| suspect.seat.suspect() == Some(id)) {
            suspect.examined_at = Some(Instant::now());
            suspect.seat.revoke();
        }
    }

    /// Closes the connections of all examinations, and forgets their results.
    pub(super) fn clear(&mut self) {
        std::mem::take(&mut self.all).values().for_each(|suspect| suspect.seat.revoke());
    }
}

impl Suspect {
    /// The seat for a connection on which to examine the process. `None` once it has been examined.
    pub(super) fn seat(&self) -> Option<Seat> {
        self.examined_at.is_none().then(|| self.seat.clone())
    }

    /// Whether this node must hold back its rejection, because the process is being examined or is
    /// about to connect for that. A rejected process closes its connections and opens no new ones,
    /// so it could not be examined.
    pub(super) fn must_delay_rejection(&self) -> bool {
        let is_returning =
            self.was_rejected && self.returned_at.is_none_or(|at| at.elapsed() < SUSPENSION);
        self.examined_at.is_none() && (is_returning || self.seat.is_taken())
    }

    /// Whether to keep this entry. `has_id` says whether the process has presented a process ID.
    fn is_current(&self, has_id: bool) -> bool {
        match self.examined_at {
            // Without IDs, the next handshake may come from a different process, which needs its
            // own examination. So the result is kept only briefly.
            Some(at) if !has_id => at.elapsed() < RECENT,
            _ => self.seat.is_taken() || self.seen_at.elapsed() < FORGET_AFTER,
        }
    }
}
