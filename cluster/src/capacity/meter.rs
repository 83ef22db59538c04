//! Turns a node's readings of its disk and its records into reports.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::report::{Pressure, StorageReport, StorageUse};
use crate::storage::records::StoreStats;
use crate::storage::space::FREE_MIN;

/// The memory of a stored key, mainly for Bloom filters.
const MEMORY_PER_KEY: u64 = 10;

/// Keys may take one part in this many of the memory. Requests need the rest.
const MEMORY_PARTS: u64 = 4;

const HOUR: Duration = Duration::from_secs(3600);

/// Growth over less time than this is mostly a restarted node's recovery, or a burst.
const GROWTH_SPAN_MIN: Duration = Duration::from_secs(60);

/// How long a refusal counts as recent.
const RECENT: Duration = Duration::from_secs(300);

/// The state of a node at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reading {
    pub(crate) store: StoreStats,
    pub(crate) free_bytes: u64,
    pub(crate) memory_bytes: u64,
    /// The stored size of the records, which unlike that of their files has no garbage.
    pub(crate) live_bytes: u64,
    pub(crate) keys: u64,
    /// Counts from the start of the process.
    pub(crate) refusals: u64,
}

/// The recent history of one node.
#[derive(Default)]
pub(crate) struct Meter {
    /// The last hour, oldest first.
    readings: VecDeque<(Instant, Reading)>,
    /// The size of the store plus the free space, at the last reading.
    space: u64,
    pressure: Pressure,
}

impl Meter {
    /// Adds a reading, and returns a report without tenants.
    pub(crate) fn measure(&mut self, reading: Reading, now: Instant) -> StorageReport {
        self.readings.retain(|(at, _)| now - *at <= HOUR);
        self.readings.push_back((now, reading));

        let (start, first) = self.readings[0];
        let hours = (now - start).max(GROWTH_SPAN_MIN).div_duration_f64(HOUR);
        let per_hour = |from: u64, to: u64| ((to as f64 - from as f64) / hours) as i64;
        let earlier = self.readings.iter().rfind(|(at, _)| now - *at >= RECENT);
        let recent_refusals = reading.refusals - earlier.map_or(0, |(_, it)| it.refusals);

        let report = StorageReport {
            disk: self.disk(&reading),
            memory: StorageUse {
                used: reading.keys * MEMORY_PER_KEY,
                limit: reading.memory_bytes / MEMORY_PARTS,
            },
            keys: reading.keys,
            bytes_per_hour: per_hour(first.live_bytes, reading.live_bytes),
            keys_per_hour: per_hour(first.keys, reading.keys),
            recent_refusals,
            ..StorageReport::default()
        };
        self.pressure = self.pressure.next(report.fullness());
        StorageReport { pressure: self.pressure, ..report }
    }

    fn disk(&mut self, reading: &Reading) -> StorageUse {
        let StoreStats { disk_bytes: used, reserve_bytes, compacting_bytes, .. } = reading.store;

        // A running compaction only borrows its space, and the reserve already allows for it.
        let measured = used.saturating_add(reading.free_bytes);
        self.space = self.space.clamp(measured, measured.saturating_add(compacting_bytes));

        // The reserve grows with the store, by at most as much.
        let spare = (self.space - used).saturating_sub(FREE_MIN + reserve_bytes);
        let reserve_per_byte = (reserve_bytes.max(1) as f64 / used.max(1) as f64).min(1.0);
        let room = (spare as f64 / (1.0 + reserve_per_byte)) as u64;
        StorageUse { used, limit: used.saturating_add(room) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    /// A store of four equal shards on a disk that fits 100 GB of them.
    fn stored(bytes: u64) -> Reading {
        Reading {
            store: StoreStats { disk_bytes: bytes, reserve_bytes: bytes / 2, ..Default::default() },
            free_bytes: 150 * GB + FREE_MIN - bytes,
            memory_bytes: 8 * GB,
            live_bytes: bytes,
            ..Reading::default()
        }
    }

    #[test]
    fn marks_allow_for_the_growing_reserve_and_do_not_flap() {
        use Pressure::{Ample, Critical, Short};

        let mut meter = Meter::default();
        let rising = [(1, Ample), (79, Ample), (81, Short), (89, Short), (91, Critical)];
        let falling = [(89, Critical), (87, Short), (79, Short), (77, Ample)];
        for (gigabytes, pressure) in rising.into_iter().chain(falling) {
            let report = meter.measure(stored(gigabytes * GB), Instant::now());
            assert_eq!((report.pressure, report.disk.limit), (pressure, 100 * GB), "{gigabytes}");
        }
    }

    #[test]
    fn space_that_a_compaction_borrows_is_not_missing() {
        let mut meter = Meter::default();
        let mut reading = stored(75 * GB);
        meter.measure(reading, Instant::now());

        reading.free_bytes -= 18 * GB;
        reading.store.compacting_bytes = 19 * GB;
        assert_eq!(meter.measure(reading, Instant::now()).pressure, Pressure::Ample);

        reading.store.compacting_bytes = 0;
        assert_eq!(meter.measure(reading, Instant::now()).pressure, Pressure::Short);
    }

    #[test]
    fn memory_for_keys_counts_as_storage() {
        let pressure = |memory_bytes| {
            let reading = Reading { keys: 10_000_000, memory_bytes, ..stored(4 * GB) };
            Meter::default().measure(reading, Instant::now()).pressure
        };
        assert_eq!(pressure(256 << 20), Pressure::Critical);
        assert_eq!(pressure(GB), Pressure::Ample);
    }

    #[test]
    fn growth_is_net_and_refusals_age() {
        let mut meter = Meter::default();
        let start = Instant::now();
        let mut measure = |minutes: u32, bytes, refusals| {
            let at = start + HOUR / 60 * minutes;
            let report = meter.measure(Reading { refusals, ..stored(bytes) }, at);
            (report.bytes_per_hour, report.recent_refusals)
        };
        assert_eq!(measure(0, 1000, 0), (0, 0));
        assert_eq!(measure(30, 3000, 7), (4000, 7));
        assert_eq!(measure(90, 2000, 7), (-1000, 0));
    }
}
