//! The steps that scenarios are built from: process control, request batches and final reads.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::{Scenario, ScenarioPlan, clock_step, congestion};
use crate::checker::Case;
use crate::client::{Client, Endpoints};
use crate::cluster::{Cluster, Setup};
use crate::forwarder::{Forwarder, Impairment};
use crate::history::{EventKind, Installation, Phase, Recorder};
use crate::operation::{Answer, Behavior, Call, Name, Verb};
use crate::operator::placement_errors;
use crate::policy::TENANTS;
use crate::readiness;
use crate::run::{NAMESPACES_GATEWAY, Test, final_reads};
use crate::upstream::{Ledger, Upstream};

/// Timeout for one step of a scenario.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Keys in a batch.
const BATCH: usize = 20;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running cluster with its history and ledger.
pub(super) struct Driver {
    pub(super) cluster: Cluster,
    pub(super) setup: Setup,
    /// The binary under test, which `setup` has too unless the scenario upgrades.
    pub(super) new_binary: PathBuf,
    pub(super) recorder: Arc<Recorder>,
    /// Carries the nodes' traffic in the scenarios that need real packets.
    pub(super) forwarder: Option<Forwarder>,
    ledger: Ledger,
}

impl Driver {
    /// Starts the upstream and the cluster.
    pub(super) async fn launch(plan: &ScenarioPlan) -> io::Result<Self> {
        let directory = plan.directory();
        let recorder = Arc::new(Recorder::create(&directory.join("history.ndjson"))?);
        let ledger = Ledger::create(&directory.join("ledger.ndjson"), recorder.clone())?;
        let (size, shards) = plan.scenario.topology();
        let folder = directory.join("cluster");
        let environment = match plan.scenario {
            Scenario::ClockStep => {
                clock_step::environment(&folder, size.begins_with()).map_err(io::Error::other)?
            }
            _ => Vec::new(),
        };

        let (forwarder, ip, padding) = if plan.scenario.needs_packets() {
            // A connection takes its congestion control from its route, so the routes come first.
            let mut forwarder = Forwarder::start(&folder).await?;
            congestion::set_links(&mut forwarder, Impairment::default()).await?;
            (Some(forwarder), NAMESPACES_GATEWAY, congestion::RESPONSE_BYTES)
        } else {
            (None, Ipv4Addr::LOCALHOST, 0)
        };

        let setup = Setup {
            binary: plan.old_binary.as_ref().unwrap_or(&plan.binary).clone(),
            scripts: plan.scripts.clone(),
            folder,
            size,
            shards,
            upstream: Upstream::new(ledger.clone(), padding).start(ip.into()).await?,
            seed: plan.seed,
            environment,
            namespaces: forwarder.is_some(),
            bug: plan.bug.clone(),
        };
        let mut cluster = Cluster::prepare(setup.clone()).await?;
        let policy = plan.scenario.policy(setup.upstream);
        std::fs::write(cluster.folder.join("policy.toml"), policy)?;
        cluster.start_missing()?;
        let new_binary = plan.binary.canonicalize()?;
        Ok(Self { cluster, setup, new_binary, recorder, forwarder, ledger })
    }

    /// Nodes 1 to 3, rotated by the seed.
    pub(super) fn roles(&self) -> [u8; 3] {
        let mut nodes = [3, 1, 2];
        nodes.rotate_left((self.setup.seed % 3) as usize);
        nodes
    }

    pub(super) fn record(&self, what: EventKind) {
        self.recorder.record(0, 0, what);
    }

    /// Records that the scenario's fault is now in effect.
    pub(super) fn injected(&self, description: String) {
        self.record(EventKind::Broken(Installation::Installed(description)));
    }

    /// The history and the ledger so far.
    pub(super) fn case(&self) -> Result<Case, String> {
        let events = self.recorder.events().map_err(|error| error.to_string())?;
        Ok(Case::new(&events, self.ledger.executions().map_err(|error| error.to_string())?))
    }

    /// Starts a node and waits until its API responds, whether or not it is ready.
    pub(super) async fn start(&mut self, node: u8) -> Result<(), String> {
        self.cluster.want(node, true);
        self.cluster.start(node).map_err(|error| format!("cannot start node {node}: {error}"))?;
        let responds = async || self.cluster.readiness(node).await.map(drop);
        wait_for(&format!("node {node} to start"), responds).await
    }

    /// Shuts a node down gracefully.
    pub(super) async fn stop(&mut self, node: u8) -> Result<(), String> {
        self.cluster.want(node, false);
        self.cluster.stop(node);
        let exited = async || (!self.cluster.runs(node)).then_some(());
        wait_for(&format!("node {node} to exit after SIGTERM"), exited).await
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&mut self, node: u8) {
        self.cluster.want(node, false);
        self.cluster.reap(node);
    }

    pub(super) async fn wait_ready(&mut self) -> Result<(), String> {
        self.cluster.ready(STEP_TIMEOUT).await.map(drop)
    }

