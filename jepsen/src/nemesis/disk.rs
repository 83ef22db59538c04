//! Disk faults: power loss and faulty fsync.
//!
//! For power loss, each node has an ext4 file system on a loop device, which is shut down without
//! writeback so that unsynced data is lost. A preloaded library, driven by a control file, makes
//! fsync fail, stall or report success without syncing.
//!
//! A disk that ignores syncs can lose files that the node had to trust. The node must then either
//! recover or exit with a report of the damage. In the second case, restoring the files that a
//! working disk would have kept stands in for replacing the node.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rand::RngExt;
use tokio::process::Command;

use crate::cluster::Cluster;
use crate::history::{EventKind, Installation};
use crate::layout::NODES;
use crate::nemesis::{Context, Fault, RECOVERY_TIMEOUT};

/// How long fsync is a no-op before the power is cut.
const LIE: Duration = Duration::from_secs(2);

/// How long an fsync takes just before every node loses power.
const STALL: Duration = Duration::from_millis(500);

/// Compiles the fsync library into `folder`.
///
/// # Errors
/// Fails if there is no C compiler or compilation fails.
pub async fn library(folder: &Path) -> Result<PathBuf, String> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("preload/fsync.c");
    let library = folder.join("fsync.so");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-O2", "-Wall", "-o"])
        .args([&library, &source])
        .arg("-ldl")
        .output()
        .await
        .map_err(|error| format!("no C compiler: {error}"))?;
    match compiled.status.success() {
        true => Ok(library),
        false => Err(String::from_utf8_lossy(&compiled.stderr).trim().to_owned()),
    }
}

/// The environment that preloads the fsync library into a node.
///
/// # Errors
/// See [`library`].
pub async fn environment(folder: &Path) -> Result<Vec<(String, String)>, String> {
    let library = library(folder).await?;
    let file = folder.join("{N}.fsync").display().to_string();
    Ok(vec![
        ("LD_PRELOAD".to_owned(), library.display().to_string()),
        ("ONCEGATE_FSYNC_FILE".to_owned(), file),
    ])
}

fn file(cluster: &Cluster, node: u8) -> PathBuf {
    cluster.folder.join(format!("{node}.fsync"))
}

/// Where a node's data directory is copied before its disk loses synced writes.
fn intact(cluster: &Cluster, node: u8) -> PathBuf {
    cluster.folder.join(format!("{node}.intact"))
}

fn arm(cluster: &Cluster, node: u8, how: &str) -> Result<(), Installation> {
    fs::write(file(cluster, node), how)
        .map_err(|error| Installation::Indeterminate(error.to_string()))
}

pub(super) async fn inject(
    context: &mut Context,
    fault: Fault,
) -> Result<Installation, Installation> {
    let victim = context.any();
    match fault {
        Fault::PowerOne => cut(context, &[victim]).await,
        Fault::PowerAll => {
            // A fast disk syncs a write that was acknowledged too early before the cut can lose it.
            // If only one disk is slow, its leaders lose entries that their followers have synced.
            let stalled = if context.random.random_bool(0.5) { 1..=NODES } else { victim..=victim };
            for node in stalled {
                arm(&context.cluster, node, &format!("slow {}", STALL.as_millis()))?;
            }
            tokio::time::sleep(context.random.random_range(Duration::ZERO..STALL)).await;
            cut(context, &[1, 2, 3]).await
        }
        Fault::FsyncSlow => {
            let millis: u32 = context.random.random_range(50..400);
            arm(&context.cluster, victim, &format!("slow {millis}"))?;
            Ok(Installation::Installed(format!("fsync of {victim} takes {millis} ms longer")))
        }
        Fault::FsyncLies => {
            arm(&context.cluster, victim, "lie")?;
            tokio::time::sleep(LIE).await;
            context.cluster.signal(victim, Signal::SIGSTOP);
            let saved =
                copy(&context.cluster.data(victim), &intact(&context.cluster, victim)).await;
            cut(context, &[victim]).await?;
            saved.map_err(Installation::Indeterminate)?;
            Ok(Installation::Installed(format!("fsync of {victim} lied, then its power failed")))
        }
        Fault::FsyncLiesAll => {
            (1..=NODES).try_for_each(|node| arm(&context.cluster, node, "lie"))?;
            tokio::time::sleep(LIE).await;
            cut(context, &[1, 2, 3]).await?;
            Ok(Installation::Installed("every fsync lied, then all power failed".to_owned()))
        }
        _ => {
            arm(&context.cluster, victim, "fail")?;
            // A node that cannot sync its log must exit.
            for _ in 0..500 {
                if !context.cluster.runs(victim) {
                    return Ok(Installation::Installed(format!("fsync of {victim} failed")));
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let description =
                format!("node {victim} is alive after 5 s: no fsync, or the error was ignored");
            Err(Installation::Indeterminate(description))
        }
    }
}

/// Cuts the power of `victims` at once.
async fn cut(context: &mut Context, victims: &[u8]) -> Result<Installation, Installation> {
    let all = victims.len() == usize::from(NODES);
    let which = if all { "all".to_owned() } else { victims[0].to_string() };
    let done = context.cluster.scripts.run("powercut.sh", &[&which]).await;
    victims.iter().for_each(|victim| context.cluster.reap(*victim));
    done.map_err(Installation::Indeterminate)?;
    Ok(Installation::Installed(format!("cut the power of {victims:?}")))
}

/// Starts each node that lost synced writes, and restores its files if it reports damage.
///
/// # Errors
/// Fails if a node cannot be spawned or its files cannot be restored.
pub(super) async fn repair(context: &mut Context) -> Result<(), String> {
    let cluster = &mut context.cluster;
    for node in 1..=NODES {
        let (saved, data) = (intact(cluster, node), cluster.data(node));
        if !saved.exists() {
            continue;
        }
        if let Some(report) = damage_at_start(cluster, node).await? {
            context.recorder.record(0, 0, EventKind::Note(format!("repaired {node}: {report}")));
            run(Command::new("find").arg(&data).args(["-mindepth", "1", "-delete"])).await?;
            copy(&saved, &data).await?;
            run(Command::new("sync").arg("--file-system").arg(&data)).await?;
        }
        fs::remove_dir_all(&saved).map_err(|error| format!("{}: {error}", saved.display()))?;
    }
    Ok(())
}

/// Starts a node. If it exits because its data is damaged, returns that line of its log.
async fn damage_at_start(cluster: &mut Cluster, node: u8) -> Result<Option<String>, String> {
    let (log_start, begin) = (cluster.log(node).len(), Instant::now());
    cluster.start(node).map_err(|error| format!("cannot start node {node}: {error}"))?;
    while cluster.runs(node) {
        if cluster.readiness(node).await.is_some() || begin.elapsed() > RECOVERY_TIMEOUT {
            return Ok(None);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let log = cluster.log(node);
    let mut lines = log.get(log_start..).unwrap_or_default().lines();
    Ok(lines.find(|line| line.contains(": damaged at byte ")).map(str::to_owned))
}

async fn copy(from: &Path, to: &Path) -> Result<(), String> {
    run(Command::new("cp").args(["--archive", "--no-target-directory"]).args([from, to])).await
}

async fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().await.map_err(|error| format!("{command:?}: {error}"))?;
    let error = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
    output.status.success().then_some(()).ok_or_else(error)
}

/// Restores normal fsync on every node.
///
/// # Errors
/// Fails if a control file cannot be removed.
pub(super) fn heal(cluster: &Cluster) -> Result<(), String> {
    for node in cluster.size.everybody() {
        let path = file(cluster, node);
        if path.exists() {
            fs::remove_file(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(())
}
