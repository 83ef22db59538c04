//! Decides whether there is room for bytes that nobody needs, such as a stranger's error page.
//!
//! The obvious rule is to store them until a node reports [`Pressure`]. But a report is seconds
//! old, and a flood fills a small disk in that time. So between two reports, a process also spends
//! only a small part of the room that was left. On a large disk, no flood reaches that part.

use std::time::Instant;

use super::{Pressure, REPORT_INTERVAL, StorageReport};

/// One part in this many of the room may go in each interval. That allows for several gateways, a
/// report that is two intervals old, and the copy in the log.
const ROOM_PARTS: u64 = 32;

/// Assumed for a node that has not reported yet.
const UNKNOWN_ROOM: u64 = 128 << 20;

/// What one process has spent in the current interval.
#[derive(Default)]
pub(super) struct Allowance {
    renews_at: Option<Instant>,
    spent: u64,
}

impl Allowance {
    /// Spends `bytes`, if `room` allows that.
    pub(super) fn spend(&mut self, bytes: u64, room: u64, now: Instant) -> bool {
        if self.renews_at.is_none_or(|at| at <= now) {
            *self = Self { renews_at: Some(now + REPORT_INTERVAL), spent: 0 };
        }

        let fits = self.spent + bytes <= room / ROOM_PARTS;
        if fits {
            self.spent += bytes;
        }
        fits
    }
}

/// The room that a node has for such bytes, by its last report.
pub(super) fn room(report: Option<&StorageReport>) -> u64 {
    match report {
        None => UNKNOWN_ROOM,
        Some(report) if report.is_full || report.pressure != Pressure::Ample => 0,
        Some(report) => report.disk.limit.saturating_sub(report.disk.used),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::StorageUse;

    #[test]
    fn flood_takes_a_part_of_a_small_disk_and_all_it_wants_of_a_large_one() {
        let mut allowance = Allowance::default();
        let mut now = Instant::now();
        let mut mebibytes_stored = |limit, pressure| {
            let disk = StorageUse { used: 0, limit };
            let room = room(Some(&StorageReport { disk, pressure, ..StorageReport::default() }));
            now += REPORT_INTERVAL;
            (0..1000).filter(|_| allowance.spend(1 << 20, room, now)).count()
        };
        assert_eq!(mebibytes_stored(100 << 30, Pressure::Ample), 1000);
        assert_eq!(mebibytes_stored(320 << 20, Pressure::Ample), 10);
        assert_eq!(mebibytes_stored(100 << 30, Pressure::Short), 0);
    }
}
