//! What a node reports beyond its round trips: loss, backlog, and the speed of its disk.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Bottleneck;
use crate::timings::BACKLOG_MIN;
use crate::transport::Delivery;
use crate::types::NodeId;

/// The period over which loss is counted. An idle link between regions carries about 500 packets
/// in it, so a link does not look cured because its requests have left.
pub(super) const LOSS_WINDOW: Duration = Duration::from_secs(8);

/// A link that has lost nothing for this long may have recovered.
const LOSING_WITHIN: Duration = Duration::from_millis(1800);

/// Fewer lost packets are one unlucky moment.
const LOST_MIN: u64 = 6;

/// The part of a row that is encoded after the rest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeQuality {
    /// How long its log takes to sync.
    pub(super) sync_ms: u32,
    /// Why it has recently refused new keys.
    pub(super) refuses_for: Option<Bottleneck>,
    pub(super) links: BTreeMap<NodeId, LinkQuality>,
}

/// One direction of a link, as its sender measures it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct LinkQuality {
    pub(super) packets: Packets,
    pub(super) backlog_ms: u32,
    pub(super) lacks_bbr: bool,
    /// Whether the sender has found a path with much less loss.
    pub(super) is_avoided: bool,
}

/// The packets of the last [`LOSS_WINDOW`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Packets {
    pub(super) sent: u64,
    pub(super) resent: u64,
}

impl Packets {
    pub(super) fn are_lossy(self) -> bool {
        self.resent >= LOST_MIN && self.loss().is_some_and(|loss| loss >= super::LOSSY)
    }

    /// The share that was lost, from 0 to 1; `None` if nothing was counted.
    pub(super) fn loss(self) -> Option<f64> {
        (self.sent > 0).then(|| (self.resent as f64 / self.sent as f64).min(1.0))
    }
}

/// The transport's recent reports on one peer.
#[derive(Default)]
pub(super) struct Deliveries(VecDeque<(Instant, Delivery)>);

impl Deliveries {
    pub(super) fn record(&mut self, delivery: Delivery, now: Instant) {
        self.0.retain(|(at, _)| now.saturating_duration_since(*at) <= LOSS_WINDOW);
        self.0.push_back((now, delivery));
    }

    /// Whether packets are still being lost. One burst that overflowed a buffer can dominate the
    /// whole window.
    pub(super) fn is_losing(&self, now: Instant) -> bool {
        let mut recent = self.0.iter().filter(|(at, _)| now < *at + LOSING_WITHIN);
        let ends = recent.next().zip(recent.next_back());
        ends.is_some_and(|((_, first), (_, last))| last.resent > first.resent)
    }

    pub(super) fn quality(&self, is_avoided: bool) -> LinkQuality {
        let first = self.0.front().map(|(_, delivery)| *delivery).unwrap_or_default();
        let last = self.0.back().map(|(_, delivery)| *delivery).unwrap_or_default();
        let packets = Packets {
            sent: last.sent.saturating_sub(first.sent),
            resent: last.resent.saturating_sub(first.resent),
        };

        let has_trouble = packets.resent > 0 || last.backlog >= BACKLOG_MIN;
        LinkQuality {
            packets,
            backlog_ms: super::millis(last.backlog),
            lacks_bbr: last.lacks_bbr && has_trouble,
            is_avoided,
        }
    }
}
