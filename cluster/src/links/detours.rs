//! Decides whether a link that works is much worse than the path through a third node.
//!
//! A link is only ever compared with such a path. When all links are equally bad, or all links of
//! one node, nothing is avoided. That matters because a full link loses packets too: a leader's
//! links are the busy ones wherever it is, and it would never come to rest.

use std::time::Duration;

use super::quality::Packets;
use super::{LOSSY, Matrix, millis};
use crate::timings::{SLOW_LINK, is_distant};
use crate::types::NodeId;

/// How many times less loss both links of the other path must have.
const ADVANTAGE: f64 = 3.0;

/// Added to the losses of that path, so that a few packets do not prove it clean.
const DOUBT: u64 = 2;

/// The loss below which an avoided link has recovered.
const RECOVERED: f64 = LOSSY / 3.0;

/// Whether the link is slow, and takes half as long again as another path. Such a link is often
/// silent for long enough to look broken, so the `timeout` of its last poll counts too.
pub(super) fn has_faster_path(
    matrix: &Matrix,
    ends: [NodeId; 2],
    timeout: Option<Duration>,
) -> bool {
    let round_trip = |one, other| matrix.link(one, other).round_trip_ms.map(u64::from);
    let direct = round_trip(ends[0], ends[1]).max(timeout.map(|timeout| millis(timeout).into()));
    let Some(direct) = direct.filter(|ms| *ms >= millis(SLOW_LINK).into()) else {
        return false;
    };

    let through = |third| Some(round_trip(ends[0], third)? + round_trip(third, ends[1])?);
    thirds(matrix, ends).filter_map(through).any(|detour| 3 * detour <= 2 * direct)
}

/// Whether the link is lossy, and another path is proven to be much better.
pub(super) fn has_cleaner_path(matrix: &Matrix, ends: [NodeId; 2]) -> bool {
    let packets = matrix.packets(ends[0], ends[1]);
    let loss = packets.loss().unwrap_or_default();
    if !packets.are_lossy() {
        return false;
    }

    let is_clean = |end, third| {
        let link = matrix.link(end, third);
        let is_trusted = link.round_trip_ms.is_some() && link.assumed_ms == link.round_trip_ms;

        // An idle link within a region carries too few packets to remove the doubt.
        let round_trip = Duration::from_millis(link.round_trip_ms.unwrap_or_default().into());
        let doubt = if is_distant(round_trip) { DOUBT } else { 0 };
        let Packets { sent, resent } = matrix.packets(end, third);
        let at_worst = Packets { sent, resent: resent + doubt }.loss();

        is_trusted
            && !matrix.is_full(end, third)
            && at_worst.is_some_and(|own| own * ADVANTAGE <= loss)
    };
    thirds(matrix, ends).any(|third| ends.iter().all(|end| is_clean(*end, third)))
}

/// Whether an avoided link should stay so. That takes less evidence, so that chance does not
/// send leaders back and forth.
pub(super) fn is_still_worse(matrix: &Matrix, ends: [NodeId; 2]) -> bool {
    let loss = |one, other| matrix.packets(one, other).loss().unwrap_or_default();
    let own = loss(ends[0], ends[1]);
    let is_better =
        |end, third| matrix.link(end, third).round_trip_ms.is_some() && loss(end, third) < own;

    own >= RECOVERED
        && thirds(matrix, ends).any(|third| ends.iter().all(|end| is_better(*end, third)))
}

fn thirds(matrix: &Matrix, ends: [NodeId; 2]) -> impl Iterator<Item = NodeId> {
    matrix.running().filter(move |node| !ends.contains(node))
}
