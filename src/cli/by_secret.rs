//! Connects to a cluster's peer ports using the cluster secret.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Addresses, Remote, RemoteConfig, SystemClock, remembered_peers};

use super::{CliError, peer_tls};
use crate::config::Process;

/// How long the configured peers are tried alone.
const CONFIGURED_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for discovering the cluster.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Extra time to download a large policy from a cluster that responds.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts connecting to the nodes.
pub(super) fn connect(process: &Process) -> Result<Remote, CliError> {
    Ok(Remote::start(remote_config(process)?, Arc::new(SystemClock)))
}

fn remote_config(process: &Process) -> Result<RemoteConfig, CliError> {
    Ok(process.cluster.remote_config(peer_tls(process, false)?))
}

/// Connects to the nodes and waits for the cluster metadata. If no configured peer responds, tries
/// the members that the process file's node last knew.
pub(super) async fn reach(process: &Process) -> Result<Remote, CliError> {
    let remembered = process.node.as_ref().map(|node| remembered_peers(&node.data_dir));
    discover(process, remembered.unwrap_or_default()).await
}

/// Like [`reach`], for a new cluster: the data directory may still remember its predecessor.
pub(super) async fn reach_new(process: &Process) -> Result<Remote, CliError> {
    discover(process, Addresses::new()).await
}

async fn discover(process: &Process, remembered: Addresses) -> Result<Remote, CliError> {
    let mut config = remote_config(process)?;
    let mut remote = Remote::start(config.clone(), Arc::new(SystemClock));
    if !remembered.is_empty()
        && !has_metadata_within(&remote, CONFIGURED_TIMEOUT).await
        && !sees_leader(&remote)
    {
        eprintln!("warning: no node in \"peers\" responds; trying the last known members");
        remote.stop().await;
        config.addresses.extend(remembered);
        remote = Remote::start(config, Arc::new(SystemClock));
    }
    let mut waited = 0;
    for timeout in [DISCOVERY_TIMEOUT, DOWNLOAD_TIMEOUT] {
        if has_metadata_within(&remote, timeout).await {
            return Ok(remote);
        }
        waited += timeout.as_secs();
        if !sees_leader(&remote) {
            break;
        }
    }
    Err(CliError::Message(format!(
        "the cluster was not found within {waited} s; a majority of its nodes must be running, \
         with this release or the previous one"
    )))
}

async fn has_metadata_within(remote: &Remote, timeout: Duration) -> bool {
    let mut metadata = remote.client().meta();
    tokio::time::timeout(timeout, metadata.wait_for(|meta| meta.version > 0)).await.is_ok()
}

fn sees_leader(remote: &Remote) -> bool {
    remote.client().status().shards.iter().any(|shard| shard.leader.is_some())
}
