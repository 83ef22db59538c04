//! Decides when this node begins to store the serial numbers of a peer that has been sidelined.
//!
//! A sidelined process raises its serial numbers above all earlier ones. The obvious rule is to
//! store whatever number a peer sends, but that lets a clone take the real node down. Suppose that
//! nodes 2 and 3 were moved by cloning their disks, and their old hosts boot again. Both old hosts
//! are sidelined, and send raised numbers to node 1. If node 1 stored those numbers, it would later
//! report them to the real nodes 2 and 3. They never issued them, so they would sideline themselves
//! too, and a healthy majority would stop.
//!
//! A sidelined process acknowledges nothing until it has found a leader, so until then its numbers
//! protect nothing, and node 1 can safely ignore them. The process is *on probation*. Node 1 stores
//! its numbers only once it could have taken part in the cluster for all of [`PROBATION`], which
//! gives the real node time to return instead.

use std::time::Duration;

use super::{Integrity, Report};
use crate::clock;
use crate::types::NodeId;

/// Long enough for the real node, if it is running, to dial again and replace the sidelined process
/// as the one that this node accepts.
const PROBATION: Duration = Duration::from_secs(5);

/// What the serial number in a report says about the report's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SenderStatus {
    /// The sender is up to date, or has completed its probation. This node stores its number.
    Current,
    /// This node has stored a higher number. Either the sender is rolled back, or a later report
    /// has overtaken this one.
    Behind,
    /// The sender has been sidelined since this node last stored its number, and its probation has
    /// not ended.
    OnProbation,
}

impl Integrity {
    /// Classifies the sender of `report`, and starts, continues or resets its probation.
    ///
    /// `could_take_part` says whether the sender could catch up from a quorum, or has said that it
    /// is no longer sidelined. If it is `false`, the probation starts again from zero.
    pub(crate) fn sender_status(
        &self,
        peer: NodeId,
        report: &Report,
        could_take_part: bool,
    ) -> SenderStatus {
        let mut state = self.lock();
        let serials = state.ledger.serials(peer);
        let probation = &mut state.sessions.entry(peer).or_default().on_probation_since;
        let earlier = probation.take();

        if report.serials.issued < serials.witnessed {
            return SenderStatus::Behind;
        }
        if !serials.is_raised(report.serials.issued) {
            return SenderStatus::Current;
        }
        if !could_take_part {
            return SenderStatus::OnProbation;
        }

        let now = clock::now();
        let since = *probation.insert(earlier.unwrap_or(now));
        if now < since + PROBATION { SenderStatus::OnProbation } else { SenderStatus::Current }
    }
}