    /// Waits until the newest feature version is active.
    pub(super) async fn wait_upgraded(&self) -> Result<(), String> {
        let is_upgraded = async || {
            let version = &self.cluster.status(1).await?["feature_version"];
            (version["active"] == version["supported"]).then_some(())
        };
        wait_for("the feature version", is_upgraded).await
    }

    /// Waits until every node reports the final placement. A new cluster starts with every shard on
    /// every node, and is ready before it has dropped the surplus replicas.
    pub(super) async fn wait_placed(&self) -> Result<(), String> {
        for node in self.cluster.nodes() {
            let placed = async || {
                placement_errors(&self.cluster.status(node).await?).is_empty().then_some(())
            };
            wait_for(&format!("node {node} to report the final placement"), placed).await?;
        }
        Ok(())
    }

    /// Returns `count` keys that no request has used.
    pub(super) fn new_keys(&self, count: usize) -> Vec<Name> {
        let name = |_| Name {
            tenant: TENANTS[0].to_owned(),
            account: String::new(),
            operation: "orders".to_owned(),
            key: format!("s-{}", self.recorder.next_id()),
        };
        (0..count).map(name).collect()
    }

    /// Sends one request per key, concurrently and spread over `nodes`.
    pub(super) fn post(
        &self,
        nodes: &[u8],
        keys: &[Name],
        how: Behavior,
    ) -> impl Future<Output = Vec<Answer>> + use<> {
        self.post_to(self.cluster.endpoints(), nodes, keys, how)
    }

    /// Like [`Driver::post`], to processes with other addresses.
    pub(super) fn post_to(
        &self,
        endpoints: Endpoints,
        nodes: &[u8],
        keys: &[Name],
        how: Behavior,
    ) -> impl Future<Output = Vec<Answer>> + use<> {
        let mut requests = Vec::new();
        for ((process, name), node) in (1..).zip(keys).zip(nodes.iter().cycle()) {
            let client =
                Client { process, recorder: self.recorder.clone(), nodes: endpoints.clone() };
            let verb = Verb::Post { variant: 0, how };
            let call = Call { node: *node, name: name.clone(), verb, last: false };
            requests.push(async move { client.call(call, "").await.answer });
        }
        join_all(requests)
    }

    /// Completes a batch of new keys through every running process and returns the keys.
    pub(super) async fn write(&self) -> Result<Vec<Name>, String> {
        self.write_through(&self.cluster.wanted()).await
    }

    /// Completes a batch of new keys through `nodes`, with further batches until one succeeds.
    pub(super) async fn write_through(&self, nodes: &[u8]) -> Result<Vec<Name>, String> {
        let written = async || self.try_write(nodes).await.ok();
        wait_for(&format!("nodes {nodes:?} to serve new keys"), written).await
    }

    async fn try_write(&self, nodes: &[u8]) -> Result<Vec<Name>, String> {
        let keys = self.new_keys(BATCH);
        let responses = self.post(nodes, &keys, Behavior::After(0)).await;
        match responses.iter().find(|response| !response.has_outcome()) {
            Some(Answer { status, code, error, .. }) => {
                Err(format!("a new key failed with {status} {code}{error}"))
            }
            None => Ok(keys),
        }
    }

    /// Checks that every process either serves new keys or reports not ready.
    pub(super) async fn check_serving(&self) {
        let check = |node| {
            let serves = async move || self.try_write(&[node]).await.map(drop);
            readiness::check(&self.cluster, &self.recorder, node, serves)
        };
        join_all(self.cluster.wanted().into_iter().map(check)).await;
    }

    /// Checks that every node either catches up or reports not ready. Returns the lagging nodes.
    pub(super) async fn check_replication(&self) -> Vec<u8> {
        readiness::check_replication(&self.cluster, &self.recorder).await
    }

    /// Restarts all stopped processes, waits for recovery and performs the final reads.
    pub(super) async fn heal_and_verify(&mut self) -> Result<(), String> {
        for node in self.cluster.size.begins_with() {
            self.cluster.want(node, true);
        }
        self.cluster.start_missing().map_err(|error| error.to_string())?;
        self.record(EventKind::Healed);
        let elapsed = self.cluster.ready(STEP_TIMEOUT).await?;
        self.record(EventKind::Recovered(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)));
        self.write().await?;
        self.verify().await
    }

    /// Performs the final reads.
    pub(super) async fn verify(&self) -> Result<(), String> {
        self.record(EventKind::Phase(Phase::Recovery));
        final_reads(&self.cluster, &self.recorder, &self.case()?).await;
        Ok(())
    }
}

/// Polls until `poll` returns a value. `event` names the condition in the timeout error.
pub(super) async fn wait_for<T>(
    event: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let start = Instant::now();
    while start.elapsed() < STEP_TIMEOUT {
        if let Some(value) = poll().await {
            return Ok(value);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!("timed out after {STEP_TIMEOUT:?} waiting for {event}"))
}
