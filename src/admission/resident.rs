//! Measures the memory of this process that the kernel cannot drop. No reading touches a disk.

use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::CODE_BYTES;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Meter {
    /// The `memory.stat` of the process's cgroup. Version 2 also charges the buffers of sockets.
    cgroup_stats: Option<PathBuf>,
    bytes: AtomicU64,
    due_at: Mutex<Instant>,
}

impl Meter {
    pub(crate) fn new(cgroup_stats: Option<PathBuf>) -> Self {
        Self { cgroup_stats, bytes: AtomicU64::new(0), due_at: Mutex::new(Instant::now()) }
    }

    pub(super) fn bytes(&self) -> u64 {
        if let Ok(mut due_at) = self.due_at.try_lock()
            && *due_at <= Instant::now()
        {
            *due_at = Instant::now() + SAMPLE_INTERVAL;
            if let Some(bytes) = self.measure() {
                self.bytes.store(bytes, Relaxed);
            }
        }
        self.bytes.load(Relaxed)
    }

    fn measure(&self) -> Option<u64> {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let stats = self.cgroup_stats.as_ref().and_then(|file| fs::read_to_string(file).ok());
        charged_bytes(&status, &stats.unwrap_or_default())
    }

    /// Replaces the measurements.
    #[cfg(test)]
    pub(crate) fn pretend(&self, bytes: u64) {
        *self.due_at.lock().expect("no holder panics") = Instant::now() + Duration::from_hours(1);
        self.bytes.store(bytes, Relaxed);
    }
}

fn charged_bytes(status: &str, cgroup_stats: &str) -> Option<u64> {
    let anonymous = match number(status, "RssAnon:") {
        Some(kibibytes) => kibibytes << 10,
        // gVisor reports only the total, which includes the code that has run.
        None => (number(status, "VmRSS:")? << 10).saturating_sub(CODE_BYTES / 2),
    };
    Some(anonymous + number(cgroup_stats, "sock ").unwrap_or(0))
}

fn number(lines: &str, name: &str) -> Option<u64> {
    let value = lines.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_count_where_the_cgroup_charges_them() {
        let status = "VmRSS:\t  9000 kB\nRssAnon:\t  2 kB\n";
        assert_eq!(charged_bytes(status, ""), Some(2048));
        assert_eq!(charged_bytes(status, "anon 7\nsock_throttled 9\nsock 500\n"), Some(2548));
    }

    #[test]
    fn sandbox_without_anonymous_memory_is_measured_by_its_total() {
        assert_eq!(charged_bytes("VmSize:\t9 kB\nVmRSS:\t102400 kB\n", ""), Some(84 << 20));
        assert_eq!(charged_bytes("", ""), None);
    }
}
