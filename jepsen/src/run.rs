//! Executes one randomized run: load under faults, recovery, final reads and checking.
//!
//! A harness failure is an error, not a verdict on the system under test. Such a run never passes.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::checker::completions::acknowledged;
use crate::checker::{Case, check};
use crate::client::{Certainty, Client};
use crate::cluster::{Cluster, Setup};
use crate::fingerprint;
use crate::history::{EventKind, Phase, Recorder};
use crate::layout::NODES;
use crate::nemesis::{self, Context, Fault, clock, disk};
use crate::operation::{Behavior, Call, Name, Verb};
use crate::operator::Operator;
use crate::policy::TENANTS;
use crate::readiness;
use crate::report::Report;
use crate::restored;
use crate::script::Scripts;
use crate::upstream::{Ledger, Upstream};
use crate::workload::{Load, Places, Workload, clients};

/// The upstream's address when the nodes run in network namespaces.
pub(crate) const NAMESPACES_GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// The first process number for final reads, above those of all workload clients.
const FIRST_READER: u32 = 1001;

/// Concurrency of the final reads.
const READERS: u32 = 16;

/// Readiness timeout at startup and after the last fault.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Total retry time for the final reads, and the delay between retries.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Large responses per shard that trigger a log purge, which starts at 4 MiB and keeps the last 256
/// entries.
const WARMUP_CALLS: u32 = 200;

/// Attempts to read the digests of all replicas at the same log index.
const DIGEST_TRIES: usize = 40;

/// The parameters of a randomized run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The workload.
    pub workload: Workload,
    /// The fault.
    pub fault: Fault,
    /// The random seed.
    pub seed: u64,
    /// Duration of the load phase, in seconds.
    pub seconds: u64,
    /// Path of the oncegate binary.
    pub binary: PathBuf,
    /// Directory of the fault scripts.
    pub scripts: PathBuf,
    /// Output directory, with one subdirectory per run.
    pub folder: PathBuf,
    /// Whether to keep the files of a passing run.
    pub keep: bool,
    /// The bug to inject into every node, if any.
    pub bug: Option<String>,
}

impl Plan {
    /// The name of the run's directory.
    pub fn name(&self) -> String {
        format!("{}-{}-{}", self.workload, self.fault, self.seed)
    }

    /// The shard count. Faults that target the leader need few shards, so that it leads most keys.
    fn shards(&self) -> u16 {
        let few = self.fault.is_about_the_leader() || self.seed.is_multiple_of(2);
        match (self.workload, few) {
            // With few shards, each soon grows large enough to be moved by snapshot.
            (Workload::Members, false) => 6,
            (Workload::Members, true) => 2,
            (_, false) => 4,
            (_, true) => 1,
        }
    }
}

/// One entry of a matrix: a randomized run or a scenario.
pub(crate) trait Test {
    /// The directory of the test's history, logs and report.
    fn directory(&self) -> PathBuf;

    /// A report that identifies the test and has no results.
    fn blank_report(&self) -> Report;

    /// Identifies the programs that the test runs.
    fn fingerprint(&self) -> Result<String, String>;

    /// Runs the test. An error is a failure of the harness.
    async fn run(&self) -> Result<Report, String>;

    /// Releases system resources that outlive an interrupted run.
    async fn tear_down(&self) -> Result<(), String> {
        Ok(())
    }
}

impl Test for Plan {
    fn directory(&self) -> PathBuf {
        self.folder.join(self.name())
    }

    fn blank_report(&self) -> Report {
        let (workload, fault) = (self.workload.to_string(), self.fault.to_string());
        Report { workload, fault, seed: self.seed, seconds: self.seconds, ..Report::default() }
    }

    fn fingerprint(&self) -> Result<String, String> {
        fingerprint::of(&[&self.binary], &self.scripts, self.bug.as_deref())
    }

    async fn run(&self) -> Result<Report, String> {
        run(self).await
    }

    async fn tear_down(&self) -> Result<(), String> {
        clear(self).await
    }
}

