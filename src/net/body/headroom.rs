//! Decides whether a process under a memory limit can afford another execution.
//!
//! The body budget counts bodies, but connections, the store and the allocator's free lists take
//! as much again, in amounts that depend on the traffic. So this measures what the process holds,
//! and adds what its running requests will need for their responses.

use std::fs;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::intake::{Intake, Turn};

/// The part of the executable that is in use. A process that has to evict it stalls.
pub(crate) const CODE_BYTES: u64 = 32 << 20;

/// Until it is stored, a response also exists as a command and as a log entry.
const RESPONSE_COPIES: u64 = 3;

/// The number of responses over which their size is averaged.
const AVERAGED_RESPONSES: u64 = 32;

/// A tenant that holds less than this did not cause the shortage.
const LIGHT_TENANT_BYTES: u64 = 512 << 10;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Headroom {
    limit: u64,
    /// Whether it may refuse requests. A budget that the user has set decides that alone.
    may_refuse: bool,
    intake: Intake,
    response_bytes: AtomicU64,
    resident_bytes: AtomicU64,
    sampled_at: Mutex<Instant>,
}

/// What the gateway is working on.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) executions: u64,
    /// The reserved body memory, and the part of it that the request's tenant holds.
    pub(super) reserved: u64,
    pub(super) reserved_by_tenant: u64,
}

impl Headroom {
    pub(super) fn new(limit: u64, may_refuse: bool) -> Self {
        Self {
            limit,
            may_refuse,
            intake: Intake::new(),
            response_bytes: AtomicU64::new(0),
            resident_bytes: AtomicU64::new(0),
            sampled_at: Mutex::new(Instant::now()),
        }
    }

    pub(super) fn note_response(&self, bytes: u64) {
        let blend = |mean| (mean * (AVERAGED_RESPONSES - 1) + bytes) / AVERAGED_RESPONSES;
        self.response_bytes.update(Relaxed, Relaxed, blend);
    }

    pub(super) fn admits(&self, load: Load) -> bool {
        // Some requests always run. Memory that they do not hold may never be returned, and
        // refusing them all would then last for ever.
        !self.may_refuse || load.reserved < self.limit / 32 || self.fits(load, self.resident())
    }

    /// Waits until a response of up to `bytes` may be read.
    pub(super) async fn turn(&self, bytes: u64) -> Turn<'_> {
        // A response stays in memory for about a second, and other gateways add theirs.
        let bytes_per_second = || match self.resident() * 100 / self.limit {
            ..30 => self.limit / 8,
            30..50 => self.limit / 24,
            _ => self.limit / 64,
        };
        self.intake.turn(bytes, bytes_per_second).await
    }

    fn fits(&self, load: Load, resident: u64) -> bool {
        // The rest is for the kernel's sockets, the page cache and errors of this estimate.
        let percent = if load.reserved_by_tenant < LIGHT_TENANT_BYTES { 82 } else { 77 };
        let usable = self.limit.saturating_sub(CODE_BYTES) / 100 * percent;

        let owed = load.executions * RESPONSE_COPIES * self.response_bytes.load(Relaxed);
        resident + owed <= usable
    }

    fn resident(&self) -> u64 {
        if let Ok(mut sampled_at) = self.sampled_at.try_lock()
            && sampled_at.elapsed() >= SAMPLE_INTERVAL
        {
            *sampled_at = Instant::now();
            if let Some(bytes) = anonymous_bytes() {
                self.resident_bytes.store(bytes, Relaxed);
            }
        }
        self.resident_bytes.load(Relaxed)
    }
}

/// The memory of this process that the kernel cannot drop. Reading it touches no disk.
fn anonymous_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Load = Load { executions: 1000, reserved: 64 << 20, reserved_by_tenant: 64 << 20 };

    #[test]
    fn running_requests_count_by_the_size_of_recent_responses() {
        let headroom = Headroom::new(256 << 20, true);
        assert!(headroom.fits(BUSY, 100 << 20));

        (0..100).for_each(|_| headroom.note_response(50_000));
        assert!(!headroom.fits(BUSY, 100 << 20));
        assert!(headroom.fits(Load { executions: 100, ..BUSY }, 100 << 20));
    }

    #[test]
    fn light_tenant_is_refused_last() {
        let headroom = Headroom::new(256 << 20, true);
        let light = Load { reserved_by_tenant: 0, ..BUSY };

        assert!(!headroom.fits(BUSY, 178 << 20));
        assert!(headroom.fits(light, 178 << 20));
        assert!(!headroom.fits(light, 200 << 20));
    }

    #[test]
    fn full_process_still_runs_a_few_requests() {
        let headroom = Headroom::new(CODE_BYTES, true);
        headroom.note_response(50_000);

        assert!(!headroom.admits(BUSY));
        assert!(headroom.admits(Load { reserved: 64 << 10, ..BUSY }));
    }
}
