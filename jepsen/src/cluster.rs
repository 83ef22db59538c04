//! Manages the processes of a cluster under test.
//!
//! The directory layout matches `scripts/cluster-up.sh`, so the fault scripts work on it: node *N*
//! has `N.toml`, `N.pid`, `N.log` and `data/N`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tokio::sync::watch;

use crate::client::{Endpoint, Endpoints, admin, admin_within};
use crate::dialer::Running;
use crate::history::Digest;
use crate::http::{Ask, send};
use crate::layout::{Addresses, Common, Size, is_gateway};
use crate::policy::policy;
use crate::proxy::Links;
use crate::script::Scripts;

/// Timeout for readiness and status requests.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Cluster parameters.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Path of the oncegate binary.
    pub binary: PathBuf,
    /// Directory of the fault scripts.
    pub scripts: PathBuf,
    /// A new directory for the cluster's files.
    pub folder: PathBuf,
    /// Number of nodes and gateways.
    pub size: Size,
    /// Number of shards.
    pub shards: u16,
    /// Address of the upstream.
    pub upstream: SocketAddr,
    /// Seed for network jitter and packet loss.
    pub seed: u64,
    /// Environment variables for every process. `{N}` expands to the node ID.
    pub environment: Vec<(String, String)>,
    /// Whether nodes run in network namespaces (`scripts/netns.sh`) instead of behind proxies.
    pub namespaces: bool,
    /// The bug to inject into every node, if any.
    pub bug: Option<String>,
}

/// A cluster under test. Dropping it kills its processes.
pub struct Cluster {
    /// The cluster's directory.
    pub folder: PathBuf,
    /// The links between its nodes.
    pub links: Links,
    /// The fault scripts, bound to this cluster.
    pub scripts: Scripts,
    /// Number of nodes and gateways.
    pub size: Size,
    /// Initial number of shards.
    pub shards: u16,
    /// Path of the oncegate binary.
    pub binary: PathBuf,
    /// Proxy addresses through which peers reach the spare nodes.
    pub doors: BTreeMap<u8, SocketAddr>,
    /// The flags of the nodes that start without a process file.
    pub(crate) flags: BTreeMap<u8, Vec<String>>,
    /// `ONCEGATE_SECRET`, for the processes and commands that start from now on.
    pub(crate) secret: Option<String>,
    /// `ONCEGATE_HOLD_FEATURE_VERSION`, likewise.
    pub(crate) held_version: Option<u64>,
    endpoints: Endpoints,
    environment: Vec<(String, String)>,
    namespaces: bool,
    bug: Option<String>,
    processes: BTreeMap<u8, Child>,
    running: Running,
    /// Processes that are expected to be running and ready.
    wanted: BTreeSet<u8>,
    /// Publishes `wanted` to the clients.
    serving: watch::Sender<Vec<u8>>,
}

