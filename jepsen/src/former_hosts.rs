//! The hosts that two nodes leave behind when they move with copies of their disks.
//!
//! A former host has the node's ID and its data as of the move. It knows the addresses of the other
//! former host and of the node that has stayed, the *witness*.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Endpoint, Endpoints};
use crate::cluster::Cluster;
use crate::layout::reserve;

/// What a former host logs once it is kept out, depending on its release.
const KEPT_OUT: [&str; 2] = ["was rolled back", "rejects this process"];

/// Long enough for former hosts that nothing keeps out to elect their leaders.
pub(crate) const ELECTION_TIME: Duration = Duration::from_secs(4);

/// Dropping it kills the processes.
pub(crate) struct FormerHosts {
    folder: PathBuf,
    binary: PathBuf,
    secret: Option<(&'static str, String)>,
    endpoints: Endpoints,
    processes: Vec<Child>,
}

impl FormerHosts {
    /// Copies the data directories of the `moved` nodes, which must not be running. The copies keep
    /// the cluster's present binary.
    pub(crate) fn leave(cluster: &Cluster, witness: u8, moved: [u8; 2]) -> io::Result<Self> {
        let read = |node| fs::read_to_string(cluster.config(node));
        let addresses = BTreeMap::from([(moved[0], reserve()?), (moved[1], reserve()?)]);
        let mut peers = BTreeMap::from_iter(addresses.iter().map(|(node, all)| (*node, all[0])));
        peers.insert(witness, address_after(&read(witness)?, "peer_listen = ")?);

        let mut endpoints = BTreeMap::new();
        for (node, [peer, api, gateway]) in addresses {
            copy_directory(&cluster.data(node), &cluster.folder.join(format!("former/{node}")))?;

            let mut config = read(node)?.replace("data_dir = \"data/", "data_dir = \"former/");
            let own = cluster.endpoint(node);
            let listeners = [address_after(&config, "peer_listen = ")?, own.api, own.gateway];
            let mut changes = Vec::from_iter(listeners.into_iter().zip([peer, api, gateway]));
            for (id, address) in &peers {
                changes
                    .push((address_after(&config, &format!("{{ id = {id}, addr = "))?, *address));
            }
            for (old, new) in changes {
                config = config.replace(&format!("\"{old}\""), &format!("\"{new}\""));
            }

            fs::write(cluster.folder.join(format!("former-{node}.toml")), config)?;
            endpoints.insert(node, Endpoint { api, gateway });
        }

        Ok(Self {
            folder: cluster.folder.clone(),
            binary: cluster.binary.clone(),
            secret: cluster.secret(),
            endpoints: Arc::new(endpoints),
            processes: Vec::new(),
        })
    }

    /// The client addresses, by node.
    pub(crate) fn endpoints(&self) -> Endpoints {
        self.endpoints.clone()
    }

    /// Starts or restarts both hosts.
    pub(crate) fn boot(&mut self) -> io::Result<()> {
        self.power_off();
        for node in self.endpoints.keys() {
            let log = File::options().create(true).append(true).open(self.file(*node, "log"))?;
            let mut command = Command::new(&self.binary);
            command.args(["serve", "--config"]).arg(self.file(*node, "toml"));
            command.envs(self.secret.clone());
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            self.processes.push(command.spawn()?);
        }
        Ok(())
    }

    /// Waits until both hosts say that they are kept out. Returns `false` after `timeout`.
    pub(crate) async fn are_kept_out(&self, timeout: Duration) -> bool {
        let is_kept_out = |node: &u8| {
            let log = fs::read_to_string(self.file(*node, "log")).unwrap_or_default();
            KEPT_OUT.iter().any(|words| log.contains(words))
        };

        let begin = Instant::now();
        while !self.endpoints.keys().all(is_kept_out) {
            if begin.elapsed() > timeout {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        true
    }

    fn power_off(&mut self) {
        for mut process in self.processes.drain(..) {
            drop(process.kill());
            drop(process.wait());
        }
    }

    fn file(&self, node: u8, extension: &str) -> PathBuf {
        self.folder.join(format!("former-{node}.{extension}"))
    }
}

impl Drop for FormerHosts {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// The quoted address that follows `prefix` in a process file.
fn address_after(config: &str, prefix: &str) -> io::Result<SocketAddr> {
    let address = config.split_once(prefix).and_then(|(_, rest)| rest.split('"').nth(1));
    let address = address.and_then(|address| address.parse().ok());
    address.ok_or_else(|| io::Error::other(format!("no address follows `{prefix}`")))
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    // `from` may be a mount point.
    if Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status()?.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("cannot copy {} to {}", from.display(), to.display())))
}
