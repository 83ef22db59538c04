//! The cluster and the API of one run, and the means by which the operator reaches them.

use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use rand::rngs::StdRng;
use serde_json::Value;

use super::application::{Application, Deployment};
use super::feature::{Action, Setting};
use super::leaked_secret::VARIABLE;
use super::oracle::Violation;
use super::plan::{Plan, Step};
use super::policy::Policy;
use super::replica::Replica;
use crate::client::admin_within;
use crate::cluster::{Cluster, Setup};
use crate::history::Recorder;
use crate::layout::{FIRST_GATEWAY, Size, is_gateway, reserve};
use crate::nemesis::{self, Context, Fault, Healing, clock, disk};
use crate::policy::digest;
use crate::script::Scripts;
use crate::tool;

/// How long the harness waits for anything. A run that exceeds it is undecided.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the operator waits for a response before the current fault ends.
const FAULT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) const SIZE: Size = Size { first: 3, spare: 2, gateways: 1 };

/// The programs under test.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Programs {
    /// Path of the oncegate binary
    #[arg(long)]
    pub(super) binary: PathBuf,
    /// Path of the previous release's binary; without it, no run upgrades
    #[arg(long)]
    pub(super) old_binary: Option<PathBuf>,
    /// Directory of the fault scripts
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts"))]
    pub(super) scripts: PathBuf,
    /// Bug to inject into every node; requires a test build
    #[arg(long, conflicts_with = "old_binary")]
    pub(super) bug: Option<String>,
}

/// What the operator knows of backups and restores. Positions count the ledger's attempts.
#[derive(Default)]
pub(super) struct Recovery {
    /// The position before which the backup has everything.
    pub(super) backed_up: Option<usize>,
    pub(super) changes_since_backup: u32,
    /// The position from which a restore may have lost keys.
    pub(super) lost_from: Option<usize>,
    /// The output of `restore`, until the quarantine ends.
    pub(super) notice: Option<String>,
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) programs: Programs,
    pub(super) step: Step,
    /// Whether the step was refused or had nothing to do, so that coverage does not count it.
    pub(super) skipped: bool,
    pub(super) context: Context,
    pub(super) application: Arc<Application>,
    pub(super) api: SocketAddr,
    pub(super) replicas: [Replica; 2],
    pub(super) policy: Policy,
    /// The earlier policies of this cluster, with their versions.
    pub(super) history: Vec<(u64, Policy)>,
    pub(super) recovery: Recovery,
    pub(super) fault: Option<(Fault, Healing)>,
    /// Chooses the time and the process of each request.
    pub(super) jitter: StdRng,
    /// The violations that the ledger does not show.
    pub(super) violations: Vec<Violation>,
}

/// Paces a polling loop, and ends it after [`TIMEOUT`].
pub(super) struct Patience(Instant);

impl Patience {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }

    pub(super) async fn wait(&self, obstacle: &str) -> Result<(), String> {
        let elapsed = self.0.elapsed();
        if elapsed > TIMEOUT {
            return Err(format!("after {TIMEOUT:?}, {obstacle}"));
        }
        tokio::time::sleep(Duration::from_millis(50) + elapsed / 10).await;
        Ok(())
    }
}

pub(super) fn text(error: impl Display) -> String {
    error.to_string()
}

impl World {
    /// Starts the API and writes the process files.
    pub(super) async fn new(plan: &Plan, programs: &Programs, dir: &Path) -> Result<Self, String> {
        let recorder = Arc::new(Recorder::create(&dir.join("history.ndjson")).map_err(text)?);
        let application = Arc::new(Application::new(recorder.clone()));
        *application.deployment() =
            Deployment { is_old: [false; 2], has_shortcut: plan.sets(Setting::Shortcut) };
        let [api, second, _] = reserve().map_err(text)?;
        let folder = dir.canonicalize().map_err(text)?.join("cluster");
        fs::create_dir_all(folder.join("backup")).map_err(text)?;
        if plan.does(Action::Disk) {
            Scripts::new(&programs.scripts, &folder).run("disk.sh", &["up", "all"]).await?;
        }
        let old = programs.old_binary.as_ref().filter(|_| plan.does(Action::Upgrade));
        let setup = Setup {
            binary: old.unwrap_or(&programs.binary).clone(),
            scripts: programs.scripts.clone(),
            environment: environment(plan, &folder).await?,
            folder,
            size: SIZE,
            shards: 2,
            upstream: api,
            seed: plan.seed,
            namespaces: false,
            bug: programs.bug.clone(),
        };
        let mut cluster = Cluster::prepare(setup).await.map_err(text)?;
        cluster.want(FIRST_GATEWAY, plan.sets(Setting::Standalone));
        cluster.secret = plan.has_secret_variable().then(|| digest("the first secret"));
        SIZE.everybody().try_for_each(|id| configure(plan, &cluster, id, [api, second]))?;
        Ok(Self {
            plan: plan.clone(),
            programs: programs.clone(),
            step: Step { action: Action::Send, number: 0 },
            context: Context { cluster, operator: None, random: plan.random("start"), recorder },
            replicas: Replica::pair([api, second], &application).await.map_err(text)?,
            application,
            api,
            policy: Policy::initial(plan),
            history: Vec::new(),
            recovery: Recovery::default(),
            fault: None,
            skipped: false,
            jitter: plan.random("jitter"),
            violations: Vec::new(),
        })
    }

    /// The path of a file in the cluster's directory, as a command-line argument.
    pub(super) fn file(&self, name: &str) -> String {
        self.context.cluster.folder.join(name).display().to_string()
    }

    pub(super) fn write_policy(&self) -> Result<(), String> {
        fs::write(self.file("policy.toml"), self.policy.render(&self.plan, self.api)).map_err(text)
    }