impl Cluster {
    /// Writes the configuration files and starts the proxies, but no process.
    ///
    /// # Errors
    /// Fails if a file cannot be written or a port cannot be bound.
    pub async fn prepare(setup: Setup) -> io::Result<Self> {
        let Setup { binary, scripts, folder, size, shards, upstream, seed, namespaces, .. } = setup;
        fs::create_dir_all(folder.join("data"))?;
        let folder = folder.canonicalize()?;
        fs::write(folder.join("policy.toml"), policy(&[]))?;
        let secret = folder.join("cluster.secret");
        fs::write(&secret, format!("a secret of the fault tests, {seed}"))?;
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600))?;
        let links = Links::new(size.everybody(), seed);
        let running = Running::default();
        let common = Common { folder: &folder, size, shards, upstream, namespaces };
        let Addresses { endpoints, doors } = common.lay_out(&links, &running).await?;
        Ok(Self {
            links,
            scripts: Scripts::new(&scripts, &folder),
            size,
            shards,
            binary: binary.canonicalize()?,
            doors,
            flags: BTreeMap::new(),
            secret: None,
            held_version: None,
            endpoints: Arc::new(endpoints),
            environment: setup.environment,
            namespaces,
            bug: setup.bug,
            processes: BTreeMap::new(),
            running,
            wanted: size.begins_with().collect(),
            serving: watch::Sender::new(size.begins_with().collect()),
            folder,
        })
    }

    /// The client addresses of all processes.
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints.clone()
    }

    /// The client addresses of one process.
    pub fn endpoint(&self, id: u8) -> Endpoint {
        self.endpoints[&id]
    }

    /// Subscribes to the list of processes that receive client traffic.
    pub fn serving(&self) -> watch::Receiver<Vec<u8>> {
        self.serving.subscribe()
    }

    /// The nodes and gateways that are expected to be running and ready.
    pub fn wanted(&self) -> Vec<u8> {
        self.wanted.iter().copied().collect()
    }

    /// The nodes that are expected to be running and ready.
    pub fn nodes(&self) -> Vec<u8> {
        self.wanted.iter().copied().filter(|id| !is_gateway(*id)).collect()
    }

    /// Sets whether a process is expected to be ready and receives client traffic.
    pub fn want(&mut self, id: u8, wanted: bool) {
        if wanted {
            self.wanted.insert(id);
        } else {
            self.wanted.remove(&id);
        }
        self.serving.send_replace(self.wanted());
    }

    /// A node's data directory.
    pub fn data(&self, node: u8) -> PathBuf {
        self.folder.join(format!("data/{node}"))
    }

    /// The path of a process's configuration file, as a command-line argument.
    pub(crate) fn config(&self, id: u8) -> String {
        self.folder.join(format!("{id}.toml")).display().to_string()
    }

    /// The variable that holds the secret, unless that is in a file.
    pub(crate) fn secret(&self) -> Option<(&'static str, String)> {
        self.secret.clone().map(|secret| ("ONCEGATE_SECRET", secret))
    }

    /// A node's log output, across restarts.
    pub fn log(&self, node: u8) -> String {
        fs::read_to_string(self.folder.join(format!("{node}.log"))).unwrap_or_default()
    }

    /// Starts a node that is not running.
    ///
    /// # Errors
    /// Fails if the process cannot be spawned.
    pub fn start(&mut self, node: u8) -> io::Result<()> {
        let file = |name: &str| self.folder.join(name);
        let log = File::options().create(true).append(true).open(file(&format!("{node}.log")))?;
        let mut command = if self.namespaces {
            // nsenter execs the binary, so the child's PID is the node's.
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/run/netns/oncegate-{node}")).arg(&self.binary);
            command
        } else {
            Command::new(&self.binary)
        };
        command.arg(if is_gateway(node) { "gateway" } else { "serve" }).envs(self.secret());
        match self.flags.get(&node) {
            Some(flags) => command.args(flags),
            None => command.arg("--config").arg(file(&format!("{node}.toml"))),
        };
        if !is_gateway(node) {
            command.arg("--policy").arg(file("policy.toml"));
            command.args(self.bug.iter().flat_map(|bug| ["--failpoint", bug]));
        }
        command.envs(self.held_version.map(|it| ("ONCEGATE_HOLD_FEATURE_VERSION", it.to_string())));
        for (name, value) in &self.environment {
            command.env(name, value.replace("{N}", &node.to_string()));
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn()?;
        fs::write(file(&format!("{node}.pid")), child.id().to_string())?;
        self.running.note(node, Some(child.id()));
        self.processes.insert(node, child);
        Ok(())
    }

    /// Whether a node's process is alive. A paused process counts as alive.
    pub fn runs(&mut self, node: u8) -> bool {
        let process = self.processes.get_mut(&node);
        let runs = process.is_some_and(|child| child.try_wait().is_ok_and(|end| end.is_none()));
        if !runs {
            self.reap(node);
        }
        runs
    }

    /// All live processes, expected or not.
    pub fn running(&mut self) -> Vec<u8> {
        let all: Vec<_> = self.processes.keys().copied().collect();
        all.into_iter().filter(|id| self.runs(*id)).collect()
    }

    /// The PID of a running node.
    pub fn pid(&mut self, node: u8) -> Option<u32> {
        self.runs(node).then(|| self.processes.get(&node).map(Child::id))?
    }

    /// Registers an auxiliary process with the proxies, or unregisters it if `pid` is `None`.
    pub fn note(&self, id: u8, pid: Option<u32>) {
        self.running.note(id, pid);
    }

    /// Requests a graceful shutdown with SIGTERM.
    pub fn stop(&mut self, node: u8) {
        self.signal(node, Signal::SIGTERM);
    }

    pub(crate) fn signal(&mut self, node: u8, signal: Signal) {
        if let Some(pid) = self.pid(node).and_then(|pid| i32::try_from(pid).ok()) {
            // The process may have just exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// Kills a node with `kill.sh`.
    ///
    /// # Errors
    /// Fails if the node is not running or cannot be killed.
    pub async fn kill(&mut self, node: u8) -> Result<(), String> {
        self.scripts.run("kill.sh", &[&node.to_string()]).await?;
        self.reap(node);
        Ok(())
    }

    /// Kills a process if it is still alive, and reaps it.
    pub fn reap(&mut self, node: u8) {
        if let Some(mut child) = self.processes.remove(&node) {
            // The wait is short, because SIGKILL cannot be caught.
            drop(child.kill());
            drop(child.wait());
            self.running.note(node, None);
            // The PID may be reused.
            drop(fs::remove_file(self.folder.join(format!("{node}.pid"))));
        }
    }

    /// Starts every expected process that is not running.
    ///
    /// # Errors
    /// Fails if a process cannot be spawned.
    pub fn start_missing(&mut self) -> io::Result<()> {
        for node in self.wanted() {
            if !self.runs(node) {
                self.reap(node);
                self.start(node)?;
            }
        }
        Ok(())
    }

    /// Whether a process reports ready.
    pub async fn is_ready(&self, node: u8) -> bool {
        self.readiness(node).await == Some(true)
    }

    /// Whether `/readyz` returns 200, or `None` if the process does not respond.
    pub(crate) async fn readiness(&self, node: u8) -> Option<bool> {
        let api = self.endpoint(node).api;
        let (headers, body) = (&[], String::new());
        let request = Ask { method: Method::GET, target: "/readyz", headers, body };
        send(api, request, PROBE_TIMEOUT).await.ok().map(|reply| reply.status == 200)
    }

    /// Waits until every expected process is ready and returns the elapsed time.
    ///
    /// # Errors
    /// Fails if a process exits or `timeout` expires. The error includes the end of its log.
    pub async fn ready(&mut self, timeout: Duration) -> Result<Duration, String> {
        let begin = Instant::now();
        for node in self.wanted() {
            while !self.is_ready(node).await {
                let runs = self.runs(node);
                if !runs || begin.elapsed() > timeout {
                    let what = if runs { "is not ready" } else { "has exited" };
                    return Err(format!("node {node} {what}:\n{}", tail(&self.log(node))));
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(begin.elapsed())
    }

    /// The cluster status as reported by process `at`.
    pub async fn status(&self, at: u8) -> Option<Value> {
        let (api, target) = (self.endpoint(at).api, "/v1/admin/cluster");
        let reply =
            admin_within(PROBE_TIMEOUT, api, Method::GET, target, String::new()).await.ok()?;
        serde_json::from_slice(&reply.body).ok().filter(|_| reply.status == 200)
    }

    /// The leader of a shard according to a majority of the nodes.
    ///
    /// # Errors
    /// Fails if no majority agrees. The error lists each node's view.
    pub async fn leader(&self, shard: u16) -> Result<u8, String> {
        let nodes = self.nodes();
        let (mut votes, mut views) = (BTreeMap::new(), Vec::new());
        for node in &nodes {
            let Some(document) = self.status(*node).await else {
                views.push(format!("node {node} did not respond"));
                continue;
            };
            let leader = &shard_status(&document, shard)["leader"];
            views.push(format!("node {node} reports {leader}"));
            if let Some(leader) = leader.as_u64().and_then(|leader| u8::try_from(leader).ok()) {
                *votes.entry(leader).or_insert(0) += 1;
            }
        }
        let majority = votes.into_iter().find(|(_, votes)| *votes > nodes.len() / 2);
        majority.map(|(leader, _)| leader).ok_or_else(|| views.join(", "))
    }

    /// The status according to the first node that responds.
    async fn any_status(&self) -> Option<Value> {
        for node in self.nodes() {
            if let Some(status) = self.status(node).await {
                return Some(status);
            }
        }
        None
    }

    /// The IDs of the active and draining shards, or the initial ones if no node responds.
    pub(crate) async fn shard_ids(&self) -> Vec<u16> {
        let Some(status) = self.any_status().await else { return (0..self.shards).collect() };
        let shards = status["shards"].as_array().into_iter().flatten();
        shards.filter_map(|shard| shard_id(&shard["id"])).collect()
    }

    /// The first shard that takes new keys of the tenants without a home.
    pub(crate) async fn first_shard(&self) -> u16 {
        let status = self.any_status().await.unwrap_or_default();
        active_shards(&status, None).first().copied().unwrap_or(0)
    }

    /// The replicas of a shard according to the first node that responds. A shard that has been
    /// dropped has none.
    pub async fn replicas(&self, shard: u16) -> Vec<u8> {
        for node in self.nodes() {
            let Some(document) = self.status(node).await else { continue };
            let entry = shard_status(&document, shard);
            if entry.is_null() {
                return Vec::new();
            }
            let replicas = nodes_of(&entry["replicas"]);
            if !replicas.is_empty() {
                return replicas;
            }
        }
        self.nodes()
    }

    /// The digest of a shard's records on one node.
    ///
    /// # Errors
    /// Fails if the node returns no digest.
    pub async fn digest(&self, node: u8, shard: u16) -> Result<Digest, String> {
        let api = self.endpoint(node).api;
        let target = format!("/v1/admin/cluster/digest?shard={shard}");
        let reply = admin(api, Method::GET, &target, String::new()).await;
        let reply = reply.map_err(|broken| broken.why)?;
        let document: Value = serde_json::from_slice(&reply.body).unwrap_or(Value::Null);
        match (document["applied_index"].as_u64(), document["digest"].as_str()) {
            (Some(index), Some(digest)) => {
                Ok(Digest { node, shard, index, digest: digest.to_owned() })
            }
            _ => Err(format!("{}: {document}", reply.status)),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.running() {
            // Resume a paused process before killing it.
            self.signal(node, Signal::SIGCONT);
            self.reap(node);
        }
    }
}

/// Parses a JSON array of node IDs.
pub fn nodes_of(list: &Value) -> Vec<u8> {
    let nodes = list.as_array().into_iter().flatten().filter_map(Value::as_u64);
    nodes.filter_map(|node| u8::try_from(node).ok()).collect()
}

/// Parses a shard ID.
pub(crate) fn shard_id(id: &Value) -> Option<u16> {
    u16::try_from(id.as_u64()?).ok()
}

/// A shard's entry in a cluster status, or null if there is none. IDs are not dense.
pub(crate) fn shard_status(status: &Value, shard: u16) -> &Value {
    let mut shards = status["shards"].as_array().into_iter().flatten();
    shards.find(|entry| entry["id"] == shard).unwrap_or(&Value::Null)
}

/// The shards that take new keys of a home, or of the tenants without one.
pub(crate) fn active_shards(status: &Value, home: Option<&str>) -> Vec<u16> {
    let sets = status["shard_sets"].as_array().into_iter().flatten();
    let active = sets.filter(|set| set["state"] == "active" && set["home"].as_str() == home);
    active.filter_map(|set| set["shards"].as_array()).flatten().filter_map(shard_id).collect()
}

/// The last lines of a text.
pub fn tail(text: &str) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}
