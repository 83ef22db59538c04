//! Runs `oncegate` CLI commands as an administrator.

use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use crate::cluster::Cluster;
use crate::layout::VISITOR;
use crate::policy::ADMIN;

/// Runs a command to completion. Returns `None` if it was killed after `timeout`.
///
/// # Errors
/// Fails if the command cannot be spawned.
pub async fn run(
    cluster: &Cluster,
    args: &[&str],
    timeout: Duration,
) -> Result<Option<Output>, String> {
    let mut command = Command::new(&cluster.binary);
    command.args(args).env("ONCEGATE_TOKEN", ADMIN).envs(cluster.secret()).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let failed = |error: std::io::Error| format!("{}: {error}", cluster.binary.display());
    let child = command.spawn().map_err(failed)?;
    // Some commands connect over the peer protocol, through the proxies.
    cluster.note(VISITOR, child.id());
    let output = tokio::time::timeout(timeout, child.wait_with_output()).await;
    cluster.note(VISITOR, None);
    output.ok().transpose().map_err(failed)
}

/// Runs a command that must succeed and returns its standard output.
///
/// # Errors
/// Returns its standard error if it fails, or a timeout message.
pub async fn succeed(
    cluster: &Cluster,
    args: &[&str],
    timeout: Duration,
) -> Result<String, String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match run(cluster, args, timeout).await? {
        Some(output) if output.status.success() => Ok(text(&output.stdout)),
        Some(output) => Err(format!("{args:?}: {}", text(&output.stderr))),
        None => Err(format!("{args:?} timed out after {timeout:?}")),
    }
}
