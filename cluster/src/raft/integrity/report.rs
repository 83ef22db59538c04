//! The message that two nodes exchange for the integrity checks, as both request and response.
//!
//! For example, node 1 tells node 2: "My latest serial number for you is 40, and I have stored your
//! number 500. In shard 3 you have acknowledged entry 90, and this is my checksum after entry 92."
//! Node 2 checks its own disk against that, and responds with a report of its own.
//!
//! A clone that has missed upgrades is sidelined by a report, so it must be able to read one,
//! however old it is. So serde skips the later fields of [`Report`], and each newer format is a
//! wrapper that appends one field to the previous format. The receiver's wire version selects the
//! format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::dispute::Verdict;
use super::divergence::{Checksum, LogChecksum};
use super::ledger::Serials;
use crate::codec::{self, CodecError};
use crate::features::{REPLICA_DISPUTES, REPORTED_ANNOUNCEMENTS, SELF_REPORTS};
use crate::raft::wire::WireLogId;
use crate::types::ShardId;

/// One node's report to another.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The sender's durable serial numbers for the receiver.
    pub(super) serials: Serials,
    /// By group ID, for each replica that the sender has.
    pub(super) groups: BTreeMap<u16, GroupReport>,
    /// By group ID. Empty before feature version [`REPLICA_DISPUTES`].
    #[serde(skip)]
    pub(super) evidence: BTreeMap<u16, Evidence>,
    /// By group: the last entry that the sender [announced](super::announced) to the receiver.
    /// Empty before feature version [`REPORTED_ANNOUNCEMENTS`].
    #[serde(skip)]
    pub(super) announced: BTreeMap<u16, WireLogId>,
    /// The sender's [self-report](super::forks): whether it is sidelined, and has applied grants
    /// since a start that some peer has not verified. `None` before feature version
    /// [`SELF_REPORTS`].
    #[serde(skip)]
    pub(super) has_granted_unverified: Option<bool>,
}

/// What the sender reports about its replica of one Raft group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GroupReport {
    /// If the sender leads: the last committed entry that the receiver has acknowledged. It reveals
    /// a rollback that is too short to show in the serial numbers.
    pub(super) acknowledged: Option<WireLogId>,
    /// The checksum of the sender's state after the last entry that it has applied.
    pub(super) checksum: Option<Checksum>,
    /// Whether the receiver must stop its replica. The sender has stopped its own, because the two
    /// logs contradict each other or because it has found a split brain.
    pub(super) diverged: bool,
}

/// What the receiver needs to tell a different log from damaged records, and to decide a
/// [dispute](super::dispute).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Evidence {
    /// The checksum of the sender's log, at the index of [`GroupReport::checksum`].
    pub(super) log: LogChecksum,
    /// The result of the sender's comparison of its replica with the receiver's.
    pub(super) verdict: Option<Verdict>,
}

/// The format from feature version [`REPLICA_DISPUTES`].
#[derive(Serialize, Deserialize)]
pub(in crate::raft) struct ReportWithEvidence<R = Report>(R, BTreeMap<u16, Evidence>);

/// The format from feature version [`REPORTED_ANNOUNCEMENTS`].
#[derive(Serialize, Deserialize)]
pub(in crate::raft) struct ReportWithAnnouncements<R = Report>(
    ReportWithEvidence<R>,
    BTreeMap<u16, WireLogId>,
);

/// The format from feature version [`SELF_REPORTS`].
#[derive(Serialize, Deserialize)]
pub(in crate::raft) struct ReportWithUnverified<R = Report>(ReportWithAnnouncements<R>, bool);

impl Report {
    /// The shards in which the sender has applied any entry. The metadata group is left out,
    /// because it holds no keys.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> {
        let applied = self.groups.iter().filter(|(_, group)| group.checksum.is_some());
        applied.map(|(id, _)| ShardId(*id)).filter(|shard| *shard != ShardId::META)
    }

    /// Whether the sender's self-report says that it may have served in a split brain.
    pub(crate) fn admits_unverified_grants(&self) -> bool {
        self.has_granted_unverified == Some(true)
    }

    /// Encodes the report for a receiver with this wire version.
    pub(crate) fn encode(&self, version: u16) -> Vec<u8> {
        if version < REPLICA_DISPUTES {
            return codec::encode(codec::INTEGRITY_REPORT, self);
        }

        let report = ReportWithEvidence(self, self.evidence.clone());
        if version < REPORTED_ANNOUNCEMENTS {
            return codec::encode(codec::REPORT_WITH_EVIDENCE, &report);
        }

        let report = ReportWithAnnouncements(report, self.announced.clone());
        if version < SELF_REPORTS {
            return codec::encode(codec::REPORT_WITH_ANNOUNCEMENTS, &report);
        }

        let report = ReportWithUnverified(report, self.admits_unverified_grants());
        codec::encode(codec::REPORT_WITH_UNVERIFIED, &report)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match codec::version_of(bytes) {
            Some(codec::INTEGRITY_REPORT) => codec::decode(codec::INTEGRITY_REPORT, bytes),
            Some(codec::REPORT_WITH_EVIDENCE) => {
                let ReportWithEvidence(report, evidence) =
                    codec::decode(codec::REPORT_WITH_EVIDENCE, bytes)?;
                Ok(Self { evidence, ..report })
            }
            Some(codec::REPORT_WITH_ANNOUNCEMENTS) => {
                let ReportWithAnnouncements(ReportWithEvidence(report, evidence), announced) =
                    codec::decode(codec::REPORT_WITH_ANNOUNCEMENTS, bytes)?;
                Ok(Self { evidence, announced, ..report })
            }
            _ => {
                let ReportWithUnverified(report, has_granted) =
                    codec::decode(codec::REPORT_WITH_UNVERIFIED, bytes)?;
                let ReportWithAnnouncements(ReportWithEvidence(report, evidence), announced) =
                    report;
                Ok(Self {
                    evidence,
                    announced,
                    has_granted_unverified: Some(has_granted),
                    ..report
                })
            }
        }
    }
}
