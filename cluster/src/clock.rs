//! The single source of wall time, the cluster time that is derived from it, and the guard that
//! decides whether to trust them.

mod guard;
mod offsets;
#[cfg(any(test, feature = "testing"))]
mod simulated;
mod timeline;

use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use protocol::Timestamp;

pub(crate) use self::guard::ClockGuard;
pub use self::guard::{AcceptError, ClusterTime};
pub(crate) use self::offsets::{ClockFault, PingRound};
#[cfg(any(test, feature = "testing"))]
pub use self::simulated::SimulatedClock;
pub(crate) use self::timeline::TimeReport;

/// The monotonic clock that includes suspended time.
#[cfg(target_os = "linux")]
const BOOT: ClockId = ClockId::CLOCK_BOOTTIME;
/// This is `mach_continuous_time`. macOS derives `CLOCK_MONOTONIC` from the wall clock.
#[cfg(target_os = "macos")]
const BOOT: ClockId = ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW);
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
const BOOT: ClockId = ClockId::CLOCK_MONOTONIC;

/// A time source, injected so that tests can control it.
pub trait Clock: Send + Sync + 'static {
    /// The wall clock.
    fn wall(&self) -> Timestamp;
    /// Monotonic time since an arbitrary origin, including time spent suspended.
    fn boot(&self) -> Duration;
    /// Identifies the origin of [`Clock::boot`], if processes can share it. A node that restarts
    /// under the same origin knows for how long it was down.
    fn boot_id(&self) -> Option<String> {
        None
    }
}

/// The current instant for timeouts. Follows tokio's paused time in tests and simulations.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The operating system's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    /// A wall clock set before 1970 reads as 1970: it cannot be trusted anyway.
    fn wall(&self) -> Timestamp {
        let since_epoch = read(ClockId::CLOCK_REALTIME).as_millis();
        Timestamp::from_millis(u64::try_from(since_epoch).unwrap_or(u64::MAX))
    }

    fn boot(&self) -> Duration {
        read(BOOT)
    }

    /// `None` unless the kernel confirms the boot-time clock, which a preloaded library or a
    /// container runtime may shift differently for the next process.
    #[cfg(target_os = "linux")]
    fn boot_id(&self) -> Option<String> {
        let read = |path| std::fs::read_to_string(path).ok();
        let uptime: f64 = read("/proc/uptime")?.split(' ').next()?.parse().ok()?;
        let is_confirmed = (uptime - self.boot().as_secs_f64()).abs() < 1.0;
        let namespace = read("/proc/self/timens_offsets").unwrap_or_default();
        read("/proc/sys/kernel/random/boot_id").filter(|_| is_confirmed).map(|id| id + &namespace)
    }

    /// Runs `sysctl` once, because the system call would need unsafe code.
    #[cfg(target_os = "macos")]
    fn boot_id(&self) -> Option<String> {
        static ID: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| {
            let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
            let output = sysctl.args(["-n", "kern.bootsessionuuid"]).output().ok()?;
            let id = String::from_utf8(output.stdout).ok()?;
            (output.status.success() && !id.trim().is_empty()).then_some(id)
        });
        ID.clone()
    }
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock).expect("every supported system has this clock");
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec()).expect("a part of a second fits");
    Duration::new(seconds, nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plausible wall times: from the start of 2024 to the start of 2100.
    const SANE: std::ops::Range<u64> = 1_704_067_200_000..4_102_444_800_000;

    #[test]
    fn system_clock_reads_a_sane_wall_and_a_boot_time_that_never_goes_back() {
        let clock = SystemClock;
        assert!(SANE.contains(&clock.wall().as_millis()), "{:?}", clock.wall());
        let first = clock.boot();
        assert!(first > Duration::ZERO);
        assert!(clock.boot() >= first);
    }

    /// A Linux container may hide the boot, but macOS never does.
    #[test]
    #[cfg(target_os = "macos")]
    fn boot_id_is_a_uuid() {
        assert_eq!(SystemClock.boot_id().unwrap().trim().len(), 36);
    }
}
