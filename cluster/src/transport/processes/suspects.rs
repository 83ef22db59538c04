//! The processes that this node turns away, and whether it has examined them yet.
//!
//! A rejection does not survive a restart of 0.9.0, and earlier releases ignore it. So before this
//! node rejects a process, it admits one connection on which it serves only integrity reports.
//! `node::examination` uses that connection to fence the process on its own disk.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{Meeting, RECENT, Seat};
use crate::types::NodeId;

/// How long a process has to connect once its rejection is lifted. This covers several dials, and
/// ends before the process would stop waiting for witnesses.
const SUSPENSION: Duration = Duration::from_secs(3);

/// A process that has been absent for this long is examined again.
const FORGET_AFTER: Duration = Duration::from_secs(60);

const SUSPECTS_MAX: usize = 32;

/// Identifies a process under examination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SuspectId(u64);

/// By node and process ID.
#[derive(Default)]
pub(super) struct Suspects {
    all: BTreeMap<(NodeId, Option<u64>), Suspect>,
    last_id: u64,
}

pub(super) struct Suspect {
    /// Shared by the connections of its examination.
    seat: Seat,
    address: String,
    seen_at: Instant,
    /// Whether it has ever said that a peer rejects it.
    was_rejected: bool,
    /// When it first said, after that, that none does.
    returned_at: Option<Instant>,
    examined_at: Option<Instant>,
}

impl Suspects {
    /// Notes that this node objects to the peer of `meeting`.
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
    /// The seat for a connection on which it can be examined, unless it has been.
    pub(super) fn seat(&self) -> Option<Seat> {
        self.examined_at.is_none().then(|| self.seat.clone())
    }

    /// Whether a rejection must wait. A rejected process opens no connection and closes those that
    /// it has, so it could not be examined.
    pub(super) fn must_delay_rejection(&self) -> bool {
        let is_returning =
            self.was_rejected && self.returned_at.is_none_or(|at| at.elapsed() < SUSPENSION);
        self.examined_at.is_none() && (is_returning || self.seat.is_taken())
    }

    fn is_current(&self, has_id: bool) -> bool {
        match self.examined_at {
            // The next process without an ID may be another one.
            Some(at) if !has_id => at.elapsed() < RECENT,
            _ => self.seat.is_taken() || self.seen_at.elapsed() < FORGET_AFTER,
        }
    }
}
