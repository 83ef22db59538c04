//! The health report that a node sends to other nodes and to gateways.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ephemeral::EphemeralStorage;
use crate::codec::{self, CodecError};
use crate::features::HEALING;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{CallError, Duplicate, Request, Transport, UnverifiedCopy};
use crate::types::{NodeId, ShardId};

/// A report is built from memory, so this covers only the round trip.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1500);

/// A request names the newest format that its sender reads. Earlier releases ignore that.
const REQUEST: &[u8] = &[codec::HEALTH_ENVELOPE];

/// A node's view of itself. Faults are phrases that follow the words "node N".
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Why none of its replicas can be relied on.
    pub(super) fault: Option<String>,
    /// The nodes that it can send requests to.
    pub(super) connected: Vec<NodeId>,
    pub(super) replicas: Vec<ReplicaReport>,
    /// Whether its process keeps being paused. Encoded after the rest, from [`HEALING`] on.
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
            Err(CallError::Refused) => {
                "does not report its health (it is starting, overloaded or runs an older release)"
            }
            Err(_) => "is unreachable",
        };
        Self { fault: Some(fault.to_owned()), ..Self::default() }
    }

    /// Encodes the report in a format that the sender of `request` reads.
    pub(super) fn respond(&self, version: u16, request: &[u8]) -> Vec<u8> {
        let report = self.encode_with_duplicates(version, request);
        if self.unverified_copies.is_empty() || request.first() < Some(&codec::HEALTH_ENVELOPE) {
            return report;
        }
        let envelope = Envelope { report, unverified_copies: self.unverified_copies.clone() };
        codec::encode(codec::HEALTH_ENVELOPE, &envelope)
    }

    fn encode_with_duplicates(&self, version: u16, request: &[u8]) -> Vec<u8> {
        let report = self.encode(version);
        let reads_storage = request.first() >= Some(&codec::HEALTH_WITH_STORAGE);
        let report = match self.ephemeral_storage.filter(|_| reads_storage) {
            Some(storage) => [vec![codec::HEALTH_WITH_STORAGE, storage as u8], report].concat(),
            None => report,
        };

        if self.duplicates.is_empty() || request.first() < Some(&codec::HEALTH_WITH_DUPLICATES) {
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

    /// Encodes the report for a wire version.
    fn encode(&self, version: u16) -> Vec<u8> {
        if version < HEALING {
            return codec::encode(codec::HEALTH, self);
        }
        codec::encode(codec::HEALTH_WITH_PAUSES, &(self, self.is_slow))
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        if codec::version_of(bytes) == Some(codec::HEALTH) {
            return codec::decode(codec::HEALTH, bytes);
        }
        let (report, is_slow) = codec::decode(codec::HEALTH_WITH_PAUSES, bytes)?;
        Ok(Self { is_slow, ..report })
    }

    /// Whether the node sent this report, which then lists at least its metadata replica.
    pub(super) fn was_received(&self) -> bool {
        !self.replicas.is_empty()
    }

    pub(super) fn replica(&self, shard: ShardId) -> Option<&ReplicaReport> {
        self.replicas.iter().find(|replica| replica.shard == shard.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_is_sent_only_to_a_process_that_requests_it() {
        let ephemeral_storage = Some(EphemeralStorage::Tmpfs);
        let report = Report { ephemeral_storage, ..Report::default() };
        assert_eq!(report.respond(HEALING, &[]), Report::default().encode(HEALING));

        let received = Report::from_response(&report.respond(HEALING, REQUEST)).unwrap();
        assert_eq!(received.ephemeral_storage, ephemeral_storage);
    }

    #[test]
    fn duplicates_are_sent_only_to_a_process_that_requests_them() {
        let duplicate = Duplicate { node: NodeId(2), accepted: "a".into(), rejected: "b".into() };
        let report = Report { duplicates: vec![duplicate], ..Report::default() };
        let released = report.respond(HEALING, &[codec::HEALTH_WITH_STORAGE]);
        assert_eq!(released, Report::default().encode(HEALING));

        let received = Report::from_response(&report.respond(HEALING, REQUEST)).unwrap();
        assert_eq!(received.duplicates, report.duplicates);
    }

    #[test]
    fn unverified_copies_are_sent_only_to_a_process_that_requests_them() {
        let copy = UnverifiedCopy { node: NodeId(2), address: "a".into(), witness: NodeId(1) };
        let report = Report { unverified_copies: vec![copy], is_slow: true, ..Report::default() };
        let released = report.respond(HEALING, &[codec::HEALTH_WITH_DUPLICATES]);
        assert_eq!(released, report.encode(HEALING));

        let received = Report::from_response(&report.respond(HEALING, REQUEST)).unwrap();
        assert_eq!(received.unverified_copies, report.unverified_copies);
        assert!(received.is_slow);
    }

    #[test]
    fn older_processes_receive_the_released_format() {
        let report = Report { is_slow: true, ..Report::default() };
        assert_eq!(report.encode(HEALING - 1), codec::encode(codec::HEALTH, &Report::default()));
        assert!(!Report::decode(&report.encode(HEALING - 1)).unwrap().is_slow);
        assert!(Report::decode(&report.encode(HEALING)).unwrap().is_slow);
    }
}