/// Executes a plan. The files of a run that does not pass are kept.
///
/// # Errors
/// Returns an error if the harness itself fails.
pub async fn run(plan: &Plan) -> Result<Report, String> {
    let folder = plan.directory();
    // An interrupted run may have left a disk mounted.
    clear(plan).await?;
    reset_directory(&folder)?;
    let done = observe(plan, &folder).await;
    if !matches!(done, Ok(Observed::Skipped(_))) {
        clear(plan).await?;
    }
    let (case, skipped) = match done? {
        Observed::Run(case) => (*case, None),
        Observed::Skipped(why) => (Case::default(), Some(why)),
    };
    let findings = if skipped.is_some() { Vec::new() } else { check(&case, plan.fault) };
    let report = Report::new(plan, &case, findings, skipped).await;
    save_report(&report, &folder, plan.keep)?;
    Ok(report)
}

/// Creates an empty directory for a run, replacing any earlier one.
pub(crate) fn reset_directory(folder: &Path) -> Result<(), String> {
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(|error| path_error(folder, &error))?;
    }
    fs::create_dir_all(folder).map_err(|error| path_error(folder, &error))
}

/// Writes `report.json`. Deletes the other files of a passing run unless `keep` is set.
pub(crate) fn save_report(report: &Report, folder: &Path, keep: bool) -> Result<(), String> {
    let written = serde_json::to_vec_pretty(report).map_err(|error| error.to_string())?;
    fs::write(folder.join("report.json"), written).map_err(|error| path_error(folder, &error))?;
    if report.passed() && !keep {
        for name in ["cluster", "cluster.backup", "cluster.recovered", "cluster.restored"] {
            let path = folder.join(name);
            if path.exists() {
                fs::remove_dir_all(&path).map_err(|error| path_error(&path, &error))?;
            }
        }
        for file in ["history.ndjson", "ledger.ndjson"] {
            fs::remove_file(folder.join(file)).map_err(|error| path_error(folder, &error))?;
        }
    }
    Ok(())
}

/// Removes a run's loop devices and network namespaces, if any.
///
/// # Errors
/// Fails if a cleanup script fails.
pub async fn clear(plan: &Plan) -> Result<(), String> {
    let cluster = plan.directory().join("cluster");
    let scripts = Scripts::new(&plan.scripts, &cluster);
    if cluster.join("disks").exists() {
        scripts.run("disk.sh", &["down", "all"]).await?;
    }
    if cluster.join("netns").exists() {
        scripts.run("netns.sh", &["down"]).await?;
    }
    Ok(())
}

