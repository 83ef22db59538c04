//! `oncegate cluster start-empty`: lets a new cluster execute keys without a restore.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use cluster::Client;

use super::backups::{load, runtime};
use crate::cli::{CliError, by_secret};
use crate::service::audit::{Ending, Entry, check_reason};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The actor of the audit entry. The command authenticates with the cluster secret.
const ACTOR: &str = "cluster secret";

#[derive(Debug, Args)]
pub(super) struct StartEmptyArgs {
    /// The process file of a node or gateway of the new cluster
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Why the keys of an earlier cluster may execute again; recorded in the audit log
    #[arg(long, value_name = "TEXT", value_parser = |it: &str| check_reason(it).map(str::to_owned))]
    reason: String,
}

pub(super) fn run(args: &StartEmptyArgs) -> Result<(), CliError> {
    let (process, options) = load(&args.config)?;
    let was_waiting = runtime()?.block_on(async {
        let remote = by_secret::reach_new(process, &options).await?;
        let result = start_empty(remote.client(), &args.reason).await;
        remote.stop().await;
        result.map_err(CliError::Message)
    })?;
    match was_waiting {
        true => println!(
            "the cluster now executes keys, including those that an earlier cluster executed\n\
             it is not backed up until [backup] url names an empty location that it can write to"
        ),
        false => println!("the cluster was not waiting for a restore; nothing was changed"),
    }
    Ok(())
}

async fn start_empty(client: &Client, reason: &str) -> Result<bool, String> {
    if let Some(node) = client.former_peer().await {
        return Err(format!(
            "the old cluster is still running on node {node}, and both would execute the same \
             keys; --join it under a new ID, or stop it first"
        ));
    }
    let entry = Entry::new("cluster.start-empty", ACTOR, Some(reason)).begin(Some(client)).await;
    let entry = entry.map_err(|error| error.to_string())?;
    let result = match client.start_empty(Instant::now() + TIMEOUT).await {
        Ok(Ok(was_waiting)) => Ok(was_waiting),
        Ok(Err(_)) => Err("a drill cluster never executes keys; create a new cluster".to_owned()),
        Err(error) => Err(format!("{error}; run the command again")),
    };
    entry.finish(result.as_ref().map_or_else(Ending::unknown, |_| Ending::SUCCEEDED)).await;
    result
}
