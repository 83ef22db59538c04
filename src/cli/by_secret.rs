//! Connects to a cluster's peer ports using the cluster secret.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Remote, RemoteConfig, SystemClock};

use super::{CliError, peer_tls};
use crate::config::{ClusterSettings, Process, ProcessOptions};

/// The timeout for discovering the cluster.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Extra time to download a large policy from a cluster that responds.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts connecting to the nodes.
pub(super) fn connect(process: Process, options: &ProcessOptions) -> Result<Remote, CliError> {
    let ClusterSettings { name, peers, shards, secret, .. } = process.cluster;
    let tls = peer_tls(process.peer_tls, options)?;
    let config = RemoteConfig { cluster: name, peers, shards, secret, tls };
    Ok(Remote::start_with_addresses(config, options.network.peers.clone(), Arc::new(SystemClock)))
}

/// Connects to the nodes and waits for the cluster metadata.
pub(super) async fn reach(process: Process, options: &ProcessOptions) -> Result<Remote, CliError> {
    let remote = connect(process, options)?;
    let mut metadata = remote.client().meta();
    let mut waited = 0;
    for timeout in [DISCOVERY_TIMEOUT, DOWNLOAD_TIMEOUT] {
        if tokio::time::timeout(timeout, metadata.wait_for(|meta| meta.version > 0)).await.is_ok() {
            return Ok(remote);
        }
        waited += timeout.as_secs();
        if remote.client().status().shards.iter().all(|shard| shard.leader.is_none()) {
            break;
        }
    }
    Err(CliError::Message(format!("the cluster was not found within {waited} s")))
}
