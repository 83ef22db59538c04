//! Reads resource counters from /proc.

use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::time::Instant;

/// `USER_HZ` on x86-64 and AArch64.
const TICKS_PER_SECOND: f64 = 100.0;

pub struct Thread {
    pub name: String,
    pub cpu_seconds: f64,
    pub context_switches: f64,
}

pub struct Process {
    pub sampled_at: Instant,
    pub cpu_seconds: f64,
    /// The part of `cpu_seconds` that was spent in the kernel.
    pub system_seconds: f64,
    pub threads: BTreeMap<u32, Thread>,
}

/// Samples a process, or returns `None` if it has exited.
pub fn process(pid: u32) -> Option<Process> {
    let sampled_at = Instant::now();
    let stat = read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let threads: BTreeMap<_, _> = numbered_entries(format!("/proc/{pid}/task"))
        .filter_map(|id| Some((id, thread(pid, id)?)))
        .collect();
    // Both are lower bounds. Ticks are rounded down, which matters with hundreds of PostgreSQL
    // backends, and the exact per-thread times omit threads that have exited.
    let system_ticks = stat_field(&stat, 15)?;
    let ticks = stat_field(&stat, 14)? + system_ticks;
    let live: f64 = threads.values().map(|thread| thread.cpu_seconds).sum();
    let cpu_seconds = live.max(f64::from(ticks) / TICKS_PER_SECOND);
    let system_seconds = f64::from(system_ticks) / TICKS_PER_SECOND;
    Some(Process { sampled_at, cpu_seconds, system_seconds, threads })
}

fn thread(pid: u32, id: u32) -> Option<Thread> {
    let status = read_to_string(format!("/proc/{pid}/task/{id}/status")).ok()?;
    let schedstat = read_to_string(format!("/proc/{pid}/task/{id}/schedstat")).ok()?;
    let name = if id == pid { "main" } else { status.lines().next()?.strip_prefix("Name:")? };
    Some(Thread {
        name: name.trim().to_owned(),
        cpu_seconds: number_after(&schedstat, "")? / 1e9,
        context_switches: number_after(&status, "voluntary_ctxt_switches:")?
            + number_after(&status, "nonvoluntary_ctxt_switches:")?,
    })
}

/// For each root, its PID followed by those of its descendants.
pub fn trees(roots: &[u32]) -> Vec<Vec<u32>> {
    let parent = |pid| stat_field(&read_to_string(format!("/proc/{pid}/stat")).ok()?, 4);
    let links: Vec<_> = numbered_entries("/proc".into()).map(|pid| (pid, parent(pid))).collect();
    let tree = |root: &u32| {
        let (mut pids, mut pending) = (Vec::new(), vec![*root]);
        while let Some(pid) = pending.pop() {
            pids.push(pid);
            pending.extend(links.iter().filter(|link| link.1 == Some(pid)).map(|link| link.0));
        }
        pids
    };
    roots.iter().map(tree).collect()
}

/// The largest peak RSS in a process tree, or the tree's current PSS if that is higher. A sum of
/// RSS would count shared memory once per process.
pub fn peak_memory_mib(pids: &[u32]) -> f64 {
    let kib = |pid: &u32, file: &str, label: &str| {
        number_after(&read_to_string(format!("/proc/{pid}/{file}")).ok()?, label)
    };
    let pss = pids.iter().filter_map(|pid| kib(pid, "smaps_rollup", "Pss:")).sum();
    pids.iter().filter_map(|pid| kib(pid, "status", "VmHWM:")).fold(pss, f64::max) / 1024.0
}

/// The machine's idle ticks, including I/O wait, and its total ticks.
pub fn machine_ticks() -> Option<(f64, f64)> {
    let stat = read_to_string("/proc/stat").ok()?;
    let ticks: Vec<f64> = stat.split_whitespace().skip(1).take(8).flat_map(str::parse).collect();
    Some((ticks.get(3)? + ticks.get(4)?, ticks.iter().sum()))
}

fn numbered_entries(dir: String) -> impl Iterator<Item = u32> {
    let entries = read_dir(dir).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// A field of /proc/PID/stat, numbered as in proc(5).
fn stat_field(stat: &str, number: usize) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}

fn number_after(text: &str, label: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_may_contain_spaces_and_parentheses() {
        assert_eq!(stat_field("7 (a) b) S 42 7", 4), Some(42));
    }

    #[test]
    fn tree_includes_children() {
        assert!(trees(&[std::os::unix::process::parent_id()])[0].contains(&std::process::id()));
    }
}
