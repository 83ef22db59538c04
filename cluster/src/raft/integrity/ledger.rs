//! What a node durably remembers about its own and its peers' progress.
//!
//! A node issues increasing serial numbers to each peer, and syncs a number before it sends it. The
//! peer stores the highest and shows it in every report. A node that is shown a number it has not
//! issued has gone backwards. Numbers are per peer and advance only on that peer's report, so an
//! old copy cannot overtake a witness by running or restarting while the witness is away.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Fault;
use super::dispute::Dispute;
use super::forks::UnverifiedStart;
use crate::codec::{self, CodecError};
#[cfg(feature = "testing")]
use crate::runtime::failpoint::{Bug, is_planted};
use crate::types::{NodeId, ShardId};

/// How far serial numbers jump after a rollback: more than a node issues in its lifetime.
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
    /// Whether the peer has been fenced between the witnessed number and one that it has `issued`.
    pub(super) fn is_raised(self, issued: u64) -> bool {
        issued / JUMP > self.witnessed / JUMP
    }

    /// The same, as if the peer had issued every number up to its next jump. That fences any of its
    /// processes whose numbers are not raised, and raises them no further than any rollback would.
    pub(super) fn exhausted(self) -> Self {
        Self { witnessed: self.witnessed | (JUMP - 1), ..self }
    }
}

/// The durable part of a node's integrity state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::raft) struct Ledger {
    pub(super) peers: BTreeMap<NodeId, Serials>,
    /// Numbers up to this one predate the last detected rollback, so that its other witnesses do
    /// not report it again.
    floor: u64,
    /// The groups in which this node has not caught up since then.
    pub(super) rolled_back: BTreeSet<u16>,
    /// The groups in which this node disagrees with a peer.
    pub(super) diverged: BTreeMap<u16, NodeId>,
    /// The groups in which no majority has confirmed this node's records since they were disputed.
    #[serde(skip)]
    pub(super) disputed: BTreeMap<u16, Dispute>,
    /// Set only from feature version 15.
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

    /// Whether `peer` has witnessed a number that this directory did not issue.
    pub(super) fn has_forgotten(&self, peer: NodeId, witnessed: u64) -> bool {
        witnessed > self.serials(peer).issued.max(self.floor)
    }

    /// Whether a peer that has `witnessed` this number has stored none since the last rollback.
    pub(super) fn predates_rollback(&self, witnessed: u64) -> bool {
        witnessed < self.floor
    }

    /// Stores the number `received` from `peer` and issues the next one to it.
    pub(super) fn advance(&mut self, peer: NodeId, received: u64) -> Serials {
        let serials = self.peers.entry(peer).or_default();
        serials.issued = serials.issued.max(self.floor).saturating_add(1);
        self.witness(peer, received)
    }

    /// Stores the number `received` from `peer`.
    pub(super) fn witness(&mut self, peer: NodeId, received: u64) -> Serials {
        let serials = self.peers.entry(peer).or_default();
        serials.witnessed = serials.witnessed.max(received);
        *serials
    }

    /// Records a rollback, reported by a peer that has `witnessed` this number.
    pub(super) fn roll_back(&mut self, witnessed: u64, groups: impl Iterator<Item = u16>) {
        self.floor = (self.floor.max(witnessed) / JUMP + 1).saturating_mul(JUMP);
        self.rolled_back.extend(groups);
    }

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