    /// Starts the missing processes, and waits until all are ready.
    pub(super) async fn start(&mut self) -> Result<(), String> {
        self.context.cluster.start_missing().map_err(text)?;
        self.context.cluster.ready(TIMEOUT).await.map(drop)
    }

    /// Ends the current fault, if there is one.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        self.application.deployment().is_old = [false; 2];
        for replica in &mut self.replicas {
            replica.heal().await.map_err(text)?;
        }
        let Some((fault, healing)) = self.fault.take() else { return Ok(()) };
        nemesis::heal(&mut self.context, fault, healing).await?;
        self.application.note(format!("healed {fault}"));
        match self.start().await {
            // A node whose disk has failed may still have been on its way out.
            Err(_) if matches!(fault, Fault::FsyncFails | Fault::DiskFull) => self.start().await,
            started => started,
        }
    }

    /// The API listener that the operator uses.
    pub(super) fn admin_address(&self) -> SocketAddr {
        let cluster = &self.context.cluster;
        let has_grown = cluster.nodes().contains(&SIZE.first);
        cluster.endpoint(if has_grown { SIZE.first } else { 1 }).api
    }

    /// Calls the admin API once. The inner error is a definite refusal.
    pub(super) async fn try_admin(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Result<Value, Value>, String> {
        let timeout = if self.fault.is_some() { FAULT_TIMEOUT } else { ADMIN_TIMEOUT };
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let (target, sent) = (format!("/v1/admin/{path}"), body.map(text).unwrap_or_default());
        let reply = admin_within(timeout, self.admin_address(), method, &target, sent).await;
        let reply = reply.map_err(|broken| format!("{path}: {}", broken.why))?;
        let document: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        if let Some(body) = body {
            self.application.note(format!("{path} gets {document} for {body}"));
        }
        match reply.status.as_u16() {
            200 => Ok(Ok(document)),
            400..500 => Ok(Err(document)),
            _ => Err(format!("{path}: {document}")),
        }
    }

    /// Repeats an idempotent admin call until it is accepted or refused. A fault that is in its way
    /// ends.
    pub(super) async fn admin(
        &mut self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Result<Value, Value>, String> {
        let patience = Patience::new();
        loop {
            match self.try_admin(path, body).await {
                Ok(decision) => return Ok(decision),
                Err(obstacle) => patience.wait(&obstacle).await?,
            }
            self.heal().await?;
        }
    }

    /// Repeats an idempotent admin call until it is accepted.
    pub(super) async fn insist(
        &mut self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, String> {
        let patience = Patience::new();
        loop {
            match self.admin(path, body).await? {
                Ok(document) => return Ok(document),
                Err(refusal) => patience.wait(&format!("{path}: {refusal}")).await?,
            }
            self.heal().await?;
        }
    }

    /// Polls an admin document until it meets a condition.
    pub(super) async fn watch(
        &mut self,
        path: &str,
        event: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<(), String> {
        let patience = Patience::new();
        loop {
            let document = self.insist(path, None).await?;
            if condition(&document) {
                return Ok(());
            }
            patience.wait(&format!("still waiting for {event}: {document}")).await?;
        }
    }

    /// Runs an `oncegate` command once, and returns its output.
    pub(super) async fn try_command(&self, args: &[&str]) -> Result<String, String> {
        let result = tool::succeed(&self.context.cluster, args, TIMEOUT).await;
        self.application.note(format!("oncegate {}: {result:?}", args.join(" ")));
        result
    }

    /// Runs a command that is safe to repeat until it succeeds.
    pub(super) async fn command(&self, args: &[&str]) -> Result<String, String> {
        let patience = Patience::new();
        loop {
            match self.try_command(args).await {
                Ok(output) => return Ok(output),
                Err(obstacle) => patience.wait(&obstacle).await?,
            }
        }
    }
}

fn configure(
    plan: &Plan,
    cluster: &Cluster,
    id: u8,
    replicas: [SocketAddr; 2],
) -> Result<(), String> {
    let mut config = fs::read_to_string(cluster.config(id)).map_err(text)?;
    let urls = replicas.map(|address| format!("http://{address}"));
    config = config.replace(&format!("{:?}", urls[0]), &format!("{urls:?}"));
    // The other workloads look for thread races. This one needs many cheap runs.
    config = config.replace("threads = 3", "threads = 1").replace("threads = 2", "threads = 1");
    if plan.sets(Setting::Encryption) {
        config += "[encryption]\nkey_file = 'encryption.key'\n";
    }
    if plan.has_secret_variable() {
        config = config.replace("cluster.secret", VARIABLE).replace("encryption.key", VARIABLE);
    }
    if plan.sets(Setting::Continuous) && !is_gateway(id) {
        config += "[backup]\nurl = 'backup'\n";
    }
    fs::write(cluster.config(id), config).map_err(text)
}

/// The variables that put the processes' clocks and syncs under the nemesis's control.
async fn environment(plan: &Plan, folder: &Path) -> Result<Vec<(String, String)>, String> {
    let mut variables = Vec::new();
    if plan.does(Action::Clock) || plan.does(Action::LongOutage) {
        variables.extend(clock::environment(folder)?);
        for id in SIZE.everybody() {
            fs::write(folder.join(format!("{id}.clock")), "+0 x1\n").map_err(text)?;
        }
    }
    if plan.does(Action::Fsync) {
        variables.extend(disk::environment(folder).await?);
    }
    let libraries = variables.extract_if(.., |(name, _)| name == "LD_PRELOAD");
    let libraries = Vec::from_iter(libraries.map(|(_, library)| library)).join(":");
    variables.push(("LD_PRELOAD".to_owned(), libraries));
    Ok(variables)
}
