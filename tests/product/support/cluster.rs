//! A cluster of real processes in a temporary folder, killed when the test ends.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ::http::Method;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

use super::links::Links;
use super::{http, until};

/// How a cluster is set up.
pub(crate) struct Setup {
    pub(crate) policy: String,
    pub(crate) upstream: Option<SocketAddr>,
    pub(crate) nodes: usize,
    /// `cluster.shards`. `None` leaves the setting out, which gives 16 shards.
    pub(crate) shards: Option<u16>,
    /// Appended to the `[gateway]` section.
    pub(crate) gateway: String,
    /// Whether to connect the nodes through links that can be partitioned.
    pub(crate) links: bool,
}

impl Setup {
    /// Three nodes with three shards, under `policy` in front of `upstream`.
    pub(crate) fn new(policy: String, upstream: SocketAddr) -> Self {
        let upstream = Some(upstream);
        Self { policy, upstream, nodes: 3, shards: Some(3), gateway: String::new(), links: false }
    }

    /// A single-node cluster, for tests that do not involve replication.
    pub(crate) fn single(policy: String, upstream: SocketAddr) -> Self {
        Self { nodes: 1, ..Self::new(policy, upstream) }
    }

    /// Uses the default of a process file, for tests that need many shards on each node.
    pub(crate) fn with_16_shards(self) -> Self {
        Self { shards: None, ..self }
    }

    pub(crate) async fn start(self) -> Cluster {
        let cluster = self.prepare();
        let mut cluster = cluster;
        for node in 0..cluster.nodes.len() {
            cluster.start(node, &[]);
        }
        cluster.ready().await;
        cluster
    }

    /// Prepares the cluster without starting its nodes.
    pub(crate) fn prepare(self) -> Cluster {
        let folder = tempfile::tempdir().unwrap();
        let nodes: Vec<_> = (0..self.nodes).map(|_| Node::reserve()).collect();
        fs::write(folder.path().join("policy.toml"), &self.policy).unwrap();
        let secret = folder.path().join("cluster.secret");
        fs::write(&secret, "a secret of the tests, long enough").unwrap();
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
        let regions = ["eu-west", "us-east", "ap-south"];
        let links = self.links.then(|| Links::start(nodes.iter().map(|node| node.peer).collect()));
        let shards = self.shards.map_or_else(String::new, |shards| format!("shards = {shards}\n"));
        for (index, node) in nodes.iter().enumerate() {
            let id = index + 1;
            let peers: String = peers(&nodes, links.as_ref(), index)
                .iter()
                .zip(1..)
                .map(|(addr, id)| {
                    let region = regions[(id - 1) % 3];
                    format!("{{ id = {id}, addr = \"{addr}\", region = \"{region}\" }}, ")
                })
                .collect();
            let mut text = format!(
                "[cluster]\nname = \"test\"\nsecret_file = \"cluster.secret\"\npeers = [{peers}]\n\
                 {shards}[node]\nid = {id}\ndata_dir = \"data/{id}\"\npeer_listen = \"{}\"\n\
                 [api]\nlisten = \"{}\"\n",
                node.peer, node.api
            );
            if let Some(upstream) = self.upstream {
                text += &format!(
                    "[gateway]\nlisten = \"{}\"\nupstream = \"http://{upstream}\"\n{}",
                    node.gateway, self.gateway
                );
            }
            fs::write(folder.path().join(format!("{id}.toml")), text).unwrap();
        }
        let binary = env!("CARGO_BIN_EXE_oncegate").into();
        Cluster { folder, nodes, binary, environment: Vec::new(), links }
    }
}

/// The peer addresses of all nodes, as seen from the region of node `from`.
fn peers(nodes: &[Node], links: Option<&Links>, from: usize) -> Vec<SocketAddr> {
    let address = |to: usize| links.map_or(nodes[to].peer, |links| links.address(from, to));
    (0..nodes.len()).map(address).collect()
}

pub(crate) struct Cluster {
    pub(crate) folder: TempDir,
    pub(crate) nodes: Vec<Node>,
    /// The program of the nodes and of [`Cluster::cli`].
    pub(crate) binary: PathBuf,
    /// Variables for the nodes and for [`Cluster::cli`].
    pub(crate) environment: Vec<(&'static str, &'static str)>,
    links: Option<Links>,
}

pub(crate) struct Node {
    pub(crate) peer: SocketAddr,
    pub(crate) api: SocketAddr,
    pub(crate) gateway: SocketAddr,
    process: Option<Child>,
}

