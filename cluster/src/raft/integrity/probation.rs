//! Decides when the serial numbers of a rolled-back peer begin to count.
//!
//! A fenced process raises its numbers above all earlier ones. The obvious rule, to store whatever
//! a peer sends, lets a fenced copy take its original down: the witness shows the raised number to
//! the original, which is fenced in turn. Two former hosts would stop a healthy majority that way.
//!
//! A fenced process acknowledges nothing before it has a leader, so until then its numbers protect
//! nothing. They count once it could take part, and the original has had time to return instead.

use std::time::Duration;

use super::{Integrity, Report};
use crate::clock;
use crate::types::NodeId;

/// Long enough for a running original to dial again and to take its seat back.
const PROBATION: Duration = Duration::from_secs(5);

/// What a report's serial number says about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SenderStatus {
    /// The number counts.
    Current,
    /// This node has witnessed a higher one. The sender is rolled back, or the report is late.
    Behind,
    /// The sender has been fenced since this node last stored its number.
    OnProbation,
}

impl Integrity {
    /// Classifies the sender of `report`. `could_take_part` is whether a quorum exists for it to
    /// catch up from, or it says that it is no longer fenced.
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
