//! Connects to a cluster's peer ports using the cluster secret.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Addresses, Remote, RemoteConfig, SystemClock, remembered_peers};

use super::{CliError, peer_tls};
use crate::config::{ClusterSettings, Process, ProcessOptions};

/// How long the configured peers are tried alone.
const CONFIGURED_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for discovering the cluster.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Extra time to download a large policy from a cluster that responds.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts connecting to the nodes.
pub(super) fn connect(process: Process, options: &ProcessOptions) -> Result<Remote, CliError> {
    let config = remote_config(process, options)?;
    Ok(Remote::start_with_addresses(config, options.network.peers.clone(), Arc::new(SystemClock)))
}

fn remote_config(process: Process, options: &ProcessOptions) -> Result<RemoteConfig, CliError> {
    let tls = peer_tls(&process, false, options)?;
    let ClusterSettings { name, peers, shards, secret, .. } = process.cluster;
    Ok(RemoteConfig { cluster: name, peers, shards, secret, tls })
}

/// Connects to the nodes and waits for the cluster metadata. If no configured peer responds, tries
/// the members that the process file's node last knew.
pub(super) async fn reach(process: Process, options: &ProcessOptions) -> Result<Remote, CliError> {
    let remembered = process.node.as_ref().map(|node| remembered_peers(&node.data_dir));
    discover(process, options, remembered.unwrap_or_default()).await
}

/// Like [`reach`], for a new cluster: the data directory may still remember its predecessor.
pub(super) async fn reach_new(
    process: Process,
    options: &ProcessOptions,
) -> Result<Remote, CliError> {
    discover(process, options, Addresses::new()).await
}

async fn discover(
    process: Process,
    options: &ProcessOptions,
    remembered: Addresses,
) -> Result<Remote, CliError> {
    let config = remote_config(process, options)?;
    let start =
        |addresses| Remote::start_with_addresses(config.clone(), addresses, Arc::new(SystemClock));
    let mut remote = start(options.network.peers.clone());
    if !remembered.is_empty()
        && !has_metadata_within(&remote, CONFIGURED_TIMEOUT).await
        && !sees_leader(&remote)
    {
        eprintln!("warning: no node in \"peers\" responds; trying the last known members");
        remote.stop().await;
        remote = start(options.network.peers.clone().into_iter().chain(remembered).collect());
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
    Err(CliError::Message(format!("the cluster was not found within {waited} s")))
}

async fn has_metadata_within(remote: &Remote, timeout: Duration) -> bool {
    let mut metadata = remote.client().meta();
    tokio::time::timeout(timeout, metadata.wait_for(|meta| meta.version > 0)).await.is_ok()
}

fn sees_leader(remote: &Remote) -> bool {
    remote.client().status().shards.iter().any(|shard| shard.leader.is_some())
}
