//! Counts what each thread of each node does for an operation. The nodes run under Callgrind.

mod profile;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::load;
use crate::options::{Case, Options};
use crate::server::Server;
use crate::workloads::Workload;
use profile::Counts;

/// Every client sends one request per round, so the batches are alike at any speed.
const ROUNDS: u32 = 24;
const WARM_UP_ROUNDS: u32 = 4;
const IDLE_TIME: Duration = Duration::from_secs(3);

#[derive(Serialize)]
pub struct Row {
    workload: Workload,
    clients: usize,
    errors: u64,
    first_error: Option<String>,
    threads: Vec<ThreadCounts>,
}

#[derive(Serialize)]
struct ThreadCounts {
    node: usize,
    thread: String,
    #[serde(flatten)]
    per_op: Counts,
}

/// The counts since the previous dump, by node and thread name.
type Dump = BTreeMap<(usize, String), Counts>;

/// Measures one case, and keeps its profiles in a subdirectory of `dir`.
///
/// The simulation slows requests down, but not timers such as heartbeats. The work of an idle
/// cluster in the same time is therefore subtracted.
pub async fn measure(options: &Options, server: &Server, case: Case, dir: &Path) -> Result<Row> {
    let (pids, kept) = (&options.pids, dir.join(case.to_string()));
    let mut clients = server.clients(case).await?.0;
    broadcast(pids, &["instrumentation", "on"])?;
    clients = load::run_rounds(clients, WARM_UP_ROUNDS).await?.clients;

    let (outcome, busy_time) = profile(pids, load::run_rounds(clients, ROUNDS)).await?;
    let (outcome, busy) = (outcome?, collect(pids, dir, Some(&kept))?);
    ensure!(outcome.successes > 0, "every operation failed: {:?}", outcome.first_error);

    let ((), idle_time) = profile(pids, sleep(IDLE_TIME)).await?;
    let (idle, idle_periods) = (collect(pids, dir, None)?, busy_time.div_duration_f64(idle_time));
    broadcast(pids, &["instrumentation", "off"])?;

    let threads = busy.into_iter().map(|(key, counts)| {
        let idle = idle.get(&key).copied().unwrap_or_default().times(idle_periods);
        let per_op = counts.without_idle(idle).times(1.0 / outcome.successes as f64);
        ThreadCounts { node: key.0, thread: key.1, per_op }
    });
    Ok(Row {
        workload: case.workload,
        clients: case.clients,
        threads: threads.collect(),
        errors: outcome.errors,
        first_error: outcome.first_error,
    })
}

/// Has each node write the profiles of `work`, one per thread. Also returns the time they cover.
async fn profile<T>(pids: &[u32], work: impl Future<Output = T>) -> Result<(T, Duration)> {
    broadcast(pids, &["zero"])?;
    let began = Instant::now();
    let result = (work.await, began.elapsed());
    broadcast(pids, &["dump"])?;
    Ok(result)
}

/// Sums the profiles in `dir`, and moves them to `kept` or deletes them.
fn collect(pids: &[u32], dir: &Path, kept: Option<&Path>) -> Result<Dump> {
    let mut dump = Dump::new();
    for (node, pid) in (1..).zip(pids) {
        let names = thread_names(*pid)?;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            // The files are named PID.DUMP-THREAD.
            let file = entry.file_name().to_string_lossy().into_owned();
            let number = file.strip_prefix(&format!("{pid}.")).and_then(|it| it.split_once('-'));
            let Some((_, number)) = number else { continue };
            let name = names.get(&number.parse()?).map_or("exited", String::as_str);
            let counts =
                profile::parse(&fs::read_to_string(entry.path())?).context(file.clone())?;
            let total = dump.entry((node, name.to_owned())).or_default();
            *total = total.plus(counts);
            match kept {
                Some(kept) => {
                    fs::create_dir_all(kept)?;
                    fs::rename(entry.path(), kept.join(format!("node{node}-{name}.{number}")))?;
                }
                None => fs::remove_file(entry.path())?,
            }
        }
    }
    Ok(dump)
}

/// The name of each live thread, by Valgrind's number for it.
fn thread_names(pid: u32) -> Result<BTreeMap<u32, String>> {
    let named = |line: &str| {
        let number = line.strip_prefix("Thread ")?.split_once(':')?.0.parse().ok()?;
        let task = line.split_once("(lwpid ")?.1.split_once(')')?.0;
        let name = fs::read_to_string(format!("/proc/{pid}/task/{task}/comm")).ok()?;
        Some((number, if number == 1 { "main" } else { name.trim() }.to_owned()))
    };
    Ok(vgdb(pid, &["v.info", "scheduler"])?.lines().filter_map(named).collect())
}

/// Sends a monitor command to all nodes at the same time.
fn broadcast(pids: &[u32], command: &[&str]) -> Result<()> {
    std::thread::scope(|scope| {
        let calls = Vec::from_iter(pids.iter().map(|pid| scope.spawn(|| vgdb(*pid, command))));
        calls.into_iter().try_for_each(|it| it.join().expect("vgdb does not panic").map(drop))
    })
}

/// Sends a monitor command to a process that runs under Valgrind.
fn vgdb(pid: u32, command: &[&str]) -> Result<String> {
    let output = Command::new("vgdb").arg(format!("--pid={pid}")).args(command).output();
    let output = output.context("cannot run vgdb; install valgrind")?;
    ensure!(output.status.success(), "vgdb: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
