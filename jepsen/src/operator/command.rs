//! Submits cluster changes through the `oncegate` CLI.

use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use super::{Change, ChangeResponse};
use crate::cluster::Cluster;
use crate::layout::{region, zone};
use crate::tool;

/// Command timeout, after which the outcome is unknown.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(7);

/// Submits a change to process `at`. A restart needs no request. `policy` renders the next
/// policy with the given guests.
///
/// # Errors
/// Returns an error if the harness itself fails.
pub(super) async fn submit(
    cluster: &Cluster,
    at: u8,
    change: &Change,
    policy: impl FnOnce(&[String]) -> String,
) -> Result<ChangeResponse, String> {
    let (call, arguments) = match change {
        Change::Add(id) => {
            let address =
                cluster.doors.get(id).ok_or_else(|| format!("{id} is not a spare node"))?;
            let (region, zone) = (region(*id), zone(*id));
            ("add-node", format!("--id {id} --addr {address} --region {region} --zone {zone}"))
        }
        Change::Remove(id) => ("remove-node", format!("--id {id}")),
        Change::Move { shard, from, to } => {
            ("move-shard", format!("--shard {shard} --from {from} --to {to}"))
        }
        Change::Transfer { shard, to } => ("transfer", format!("--shard {shard} --to {to}")),
        Change::Restart(_) => return Ok(ChangeResponse::Yes),
        Change::Policy(guests) => {
            let file = cluster.folder.join("next-policy.toml");
            let written = std::fs::write(&file, policy(guests));
            written.map_err(|error| format!("{}: {error}", file.display()))?;
            return apply_policy(cluster, at, &file.display().to_string()).await;
        }
    };
    let mut args = vec!["cluster", call];
    args.extend(arguments.split(' '));
    run(cluster, at, &args).await
}

/// A guest who returns needs a flag, which earlier releases lack.
async fn apply_policy(cluster: &Cluster, at: u8, file: &str) -> Result<ChangeResponse, String> {
    const CONSENT: &str = "--revive-credentials";
    match run(cluster, at, &["policy", "apply", file]).await? {
        ChangeResponse::No(why) if why.contains(CONSENT) => {
            run(cluster, at, &["policy", "apply", file, CONSENT]).await
        }
        response => Ok(response),
    }
}

async fn run(cluster: &Cluster, at: u8, args: &[&str]) -> Result<ChangeResponse, String> {
    let api = cluster.endpoint(at).api.to_string();
    let args = [args, &["--json", "--api", &api]].concat();
    let output = tool::run(cluster, &args, COMMAND_TIMEOUT).await?;
    Ok(output.map_or_else(
        || ChangeResponse::Unclear("command timed out".to_owned()),
        |it| classify(&it),
    ))
}

/// Classifies a command's result. Only a 4xx response is a definite failure.
fn classify(output: &Output) -> ChangeResponse {
    if output.status.success() {
        return ChangeResponse::Yes;
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    let document: Value = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    match document["status"].as_u64() {
        Some(400..=499) => ChangeResponse::No(message),
        _ => ChangeResponse::Unclear(message),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn only_a_client_error_is_a_definite_failure() {
        let output = |code: i32, stdout: &str| {
            let status = ExitStatus::from_raw(code << 8);
            classify(&Output { status, stdout: stdout.into(), stderr: Vec::new() })
        };
        assert_eq!(output(0, "{}"), ChangeResponse::Yes);
        assert_eq!(output(1, r#"{"status":409}"#), ChangeResponse::No(String::new()));
        for pending in [r#"{"status":503}"#, ""] {
            assert_eq!(output(1, pending), ChangeResponse::Unclear(String::new()));
        }
    }
}