impl Node {
    /// Picks a random loopback address and ports that are currently free on it.
    pub(crate) fn reserve() -> Self {
        let [a, b, c] = rand::random::<[u8; 3]>();
        let ip = IpAddr::V4(Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)));
        let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind((ip, 0)).unwrap()).collect();
        let address = |index: usize| listeners[index].local_addr().unwrap();
        Self { peer: address(0), api: address(1), gateway: address(2), process: None }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.process.as_ref().expect("the node runs").id().try_into().unwrap())
    }

    pub(crate) fn runs(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().unwrap().is_none())
    }
}

impl Cluster {
    /// Writes the configuration of a node that is not an initial member, and returns its index.
    pub(crate) fn add_slot(&mut self) -> usize {
        let (node, id) = (Node::reserve(), self.nodes.len() + 1);
        let first = fs::read_to_string(self.file("1.toml".to_owned())).unwrap();
        let (cluster, _) = first.split_once("[node]").unwrap();
        let upstream = first.lines().find(|line| line.starts_with("upstream = ")).unwrap();
        let text = format!(
            "{cluster}[node]\nid = {id}\ndata_dir = \"data/{id}\"\npeer_listen = \"{}\"\n\
             [api]\nlisten = \"{}\"\n[gateway]\nlisten = \"{}\"\n{upstream}\n",
            node.peer, node.api, node.gateway
        );
        fs::write(self.file(format!("{id}.toml")), text).unwrap();
        self.nodes.push(node);
        id - 1
    }

    /// Starts a prepared node with `settings` in place of its `upstream` line.
    pub(crate) fn start_with_upstreams(&mut self, index: usize, settings: &str) {
        let file = self.file(format!("{}.toml", index + 1));
        let text = fs::read_to_string(&file).unwrap();
        let line = text.lines().find(|line| line.starts_with("upstream = ")).unwrap();
        fs::write(file, text.replace(line, settings)).unwrap();
        self.start(index, &[]);
    }

    /// The gateway address of node `index`, modulo the node count.
    pub(crate) fn gateway(&self, index: usize) -> SocketAddr {
        self.nodes[index % self.nodes.len()].gateway
    }

    /// The API address of node `index`, modulo the node count.
    pub(crate) fn api(&self, index: usize) -> SocketAddr {
        self.nodes[index % self.nodes.len()].api
    }

    /// The links between the nodes.
    pub(crate) fn links(&self) -> &Links {
        self.links.as_ref().expect("the cluster was set up with links")
    }

    /// The peer addresses of all nodes, as seen from the region of node `from`.
    pub(crate) fn peers(&self, from: usize) -> Vec<SocketAddr> {
        peers(&self.nodes, self.links.as_ref(), from)
    }

    fn file(&self, name: String) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts a node with additional arguments.
    pub(crate) fn start(&mut self, index: usize, more: &[&str]) {
        self.start_under(Some("policy.toml"), index, more);
    }

    /// Starts the process of a node with another policy file, or without one.
    pub(crate) fn start_under(&mut self, policy: Option<&str>, index: usize, more: &[&str]) {
        let id = index + 1;
        let log =
            File::options().create(true).append(true).open(self.file(format!("{id}.log"))).unwrap();
        let process = Command::new(&self.binary)
            .arg("serve")
            .arg("--config")
            .arg(self.file(format!("{id}.toml")))
            .args(policy.map(|file| format!("--policy={}", self.file(file.to_owned()).display())))
            .args(more)
            .envs(self.environment.clone())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.nodes[index].process = Some(process);
    }

    /// Applies a policy through a node as the admin "ops", and returns the response. It may be an
    /// earlier version.
    pub(crate) async fn apply(
        &self,
        index: usize,
        policy: &str,
        abandon: bool,
    ) -> http::HttpResponse {
        let body =
            json!({ "policy": policy, "abandon_old_names": abandon, "revive_credentials": true });
        let body = body.to_string();
        let headers = [("authorization", "Bearer ops"), ("content-type", "application/json")];
        let api = self.api(index);
        http::send(api, Method::POST, "/v1/admin/policy", &headers, body).await.unwrap()
    }

    /// Runs `command` in the cluster's folder as the process of a node.
    pub(crate) fn start_command(&mut self, index: usize, command: &mut Command) {
        self.nodes[index].process = Some(command.current_dir(&self.folder).spawn().unwrap());
    }

