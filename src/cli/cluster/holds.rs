//! `oncegate cluster start-empty` and `accept-lost-keys`, which let a held cluster execute keys.

use std::time::{Duration, Instant};

use clap::Args;
use cluster::backup::is_in_use;
use cluster::meta::Refusal;
use cluster::{Client, SubmitError};
use tokio::time::timeout;

use super::backups::{load, runtime};
use super::process_file::ProcessFileArgs;
use crate::audit::{Ending, Entry, check_reason};
use crate::cli::{CliError, by_secret};
use crate::net::object_storage::{Location, ObjectStorage, Retries};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The actor of the audit entry. The commands authenticate with the cluster secret.
const ACTOR: &str = "cluster secret";

#[derive(Debug, Args)]
pub(super) struct EndHoldArgs {
    #[command(flatten)]
    process_file: ProcessFileArgs,
    /// Why the keys that this cluster lacks may execute again; recorded in the audit log
    #[arg(long, value_name = "TEXT", value_parser = |it: &str| check_reason(it).map(str::to_owned))]
    reason: String,
}

pub(super) fn start_empty(args: &EndHoldArgs) -> Result<(), CliError> {
    let process = load(&args.process_file.path()?)?;
    let was_waiting = runtime()?.block_on(async {
        let remote = by_secret::reach_new(&process).await?;
        let client = remote.client();
        let result = match client.former_peer().await {
            Some(node) => Err(format!(
                "the old cluster is still running on node {node}, and both would execute the same \
                 keys; --join it under a new ID, or stop it first"
            )),
            None => {
                end_hold(client, "cluster.start-empty", &args.reason, Client::start_empty).await
            }
        };
        remote.stop().await;
        result.map_err(CliError::Message)
    })?;
    report(was_waiting, "including those that an earlier cluster executed", "a restore");
    Ok(())
}

pub(super) fn accept_lost_keys(args: &EndHoldArgs) -> Result<(), CliError> {
    let process = load(&args.process_file.path()?)?;
    let was_waiting = runtime()?.block_on(async {
        let remote = by_secret::reach(&process).await?;
        let client = remote.client();
        let result = if client.is_outdated() && has_rival(process.runtime.backup.clone()).await {
            Err("another cluster is running and backs up to this location, so both would execute \
                 the same keys; stop one of them, and delete its data"
                .to_owned())
        } else {
            let action = "cluster.accept-lost-keys";
            end_hold(client, action, &args.reason, Client::accept_lost_keys).await
        };
        remote.stop().await;
        result.map_err(CliError::Message)
    })?;
    report(was_waiting, "including the lost ones that were not imported", "this command");
    Ok(())
}

/// A location that does not answer shows no other cluster, so the operator's word stands.
async fn has_rival(location: Option<Location>) -> bool {
    let Some(location) = location else { return false };
    eprintln!("checking that no other cluster uses the backup location");
    let store = ObjectStorage::new(location, Retries::Few);
    matches!(timeout(TIMEOUT, is_in_use(&store)).await, Ok(Ok(true)))
}

/// Returns whether the cluster was held.
async fn end_hold(
    client: &Client,
    action: &'static str,
    reason: &str,
    release: impl AsyncFnOnce(&Client, Instant) -> Result<Result<bool, Refusal>, SubmitError>,
) -> Result<bool, String> {
    let entry = Entry::new(action, ACTOR, Some(reason)).begin(Some(client)).await;
    let entry = entry.map_err(|error| error.to_string())?;
    let result = match release(client, Instant::now() + TIMEOUT).await {
        Ok(Ok(was_waiting)) => Ok(was_waiting),
        Ok(Err(_)) if client.is_drill() => {
            Err("a drill cluster never executes keys; create a new cluster".to_owned())
        }
        Ok(Err(_)) => {
            Err(format!("nothing was changed: {}", client.hold_reason().unwrap_or_default()))
        }
        Err(error) => Err(format!("{error}; run the command again")),
    };
    entry.finish(result.as_ref().map_or_else(Ending::unknown, |_| Ending::SUCCEEDED)).await;
    result
}

fn report(was_waiting: bool, repeated: &str, awaited: &str) {
    match was_waiting {
        true => println!(
            "the cluster now executes keys, {repeated}\n\
             it is not backed up until [backup] url names an empty location that it can write to"
        ),
        false => println!("the cluster was not waiting for {awaited}; nothing was changed"),
    }
}
