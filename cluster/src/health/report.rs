//! The health report that a node sends to other nodes and to gateways.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ephemeral::EphemeralStorage;
use crate::codec::{self, CodecError};
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{CallError, Duplicate, Request, Transport, UnverifiedCopy};
use crate::types::{NodeId, ShardId};

/// A report is built from memory, so this covers only the round trip.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1500);

/// A request names the newest format that its sender reads, which the previous release asks for.
const REQUEST: &[u8] = &[codec::HEALTH_ENVELOPE];

/// Starts the fault of a node whose replicas work, but which turns its clients away. Peers
/// recognize that fault by these words, so they must not change between releases.
pub(super) const REFUSES_CLIENTS: &str = "serves no clients";

/// A node's view of itself. Faults are phrases that follow the words "node N".
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Why the node as a whole cannot be relied on.
    pub(super) fault: Option<String>,
    /// The nodes that it can send requests to.
    pub(super) connected: Vec<NodeId>,
    pub(super) replicas: Vec<ReplicaReport>,
    /// Whether its process keeps being paused. Encoded after the rest.
    #[serde(skip)]
    pub(super) is_slow: bool,
    /// Encoded before the rest, if there is any.
    #[serde(skip)]
    pub(super) ephemeral_storage: Option<EphemeralStorage>,
    /// The processes that it rejects. Encoded before the storage, if there are any.
    #[serde(skip)]
    pub(super) duplicates: Vec<Duplicate>,
    /// The copies that it has raised an alert about. Encoded in an [`Envelope`], if there are any.
    #[serde(skip)]
    pub(super) unverified_copies: Vec<UnverifiedCopy>,
}

/// A report in one of the earlier formats, and the fields that those lack.
struct Envelope {
    report: Vec<u8>,
    unverified_copies: Vec<UnverifiedCopy>,
}

protocol::envelope! { struct Envelope { report; 1 @ 16 => unverified_copies } }

/// The state of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReplicaReport {
    pub(super) shard: u16,
    pub(super) applied: u64,
    pub(super) voter_sets: Vec<Vec<NodeId>>,
    /// Why it cannot be relied on.
    pub(super) fault: Option<String>,
    /// Whether it is the leader and the fault keeps the whole shard from serving.
    pub(super) blocks_shard: bool,
}

impl Report {
    /// Requests a node's report. A failure becomes a report with a fault and no replicas.
    pub(super) async fn fetch(transport: &dyn Transport, node: NodeId) -> Self {
        let body = Bytes::from_static(REQUEST);
        let request = Request { kind: Opcode::Health.into(), shard: NO_SHARD, body };
        let fault = match transport.call(node, request, TIMEOUT).await {
            Ok(body) => match Self::from_response(&body) {
                Ok(report) => return report,
                Err(_) => "sent an unreadable health report",
            },
            Err(CallError::Refused) => "does not report its health (it is starting or overloaded)",
            Err(_) => "is unreachable",
        };
        Self { fault: Some(fault.to_owned()), ..Self::default() }
    }

    /// Encodes the report in the innermost format that holds it.
    pub(super) fn respond(&self) -> Vec<u8> {
        let report = self.encode_with_duplicates();
        if self.unverified_copies.is_empty() {
            return report;
        }
        let envelope = Envelope { report, unverified_copies: self.unverified_copies.clone() };
        codec::encode(codec::HEALTH_ENVELOPE, &envelope)
    }

    fn encode_with_duplicates(&self) -> Vec<u8> {
        let report = codec::encode(codec::HEALTH_WITH_PAUSES, &(self, self.is_slow));
        let report = match self.ephemeral_storage {
            Some(storage) => [vec![codec::HEALTH_WITH_STORAGE, storage as u8], report].concat(),
            None => report,
        };

        if self.duplicates.is_empty() {
            return report;
        }
        codec::encode(codec::HEALTH_WITH_DUPLICATES, &(&self.duplicates, report))
    }

    fn from_response(bytes: &[u8]) -> Result<Self, CodecError> {
        if codec::version_of(bytes) != Some(codec::HEALTH_ENVELOPE) {
            return Self::decode_with_duplicates(bytes);
        }
        let Envelope { report, unverified_copies } = codec::decode(codec::HEALTH_ENVELOPE, bytes)?;
        Ok(Self { unverified_copies, ..Self::decode_with_duplicates(&report)? })
    }

    fn decode_with_duplicates(bytes: &[u8]) -> Result<Self, CodecError> {
        if codec::version_of(bytes) != Some(codec::HEALTH_WITH_DUPLICATES) {
            return Self::decode_with_storage(bytes);
        }
        let (duplicates, report): (_, Vec<u8>) =
            codec::decode(codec::HEALTH_WITH_DUPLICATES, bytes)?;
        Ok(Self { duplicates, ..Self::decode_with_storage(&report)? })
    }

    fn decode_with_storage(bytes: &[u8]) -> Result<Self, CodecError> {
        let [codec::HEALTH_WITH_STORAGE, number, report @ ..] = bytes else {
            return Self::decode(bytes);
        };
        let ephemeral_storage =
            EphemeralStorage::ALL.into_iter().find(|kind| *kind as u8 == *number);
        Ok(Self { ephemeral_storage, ..Self::decode(report)? })
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (report, is_slow) = codec::decode(codec::HEALTH_WITH_PAUSES, bytes)?;
        Ok(Self { is_slow, ..report })
    }

    /// Whether the node sent this report, which then lists at least its metadata replica.
    pub(super) fn was_received(&self) -> bool {
        !self.replicas.is_empty()
    }

    /// Whether the node turns its clients away, and has no other fault.
    pub(super) fn refuses_clients(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.starts_with(REFUSES_CLIENTS))
    }

    pub(super) fn replica(&self, shard: ShardId) -> Option<&ReplicaReport> {
        self.replicas.iter().find(|replica| replica.shard == shard.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_survives_the_nested_formats() {
        let duplicate = Duplicate { node: NodeId(2), accepted: "a".into(), rejected: "b".into() };
        let copy = UnverifiedCopy { node: NodeId(2), address: "a".into(), witness: NodeId(1) };
        let mut report = Report::default();
        let changes: [&dyn Fn(&mut Report); 4] = [
            &|report| report.is_slow = true,
            &|report| report.ephemeral_storage = Some(EphemeralStorage::Tmpfs),
            &|report| report.duplicates = vec![duplicate.clone()],
            &|report| report.unverified_copies = vec![copy.clone()],
        ];
        for change in changes {
            change(&mut report);
            let received = Report::from_response(&report.respond()).unwrap();
            assert_eq!(format!("{received:?}"), format!("{report:?}"));
        }
    }
}
