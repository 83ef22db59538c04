//! The report that every process polls from every node: which shards it leads, and their progress.

use std::time::Instant;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::codec::{self, CodecError};
use crate::links::{NodeQuality, Row};
use crate::raft::Leadership;
use crate::timings::AGE_MAX;
use crate::transport::rpc::Opcode;
use crate::transport::{Request, Transport};
use crate::types::{NodeId, ShardId};

/// Whether a node can lead shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Eligibility {
    /// Stopping or unhealthy. It keeps its shards until leadership moves.
    #[default]
    Unfit,
    /// Its shards grant no new claims.
    DiskFull,
    Fit,
}

/// A node's report on itself and the shards that it leads.
#[derive(Serialize, Deserialize)]
pub(crate) struct Confirmation {
    /// Whether it can lead shards.
    pub(crate) eligibility: Eligibility,
    /// The node's metadata version.
    pub(crate) metadata_version: u64,
    /// The shards that it leads.
    pub(crate) shards: Vec<Entry>,
    /// Its replicas' leader hints, which reveal a new leader before a quorum confirms it.
    pub(crate) leaders: Vec<(u16, Leadership)>,
    /// What it knows of the network. Encoded after the rest.
    #[serde(skip)]
    pub(crate) rows: Vec<Row>,
}

/// A leader's report on one shard.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) shard: u16,
    /// The leader's term.
    pub(crate) term: u64,
    /// An upper bound on the entries acknowledged before the confirmation.
    pub(crate) index: u64,
    /// The age of the confirmation.
    pub(crate) age_ms: u64,
    /// The group's committed members; empty during a change.
    pub(crate) members: Vec<NodeId>,
    /// Whether the shard is closed for a restore.
    pub(crate) filling: bool,
}

impl Confirmation {
    pub(super) fn encode(self) -> Vec<u8> {
        let rows = Vec::from_iter(self.rows.iter().map(|row| (row, &row.quality)));
        codec::encode(codec::CONFIRMED_WITH_QUALITY, &(&self, rows))
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut report, rows): (Self, Vec<(Row, NodeQuality)>) =
            codec::decode(codec::CONFIRMED_WITH_QUALITY, bytes)?;
        for (mut row, quality) in rows {
            row.quality = quality;
            report.rows.push(row);
        }
        Ok(report)
    }
}

/// Fetches a node's report and returns it with the send time. That time minus an entry's age is a
/// lower bound on when the quorum confirmed it.
pub(crate) async fn fetch_confirmation(
    transport: &dyn Transport,
    peer: NodeId,
) -> Option<(Confirmation, Instant)> {
    let sent_at = clock::now();
    let request = Request { kind: Opcode::Confirm.into(), shard: ShardId(0), body: Bytes::new() };
    let reply = transport.call(peer, request, AGE_MAX).await.ok()?;
    let report = Confirmation::decode(&reply);
    if report.is_err() {
        tracing::warn!(peer = peer.0, "confirmation is unreadable");
    }
    Some((report.ok()?, sent_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_keeps_its_rows() {
        let report = Confirmation {
            eligibility: Eligibility::DiskFull,
            metadata_version: 7,
            shards: vec![Entry {
                shard: 1,
                term: 5,
                index: 9,
                age_ms: 3,
                members: vec![NodeId(2)],
                filling: false,
            }],
            leaders: vec![(1, Leadership { term: 5, node: NodeId(2) })],
            rows: crate::links::Links::new(NodeId(2)).shared_rows(),
        };
        let decoded = Confirmation::decode(&report.encode()).unwrap();
        assert_eq!((decoded.eligibility, decoded.shards[0].index), (Eligibility::DiskFull, 9));
        assert_eq!(decoded.rows.len(), 1);
    }
}
