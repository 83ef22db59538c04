//! The durable state of the integrity checks, and the serial numbers that reveal a rollback.
//!
//! A node issues increasing *serial numbers* to each peer, and syncs each number before it sends
//! it. The peer stores the highest number that it has received, and returns that number in every
//! report. Suppose that node 2 has issued 500 to node 1, and then starts from a snapshot in which
//! it had issued only 120. Node 1 reports 500. Node 2 has no record of issuing that number, so it
//! knows that its disk has gone backwards.
//!
//! One counter for all peers would not work. While node 1 is down, node 2 could count past 500 by
//! running or restarting, and the rollback would go unnoticed. So each peer has its own sequence,
//! which advances only when a report from that peer arrives.
//!
//! After a rollback, node 2 must not reuse 121 to 500. It *raises* its numbers for all peers to the
//! next multiple of [`JUMP`]. A peer that receives a raised number thereby also learns that node 2
//! has been sidelined.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Fault;
use super::dispute::Dispute;
use super::forks::UnverifiedStart;
use crate::codec::{self, CodecError};
#[cfg(feature = "testing")]
use crate::runtime::failpoint::{Bug, is_planted};
use crate::types::{NodeId, ShardId};

/// Serial numbers jump to a multiple of this after a rollback. It is more than a node issues in its
/// lifetime, so ordinary counting never reaches the next multiple.
const JUMP: u64 = 1 << 40;

/// One node's serial numbers for one peer. Neither ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Serials {
    /// The highest number issued to the peer.
    pub(super) issued: u64,
    /// The highest number received from the peer.
    pub(super) witnessed: u64,
}

impl Serials {
    /// Whether the peer has been sidelined between the number that this node has stored and a
    /// number that the peer has now `issued`.
    pub(super) fn is_raised(self, issued: u64) -> bool {
        issued / JUMP > self.witnessed / JUMP
    }

    /// These serial numbers, as if the peer had issued every number before its next jump.
    ///
    /// A report with the result sidelines every process of the peer that has not raised its numbers
    /// yet. That process then raises them by one jump, as after any other rollback.
    pub(super) fn exhausted(self) -> Self {
        Self { witnessed: self.witnessed | (JUMP - 1), ..self }
    }
}

/// The durable part of a node's integrity state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::raft) struct Ledger {
    pub(super) peers: BTreeMap<NodeId, Serials>,
    /// The value to which the last detected rollback raised this node's numbers. Numbers up to it
    /// predate that rollback, so further peers that report them do not sideline the node again.
    floor: u64,
    /// The groups in which this node has not caught up since its last rollback.
    pub(super) rolled_back: BTreeSet<u16>,
    /// The groups whose replica is stopped as diverged, each with the peer that it disagrees with.
    pub(super) diverged: BTreeMap<u16, NodeId>,
    /// The groups in which this node's records were disputed, and no majority has confirmed them
    /// since. Stored through [`LedgerWithDisputes`].
    #[serde(skip)]
    pub(super) disputed: BTreeMap<u16, Dispute>,
    /// From feature version 15, set while some peers have not verified a start of this node. Stored
    /// through [`LedgerWithUnverified`].
    #[serde(skip)]
    pub(super) unverified: Option<UnverifiedStart>,
}

/// The format of a ledger that has disputes.
#[derive(Serialize, Deserialize)]
pub(in crate::raft) struct LedgerWithDisputes<L = Ledger>(L, BTreeMap<u16, Dispute>);

/// The format of a ledger that has an unverified start.
#[derive(Serialize, Deserialize)]
pub(in crate::raft) struct LedgerWithUnverified<L = Ledger>(LedgerWithDisputes<L>, UnverifiedStart);

impl Ledger {
    /// Encodes the ledger in the oldest format that can hold its contents.
    pub(super) fn encode(&self) -> Vec<u8> {
        let with_disputes = || LedgerWithDisputes(self, self.disputed.clone());
        match self.unverified.clone() {
            Some(start) => {
                let ledger = LedgerWithUnverified(with_disputes(), start);
                codec::encode(codec::LEDGER_WITH_UNVERIFIED, &ledger)
            }
            None if self.disputed.is_empty() => codec::encode(codec::INTEGRITY_LEDGER, self),
            None => codec::encode(codec::LEDGER_WITH_DISPUTES, &with_disputes()),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match codec::version_of(bytes) {
            Some(codec::INTEGRITY_LEDGER) => codec::decode(codec::INTEGRITY_LEDGER, bytes),
            Some(codec::LEDGER_WITH_DISPUTES) => {
                let LedgerWithDisputes(ledger, disputed) =
                    codec::decode(codec::LEDGER_WITH_DISPUTES, bytes)?;
                Ok(Self { disputed, ..ledger })
            }
            _ => {
                let LedgerWithUnverified(LedgerWithDisputes(ledger, disputed), start) =
                    codec::decode(codec::LEDGER_WITH_UNVERIFIED, bytes)?;
                Ok(Self { disputed, unverified: Some(start), ..ledger })
            }
        }
    }

    pub(super) fn serials(&self, peer: NodeId) -> Serials {
        self.peers.get(&peer).copied().unwrap_or_default()
    }

    /// Whether the number that `peer` has stored, `witnessed`, reveals a new rollback: this data
    /// directory has not issued it, and no known rollback explains it.
    pub(super) fn has_forgotten(&self, peer: NodeId, witnessed: u64) -> bool {
        witnessed > self.serials(peer).issued.max(self.floor)
    }

    /// Whether `witnessed`, the number that a peer has stored, was issued before this node's last
    /// detected rollback. That peer has then stored none of the raised numbers.
    pub(super) fn predates_rollback(&self, witnessed: u64) -> bool {
        witnessed < self.floor
    }

    /// Stores the number `received` from `peer`, and issues the next number to that peer.
    pub(super) fn advance(&mut self, peer: NodeId, received: u64) -> Serials {
        let serials = self.peers.entry(peer).or_default();
        serials.issued = serials.issued.max(self.floor).saturating_add(1);
        self.witness(peer, received)
    }

    /// Stores the number `received` from `peer`, unless a higher one is stored.
    pub(super) fn witness(&mut self, peer: NodeId, received: u64) -> Serials {
        let serials = self.peers.entry(peer).or_default();
        serials.witnessed = serials.witnessed.max(received);
        *serials
    }

    /// Marks `groups` as rolled back, and raises this node's future numbers above `witnessed`, the
    /// number that a peer has reported.
    pub(super) fn roll_back(&mut self, witnessed: u64, groups: impl Iterator<Item = u16>) {
        self.floor = (self.floor.max(witnessed) / JUMP + 1).saturating_mul(JUMP);
        self.rolled_back.extend(groups);
    }

    /// Why the replica of `shard` is excluded, if it is. A divergence takes precedence over a
    /// rollback, and a rollback over a dispute.
    pub(super) fn fault(&self, shard: ShardId) -> Option<Fault> {
        #[cfg(feature = "testing")]
        if is_planted(Bug::RollbackIgnored) {
            return None;
        }
        let diverged = self.diverged.get(&shard.0).copied().map(Fault::Diverged);
        diverged
            .or_else(|| self.rolled_back.contains(&shard.0).then_some(Fault::RolledBack))
            .or_else(|| self.disputed.get(&shard.0).map(|dispute| Fault::Disputed(dispute.peer)))
    }
}