fn path_error(path: &Path, error: &dyn std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

/// The result of a run before checking.
enum Observed {
    Run(Box<Case>),
    Skipped(String),
}

async fn observe(plan: &Plan, folder: &Path) -> Result<Observed, String> {
    let failed = |error: std::io::Error| path_error(folder, &error);
    let recorder = Arc::new(Recorder::create(&folder.join("history.ndjson")).map_err(failed)?);
    let ledger = Ledger::create(&folder.join("ledger.ndjson"), recorder.clone()).map_err(failed)?;
    let environment = match environment(plan, &folder.join("cluster")).await {
        Ok(environment) => environment,
        Err(why) => return Ok(Observed::Skipped(why)),
    };
    let namespaces = plan.fault.needs_namespaces();
    let ip = if namespaces { NAMESPACES_GATEWAY } else { Ipv4Addr::LOCALHOST };
    let upstream = Upstream::new(ledger.clone(), plan.workload.filling());
    let upstream = upstream.start(ip.into()).await.map_err(failed)?;
    let setup = Setup {
        binary: plan.binary.clone(),
        scripts: plan.scripts.clone(),
        folder: folder.join("cluster"),
        size: plan.workload.size(),
        shards: plan.shards(),
        upstream,
        seed: plan.seed,
        environment,
        namespaces,
        bug: plan.bug.clone(),
    };
    let mut cluster = Cluster::prepare(setup.clone()).await.map_err(failed)?;
    cluster.start_missing().map_err(failed)?;
    cluster.ready(READY_TIMEOUT).await?;
    let random = StdRng::seed_from_u64(plan.seed);
    let operator = (plan.workload == Workload::Members).then(|| Operator::new(&cluster));
    let mut context = Context { cluster, operator, random, recorder: recorder.clone() };
    let warmup = warmup(plan);
    call_with_retries(&context.cluster, &recorder, warmup).await;
    load(plan, &mut context, &ledger).await?;
    recorder.record(0, 0, EventKind::Phase(Phase::Recovery));
    if let Some(mut operator) = context.operator.take() {
        operator.settle(&mut context).await?;
    }
    if let Err(message) = context.cluster.ready(READY_TIMEOUT).await {
        recorder.record(0, 0, EventKind::Note(format!("not ready after all faults: {message}")));
    }
    let events = recorder.events().map_err(failed)?;
    let executions = ledger.executions().map_err(failed)?;
    final_reads(&context.cluster, &recorder, &Case::new(&events, executions)).await;
    if plan.fault == Fault::Restore {
        let events = recorder.events().map_err(failed)?;
        restored::ask(context, setup, &Case::new(&events, Vec::new())).await?;
    }
    recorder.record(0, 0, EventKind::Phase(Phase::End));
    let events = recorder.events().map_err(failed)?;
    let executions = ledger.executions().map_err(failed)?;
    Ok(Observed::Run(Box::new(Case::new(&events, executions))))
}

/// Prepares the clocks, disks and networks that the fault needs. Returns the nodes' environment.
async fn environment(plan: &Plan, folder: &Path) -> Result<Vec<(String, String)>, String> {
    fs::create_dir_all(folder).map_err(|error| path_error(folder, &error))?;
    let folder = folder.canonicalize().map_err(|error| path_error(folder, &error))?;
    let mut environment = Vec::new();
    if plan.fault.needs_clocks() {
        environment.extend(clock::environment(&folder)?);
        for node in 1..=NODES {
            let file = folder.join(format!("{node}.clock"));
            fs::write(&file, "+0 x1\n").map_err(|error| path_error(&file, &error))?;
        }
    }
    if plan.fault.needs_fsync() {
        environment.extend(disk::environment(&folder).await?);
    }
    let scripts = Scripts::new(&plan.scripts, &folder);
    if plan.fault.needs_disks() {
        scripts.run("disk.sh", &["up", "all"]).await?;
    }
    if plan.fault.needs_namespaces() {
        scripts.run("netns.sh", &["up"]).await?;
    }
    Ok(environment)
}

/// Requests that grow the log until it is purged, so that moving a replica requires a snapshot.
/// Their keys are not reused.
fn warmup(plan: &Plan) -> Vec<Call> {
    let calls = match (plan.workload, plan.shards()) {
        (Workload::Members, shards @ 1..=2) => WARMUP_CALLS * u32::from(shards),
        _ => 0,
    };
    let name = |turn| Name {
        tenant: TENANTS[0].to_owned(),
        account: String::new(),
        operation: "short".to_owned(),
        key: format!("early-{turn}"),
    };
    let verb = Verb::Post { variant: 0, how: Behavior::After(0) };
    let node = |turn: u32| (turn % u32::from(NODES)) as u8 + 1;
    let call = |turn| Call { node: node(turn), name: name(turn), verb: verb.clone(), last: false };
    (0..calls).map(call).collect()
}

/// Runs the clients and the nemesis concurrently.
async fn load(plan: &Plan, context: &mut Context, ledger: &Ledger) -> Result<(), String> {
    let recorder = context.recorder.clone();
    recorder.record(0, 0, EventKind::Phase(Phase::Load));
    let end = Instant::now() + Duration::from_secs(plan.seconds);
    let nodes = context.cluster.endpoints();
    let guest = context.operator.as_ref().map(Operator::guest);
    let places = Places { serving: context.cluster.serving(), guest };
    let load = Load::new(plan.workload, plan.seed, ledger.clone(), places);
    let client = |process| Client { process, recorder: recorder.clone(), nodes: nodes.clone() };
    let mut clients = clients(&load, end, client);
    nemesis::run(context, plan.fault, end).await?;
    while let Some(ended) = clients.join_next().await {
        ended.map_err(|error| format!("a client failed: {error}"))?;
    }
    Ok(())
}

/// Verifies the healed cluster: acknowledged outcomes, replication progress and replica digests.
pub(crate) async fn final_reads(cluster: &Cluster, recorder: &Arc<Recorder>, case: &Case) {
    recorder.record(0, 0, EventKind::Members(cluster.wanted()));
    recorder.record(0, 0, EventKind::Phase(Phase::FinalReads));
    read_all(cluster, recorder, case).await;
    for node in readiness::check_replication(cluster, recorder).await {
        recorder.record(
            0,
            0,
            EventKind::Amiss(format!("node {node} did not catch up after healing")),
        );
    }
    // A node repairs such a replica, which would hide the cause from the digests.
    let is_outvoted = |node: &u8| cluster.log(*node).contains("a majority outvoted the records");
    for node in cluster.size.everybody().filter(is_outvoted) {
        recorder.record(0, 0, EventKind::Amiss(format!("the records of node {node} diverged")));
    }
    digests(cluster, recorder).await;
}

/// Reads every acknowledged outcome from every node.
async fn read_all(cluster: &Cluster, recorder: &Arc<Recorder>, case: &Case) {
    let variants = variants(case);
    let mut wanted = Vec::new();
    for name in acknowledged(case).keys() {
        let verb = match variants.get(*name) {
            Some(variant) => Verb::Post { variant: *variant, how: Behavior::After(0) },
            None => Verb::Read,
        };
        for node in cluster.wanted() {
            wanted.push(Call { node, name: (*name).clone(), verb: verb.clone(), last: true });
        }
    }
    call_with_retries(cluster, recorder, wanted).await;
}

/// Performs `calls`, retrying each until it has a definite result or the shared deadline passes.
pub(crate) async fn call_with_retries(
    cluster: &Cluster,
    recorder: &Arc<Recorder>,
    calls: Vec<Call>,
) {
    let wanted = Arc::new(std::sync::Mutex::new(calls));
    let begin = Instant::now();
    let mut readers = tokio::task::JoinSet::new();
    for reader in 0..READERS {
        let client = Client {
            process: FIRST_READER + reader,
            recorder: recorder.clone(),
            nodes: cluster.endpoints(),
        };
        let wanted = wanted.clone();
        readers.spawn(async move {
            loop {
                let next = wanted.lock().expect("mutex poisoned").pop();
                let Some(call) = next else { return };
                loop {
                    let ended = client.call(call.clone(), "").await;
                    let again =
                        ended.answer.is_unavailable() || ended.answer.code == "key-in-progress";
                    if !again || begin.elapsed() > READ_TIMEOUT {
                        break;
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        });
    }
    readers.join_all().await;
}

/// The request body variant behind each outcome that a gateway returned.
pub(crate) fn variants(case: &Case) -> BTreeMap<Name, u32> {
    let served = case.calls.iter().filter(|done| done.end == Certainty::Ok && done.tells_outcome());
    served
        .filter_map(|done| match done.call.verb {
            Verb::Post { variant, .. } => Some((done.call.name.clone(), variant)),
            _ => None,
        })
        .collect()
}

/// Records the digests of every shard, retrying until its replicas are at the same log index.
async fn digests(cluster: &Cluster, recorder: &Arc<Recorder>) {
    for shard in cluster.shard_ids().await {
        let mut found = Vec::new();
        for _ in 0..DIGEST_TRIES {
            let replicas = cluster.replicas(shard).await;
            found.clear();
            for node in &replicas {
                match cluster.digest(*node, shard).await {
                    Ok(digest) => found.push(digest),
                    Err(why) => recorder.record(
                        0,
                        0,
                        EventKind::Note(format!("node {node}, shard {shard}: no digest: {why}")),
                    ),
                }
            }
            let together = found.windows(2).all(|pair| pair[0].index == pair[1].index);
            if together && found.len() == replicas.len() {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        for digest in found {
            recorder.record(0, 0, EventKind::Digest(digest));
        }
    }
}