    /// Blocks writes to a node's write-ahead log until the returned file is dropped.
    pub(crate) fn hang_log(&self, index: usize) -> File {
        self.hang(index, "hang-log")
    }

    /// Blocks a node's record lookups on disk until the returned file is dropped.
    pub(crate) fn hang_reads(&self, index: usize) -> File {
        self.hang(index, "hang-reads")
    }

    fn hang(&self, index: usize, name: &str) -> File {
        let file = File::create(self.file(format!("data/{}/{name}", index + 1))).unwrap();
        file.lock().unwrap();
        file
    }

    /// Runs `oncegate` in the cluster's folder as the admin "ops". Returns its standard output, or
    /// all of its output if it fails.
    pub(crate) async fn cli(&self, arguments: &str) -> Result<String, String> {
        let mut command = Command::new(&self.binary);
        command.args(arguments.split(' ')).current_dir(&self.folder).env("ONCEGATE_TOKEN", "ops");
        command.envs(self.environment.clone());
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        if output.status.success() { Ok(out) } else { Err(out + &err) }
    }

    /// Kills a node as a crash would.
    pub(crate) fn kill(&mut self, index: usize) {
        let mut process = self.nodes[index].process.take().expect("the node runs");
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Shuts a node down gracefully and returns its exit status.
    pub(crate) async fn stop(&mut self, index: usize) -> Option<i32> {
        let pid = self.nodes[index].pid();
        let mut process = self.nodes[index].process.take().expect("the node runs");
        kill(pid, Signal::SIGTERM).unwrap();
        let ended = tokio::task::spawn_blocking(move || process.wait().unwrap());
        ended.await.unwrap().code()
    }

    /// Overrides a running node's free disk space. Writes atomically, since the node may read at
    /// any time.
    pub(crate) fn pretend_free_bytes(&self, index: usize, free: u64) {
        let written = self.file("free-bytes".to_owned());
        fs::write(&written, free.to_string()).unwrap();
        fs::rename(written, self.file(format!("data/{}/free-bytes", index + 1))).unwrap();
    }

    /// A node's log output across all restarts.
    pub(crate) fn log(&self, index: usize) -> String {
        fs::read_to_string(self.file(format!("{}.log", index + 1))).unwrap_or_default()
    }

    /// Waits until a node's log has `text`. A line can be written after its request's response.
    pub(crate) async fn logged(&self, index: usize, text: &str) {
        until(&format!("the log has {text:?}"), async || self.log(index).contains(text)).await;
    }

    /// Waits until every running node is ready.
    pub(crate) async fn ready(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].process.is_some() {
                self.node_ready(index).await;
            }
        }
    }

    pub(crate) async fn node_ready(&mut self, index: usize) {
        let api = self.api(index);
        for _ in 0..1200 {
            let ready = http::send(api, Method::GET, "/readyz", &[], "").await;
            if ready.is_ok_and(|ready| ready.status == 200) {
                return;
            }
            let runs = self.nodes[index].runs();
            assert!(runs, "node {} ended:\n{}", index + 1, self.log(index));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("node {} is not ready:\n{}", index + 1, self.log(index));
    }

    /// Waits for a node to exit on its own.
    pub(crate) async fn ended(&mut self, index: usize) -> ExitStatus {
        let process = std::sync::Mutex::new(self.nodes[index].process.take().unwrap());
        until("the node has ended", || {
            let ended = process.lock().unwrap().try_wait().unwrap().is_some();
            async move { ended }
        })
        .await;
        process.into_inner().unwrap().wait().unwrap()
    }

    /// The node's exit status, if it has exited. It can then be restarted.
    pub(crate) fn has_ended(&mut self, index: usize) -> Option<ExitStatus> {
        let status = self.nodes[index].process.as_mut()?.try_wait().unwrap()?;
        self.nodes[index].process = None;
        Some(status)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if let Some(mut process) = node.process.take() {
                drop(process.kill());
                drop(process.wait());
            }
            if std::thread::panicking() {
                let path = self.folder.path().join(format!("{}.log", index + 1));
                let log = fs::read_to_string(path).unwrap_or_default();
                let tail: Vec<_> = log.lines().rev().take(30).collect();
                let tail: Vec<_> = tail.into_iter().rev().collect();
                eprintln!("-- node {}\n{}", index + 1, tail.join("\n"));
            }
        }
    }
}
