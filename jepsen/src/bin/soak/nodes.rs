//! The node processes, their configuration and their use of memory and disk.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sha2::{Digest, Sha256};
use tokio::process::{Child, Command};

use crate::connection::{ADMIN_TOKEN, API_KEY};
use crate::scenario::Plan;
use crate::{Options, Result};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Node {
    pub(crate) id: usize,
    pub(crate) api: SocketAddr,
    peer: SocketAddr,
    /// Whether clients are sent here, as a load balancer would decide.
    pub(crate) in_rotation: Cell<bool>,
    process: RefCell<Option<Child>>,
    peak_memory: Cell<u64>,
}

impl Node {
    /// The highest `VmHWM` of all the node's processes so far, in bytes.
    pub(crate) fn peak_memory(&self) -> u64 {
        let current = self.process.borrow().as_ref().and_then(high_water_mark);
        self.peak_memory.set(self.peak_memory.get().max(current.unwrap_or(0)));
        self.peak_memory.get()
    }

    fn take_process(&self) -> Option<Child> {
        self.peak_memory();
        self.in_rotation.set(false);
        self.process.take()
    }
}

pub(crate) struct Nodes {
    pub(crate) dir: PathBuf,
    binary: PathBuf,
    nodes: Vec<Node>,
}

impl Nodes {
    /// Writes the configuration to a new directory and starts nothing.
    pub(crate) fn prepare(plan: &Plan, options: &Options) -> Result<Self> {
        let bin = &options.bin;
        let binary = bin.canonicalize().map_err(|error| format!("--bin {bin:?}: {error}"))?;
        let dir = options.dir.join(format!("{}-{:08x}", plan.name, rand::random::<u32>()));
        fs::create_dir(&dir).map_err(|error| format!("cannot create {dir:?}: {error}"))?;
        // Each driver has its own loopback address, so that neither another driver nor an outgoing
        // connection takes the ports of a node that is down. Process ids have at most 22 bits.
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let reserve = || TcpListener::bind((Ipv4Addr::new(127, 64 | high, middle, low), 0));
        let (mut nodes, mut reserved) = (Vec::new(), Vec::new());
        for id in 1..=plan.nodes {
            let (api, peer) = (reserve()?, reserve()?);
            nodes.push(Node {
                id,
                api: api.local_addr()?,
                peer: peer.local_addr()?,
                in_rotation: Cell::default(),
                process: RefCell::default(),
                peak_memory: Cell::default(),
            });
            reserved.push((api, peer));
        }
        drop(reserved);
        write_configuration(&dir, &nodes)?;
        fs::write(dir.join("policy.toml"), policy(plan))?;
        Ok(Self { dir, binary, nodes })
    }

    pub(crate) fn all(&self) -> &[Node] {
        &self.nodes
    }

    /// The address of the first node in rotation, counting from `index`.
    pub(crate) fn route(&self, index: usize) -> SocketAddr {
        let node = |index: usize| &self.nodes[index % self.nodes.len()];
        let mut candidates = (index..index + self.nodes.len()).map(node);
        candidates.find(|node| node.in_rotation.get()).unwrap_or(node(index)).api
    }

    pub(crate) fn start(&self, node: &Node) -> Result {
        let log = self.dir.join(format!("{}.log", node.id));
        let log = File::options().create(true).append(true).open(log)?;
        let child = Command::new(&self.binary)
            .args(["serve", "--config", &format!("{}.toml", node.id), "--policy", "policy.toml"])
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot run {:?}: {error}", self.binary))?;
        node.process.replace(Some(child));
        Ok(())
    }

    /// Sends SIGTERM to all nodes and requires a clean exit.
    pub(crate) async fn terminate(&self) -> Result {
        let mut stopping = Vec::new();
        for node in &self.nodes {
            let Some(child) = node.take_process() else { continue };
            if let Some(pid) = child.id() {
                kill(Pid::from_raw(pid.try_into()?), Signal::SIGTERM)?;
            }
            stopping.push((node.id, child));
        }
        for (id, mut child) in stopping {
            let status = tokio::time::timeout(SHUTDOWN_TIMEOUT, child.wait())
                .await
                .map_err(|_| format!("node {id} ignored SIGTERM for {SHUTDOWN_TIMEOUT:?}"))??;
            if !status.success() {
                return Err(format!("node {id} failed after SIGTERM ({status})").into());
            }
        }
        Ok(())
    }

    /// Fails if a node has exited on its own.
    pub(crate) fn check_running(&self) -> Result {
        for node in &self.nodes {
            if let Some(child) = node.process.borrow_mut().as_mut()
                && let Some(status) = child.try_wait()?
            {
                return Err(format!("node {} exited unexpectedly ({status})", node.id).into());
            }
        }
        Ok(())
    }

    pub(crate) fn disk_use(&self, node: &Node) -> u64 {
        allocated_bytes(&self.dir.join(format!("data/{}", node.id)))
    }

    pub(crate) fn remove_data(&self) -> Result {
        Ok(fs::remove_dir_all(self.dir.join("data"))?)
    }
}

/// Sends SIGKILL to all of `nodes` at once, then waits for them to exit.
pub(crate) async fn crash(nodes: &[Node]) -> Result {
    let mut children: Vec<_> = nodes.iter().filter_map(Node::take_process).collect();
    for child in &mut children {
        child.start_kill()?;
    }
    for child in &mut children {
        child.wait().await?;
    }
    Ok(())
}

fn write_configuration(dir: &Path, nodes: &[Node]) -> Result {
    let secret = dir.join("cluster.secret");
    fs::write(&secret, hex::encode(rand::random::<[u8; 32]>()))?;
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600))?;
    let peers = nodes.iter().map(|Node { id, peer, .. }| {
        format!(r#"{{ id = {id}, addr = "{peer}", region = "region-{id}" }}"#)
    });
    let peers = peers.collect::<Vec<_>>().join(", ");
    let shards = nodes.len();
    for Node { id, api, peer, .. } in nodes {
        let text = format!(
            "[cluster]\nname = \"soak\"\nshards = {shards}\nsecret_file = \"cluster.secret\"\n\
             peers = [{peers}]\n\n\
             [node]\nid = {id}\ndata_dir = \"data/{id}\"\npeer_listen = \"{peer}\"\n\n\
             [api]\nlisten = \"{api}\"\n"
        );
        fs::write(dir.join(format!("{id}.toml")), text)?;
    }
    Ok(())
}

fn policy(plan: &Plan) -> String {
    let defaults = plan.retention.map_or("", |_| {
        "[defaults]\nshort_retention = true\n\
         retry_budget = { attempts = 2, max_backoff = \"1s\" }\n\n"
    });
    let [key, token] = [API_KEY, ADMIN_TOKEN].map(|secret| hex::encode(Sha256::digest(secret)));
    format!(
        "{defaults}[[tenant]]\nname = \"soak\"\n\
         credentials = [{{ name = \"soak\", api_key_sha256 = \"{key}\", use = [\"claims\"] }}]\n\n\
         [[admin]]\nname = \"soak\"\ntoken_sha256 = \"{token}\"\nrole = \"operator\"\n"
    )
}

fn high_water_mark(child: &Child) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id()?)).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// Files that the node deletes during the walk count as empty.
fn allocated_bytes(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}
