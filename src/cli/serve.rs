//! `oncegate serve`: one node of a cluster, with or without a gateway.

mod backup_key;
mod edit;
mod file_history;
mod generated;
mod operator_files;
mod options;
mod policy_file;
mod redeploy;

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use cluster::features::REVERSIBLE;
use cluster::meta::{Meta, PolicyDocument, Survive};
use cluster::{Client, NodeConfig};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::Level;
use tracing::field::display;

use self::options::{NodeArgs, switch};
use self::policy_file::PolicyFile;
use self::redeploy::Deployment;
use super::listen::bind_table;
use super::{
    CliError, InitialPolicy, LogArgs, data_dir, folder, may_form_cluster, ownership, peer_tls,
    print_warnings, read_policy, variable,
};
use crate::auth::published;
use crate::config::{GatewaySettings, Process, RuntimeSettings};
use crate::net::shutdown;
use crate::net::tls::ServerFiles;
use crate::server::client_gate::ClientGate;
use crate::server::lifecycle::{handle_signals, ignore_sighup, run_until_stopped};
use crate::server::memory::MemoryPlan;
use crate::server::open_files::{ConnectionLimits, Workload};
use crate::server::runtime::{
    BoundPort, HostedGateway, NodePlan, ProcessContext, http_runtime, start_nodes, stop_nodes,
};
use crate::server::systemd::{self, Startup};
use crate::server::{ServerError, ephemeral};
use crate::store::encryption::Encryption;
use crate::telemetry::{self, LogFormat};

/// The delay before warning about a missing policy. A new cluster needs a moment to commit one.
const POLICY_WAIT: Duration = Duration::from_secs(10);

/// Keeps the feature version from rising.
const HOLD: &str = "ONCEGATE_HOLD_FEATURE_VERSION";

/// The process file in the default command of the container image.
const IMAGE_CONFIG: &str = "/etc/oncegate/oncegate.toml";

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    oncegate serve --upstream http://127.0.0.1:3000 --data-dir /data --backup s3://backups/keys\n  \
    oncegate serve --config oncegate.toml --policy policy.toml\n\n\
    Without --config, ONCEGATE_SECRET encrypts the records and admits other nodes. Generate it \
    once with `openssl rand -hex 32`, and keep a copy: a restore needs it. In a list such as \
    NEW,decrypt:OLD, the old value still decrypts, but admits nobody.")]
pub(super) struct ServeArgs {
    /// The process file, oncegate.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The policy [env: ONCEGATE_POLICY]. A restart applies your edits. With --config, it defaults
    /// to the process file's "policy"
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    log: LogArgs,
    /// Once the node is removed from the cluster, idle instead of exiting with status 0; for
    /// supervisors that restart every process that exits
    #[arg(long)]
    idle_when_removed: bool,
    /// Fail if the data directory has no store, as when its volume is not mounted. `oncegate
    /// cluster prepare` creates one
    #[arg(long)]
    require_prepared: bool,
    /// Crash at a failpoint after a number of passes: NAME:PASSES (test builds only)
    #[arg(long, hide = true)]
    failpoint: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// A node's settings and listeners. All ports are bound before its records are touched.
struct Setup {
    process: Process,
    first: Option<InitialPolicy>,
    /// The base directory for paths in the policy.
    folder: PathBuf,
    peers: TcpListener,
    api: TcpListener,
    gateway: Option<TcpListener>,
    edits: Edits,
}

/// How a node applies an edit of its policy file.
enum Edits {
    /// A node with flags starts only once the edit is active.
    BeforeServing(Deployment),
    /// A node with `--config` starts, and may turn clients away until then.
    WhileReplicating(PolicyFile),
    Never,
}

impl Setup {
    /// Loads both files and prints warnings.
    fn from_files(config: &Path, args: &ServeArgs) -> Result<Self, CliError> {
        let (process, warnings) = Process::load(config)?;
        print_warnings(&warnings);
        let regions = || process.cluster.peers.iter().map(|peer| peer.region.as_str());
        let first = |file: &PathBuf| {
            let (policy, text) = read_policy(file)?;
            if may_form_cluster(&process) {
                print_warnings(&policy.fits(file, process.cluster.shards, regions())?);
            }
            Ok::<_, CliError>(InitialPolicy::of(&policy, text))
        };
        let policy = args.policy.as_ref().or(process.cluster.policy.as_ref());
        let first = policy.map(first).transpose()?;
        let Some(node) = &process.node else {
            return Err(CliError::Message(format!(
                "{} has no [node]: `oncegate gateway` runs a gateway without one",
                config.display()
            )));
        };
        data_dir::refuse_unexpanded(&node.data_dir)?;
        if args.require_prepared {
            data_dir::require_prepared(&node.data_dir, Some(config))
                .map_err(|error| ownership::explain(error, &node.data_dir))?;
        }
        let peers = bind_table("node", &node.peer_listen)?;
        let api = bind_table("api", &process.api.listen)?;
        let gateway = process.gateway.as_ref().map(|it| bind_table("gateway", &it.listen));
        let (gateway, folder) = (gateway.transpose()?, folder(config));
        // The chart sets this, because its hooks apply the policy.
        let only_founds = switch("first-policy-only")?;
        let edits = match policy.zip(first.as_ref()) {
            Some((file, first)) if !only_founds => {
                Edits::WhileReplicating(PolicyFile::new(file, &first.policy.text, &node.data_dir))
            }
            _ => Edits::Never,
        };
        Ok(Self { process, first, folder, peers, api, gateway, edits })
    }
}

pub(super) fn run(args: ServeArgs) -> Result<(), CliError> {
    ignore_sighup()?;
    published::reject_in_this_process();
    if let Some(point) = &args.failpoint {
        arm(point)?;
    }
    let _traces = args.log.install(LogFormat::Json, Level::INFO)?;
    let startup = Startup::begin()?;

    if let Some(config) = args.config.as_ref().filter(|config| !gives_way_to_variables(config)) {
        let setup = Setup::from_files(config, &args)?;
        let data_dir = setup.process.node.as_ref().expect("a node was required").data_dir.clone();
        return run_node(setup, startup, args.idle_when_removed)
            .map_err(|error| ownership::explain(error, &data_dir));
    }
    let node = args.node.resolve()?;
    if args.require_prepared {
        data_dir::require_prepared(&node.data_dir.join(data_dir::NODE_DATA), None)?;
    }
    generated::prepare(&node, args.policy)
        .and_then(|setup| run_node(setup, startup, args.idle_when_removed))
        .map_err(|error| ownership::explain(error, &node.data_dir))
}

/// This is no setting, because the previous release would refuse a file that has it.
fn held_version() -> Result<Option<u16>, CliError> {
    let Some(value) = variable(HOLD) else { return Ok(None) };
    // Any other number would let the version rise, and the upgrade could not be undone.
    match value.to_str().and_then(|text| text.trim().parse().ok()) {
        Some(REVERSIBLE) => Ok(Some(REVERSIBLE)),
        _ => Err(CliError::Message(format!(
            "{HOLD} must be {REVERSIBLE}, the feature version of the previous release, but it is \
             {value:?}"
        ))),
    }
}

fn run_node(setup: Setup, startup: Startup, idles_when_removed: bool) -> Result<(), CliError> {
    let Setup { process, first, folder, peers, api, gateway, edits } = setup;
    backup_key::require(&process)?;
    let block_cache = process.node.as_ref().and_then(|node| node.block_cache);
    let memory = MemoryPlan::apply(process.gateway.as_ref(), block_cache, &process.runtime);
    let tls = peer_tls(&process, true)?;
    let node = process.node.expect("the peers' listener belongs to a node");
    let idle = api.local_addr().ok().filter(|_| idles_when_removed);
    let api = BoundPort { listener: api, tls: process.api.tls.clone() };
    let gateway = gateway.zip(process.gateway);
    let placements = first.iter().flat_map(|first| &first.placements);
    let confined = placements.filter(|it| it.survive == Survive::Zone);
    let confined_homes = confined.map(|it| it.home.clone()).collect();
    let (first_policy, homes) = first.map(|first| (first.policy, first.homes)).unzip();
    let config = NodeConfig {
        cluster: process.cluster.name,
        id: node.id,
        data_dir: node.data_dir,
        peers: process.cluster.peers,
        shards: process.cluster.shards,
        secret: process.cluster.secret,
        tls,
        first_policy,
        homes: homes.unwrap_or_default(),
        confined_homes,
        addresses: process.cluster.addresses,
        zones: process.cluster.zones,
        advertised: node.advertised,
        engine_threads: Some(node.engine_threads),
        block_cache_bytes: block_cache.map(|size| size.as_u64()),
        tracks_changes: process.runtime.backup.is_some(),
        checks_backup: process.runtime.backup.is_some(),
        held_version: held_version()?,
    };
    // Unprotected gateway traffic leaves the engines idle, so it may use their cores too.
    let reserved = match gateway {
        Some(_) => 0,
        None => node.engine_threads.get(),
    };
    let result = http_runtime(process.runtime.resources.http_threads(reserved))?.block_on(serve(
        NodePlan { config, peers, api },
        gateway,
        folder,
        memory,
        process.runtime.into(),
        edits,
        startup,
    ));
    conclude(result, idle.map(|addr| (addr, process.api.tls)))
}

/// Whether the image's default command runs without its file, but with the variables of a node.
fn gives_way_to_variables(config: &Path) -> bool {
    config == Path::new(IMAGE_CONFIG)
        && matches!(config.try_exists(), Ok(false))
        && variable("ONCEGATE_UPSTREAM").is_some()
}

/// A removal is not a failure, which a supervisor would answer with a restart. `idle` is where to
/// serve the health endpoints afterwards.
fn conclude(
    result: Result<(), CliError>,
    idle: Option<(SocketAddr, Option<ServerFiles>)>,
) -> Result<(), CliError> {
    let Err(CliError::Server(ServerError::Removed(removed))) = result else { return result };
    tracing::warn!("{}", removed.reason);
    systemd::set_status(&removed.reason);
    idle.map_or(Ok(()), |(addr, tls)| Ok(removed.idle(addr, tls)?))
}

async fn serve(
    plan: NodePlan,
    gateway: Option<(TcpListener, GatewaySettings)>,
    folder: PathBuf,
    memory: MemoryPlan,
    runtime: Arc<RuntimeSettings>,
    edits: Edits,
    startup: Startup,
) -> Result<(), CliError> {
    let (deployment, policy_file) = match edits {
        Edits::BeforeServing(deployment) => (Some(deployment), None),
        Edits::WhileReplicating(file) => (None, Some(file)),
        Edits::Never => (None, None),
    };
    let (id, first_policy) = (plan.config.id, plan.config.first_policy.clone());
    let api_addr = plan.api.listener.local_addr().ok().map(display);
    let gateway_addr = gateway.as_ref().and_then(|(it, _)| it.local_addr().ok()).map(display);
    let region = gateway.as_ref().map(|(_, settings)| settings.region.clone());
    let finish_within = gateway.as_ref().map(|(_, settings)| settings.finish_within);
    let metrics = telemetry::metrics()?;
    let engine_threads = plan.config.engine_threads.map_or(0, |threads| threads.get());
    let workload = Workload::Node { gateway: gateway.is_some(), engine_threads };
    let limits = ConnectionLimits::for_process(workload, &memory)?;
    let encryption = Encryption::start(runtime.encryption.as_ref()).map_err(CliError::Message)?;
    let (edge, stop) = shutdown::channel();
    let shared = ProcessContext {
        folder,
        metrics,
        edge: stop.clone(),
        memory,
        limits,
        runtime,
        encryption,
        last_policy: None,
        client_gate: policy_file.as_ref().map(PolicyFile::gate).unwrap_or_default(),
        gateway_serves: gateway.is_some().then(Default::default),
    };
    let data_dir = plan.config.data_dir.clone();
    systemd::set_status("opening the store and replaying its log");
    let nodes = start_nodes(vec![plan], &shared)?;
    operator_files::watch(&data_dir)?;
    // From here on, signals trigger a graceful shutdown instead of an immediate exit.
    let mut signals = handle_signals(&stop, finish_within.unwrap_or_default())?;
    let client = nodes[0].client().clone();
    ephemeral::check(&data_dir, &client);
    let deployed = tokio::select! {
        () = signals.next() => None,
        result = deploy(&client, deployment.as_ref(), first_policy, &shared) => Some(result),
    };
    if !matches!(deployed, Some(Ok(()))) {
        edge.stop();
        stop_nodes(nodes);
        return deployed.unwrap_or(Ok(()));
    }
    let front = match gateway {
        Some((listener, settings)) => {
            let port = BoundPort { listener, tls: settings.tls.clone() };
            Some(HostedGateway::start(client.clone(), port, settings, &shared)?)
        }
        None => None,
    };
    if let Some(file) = policy_file {
        let mut listeners = vec![nodes[0].api_policy.clone()];
        listeners.extend(front.as_ref().map(|front| front.version.clone()));
        tokio::spawn(file.follow(shared.backend(client), shared.clone(), listeners));
    }
    if let Some(warning) = telemetry::build::speed_warning() {
        tracing::warn!("{warning}");
    }
    tracing::info!(node = %id, region, api = api_addr, gateway = gateway_addr, "serving");
    startup.complete();
    Ok(run_until_stopped(nodes, front, edge, signals).await?)
}

/// Applies an edited policy if this kind of node does that, and starts the warnings.
async fn deploy(
    client: &Client,
    deployment: Option<&Deployment>,
    first: Option<PolicyDocument>,
    context: &ProcessContext,
) -> Result<(), CliError> {
    if let Some(deployment) = deployment {
        tokio::spawn(deployment.remember_key(client.clone()));
        tokio::spawn(deployment.explain_hold(client.clone()));
        Box::pin(deployment.apply(client, context)).await?;
    }
    match first.filter(|_| deployment.is_none_or(Deployment::has_policy_file)) {
        Some(first) => {
            tokio::spawn(warn_if_policy_differs(client.meta(), first, context.client_gate.clone()))
        }
        None => tokio::spawn(warn_if_no_policy(client.meta())),
    };
    Ok(())
}

/// Warns if the node serves a policy that differs from its file, which is then outdated or has no
/// saved copy to show an edit.
async fn warn_if_policy_differs(
    mut metadata: watch::Receiver<Arc<Meta>>,
    first: PolicyDocument,
    gate: ClientGate,
) {
    gate.opened().await;
    let Ok(meta) = metadata.wait_for(|meta| meta.policy.is_some()).await else { return };
    let another = meta.policy.as_ref().filter(|policy| policy.text != first.text);
    if let Some(policy) = another {
        let (version, author) = (policy.version, &policy.author);
        tracing::warn!(
            version,
            author,
            "the --policy file differs from the active policy and is ignored; if it has an edit of \
             yours, run `oncegate policy apply`"
        );
    }
}

/// Warns if the cluster has no policy.
async fn warn_if_no_policy(mut metadata: watch::Receiver<Arc<Meta>>) {
    // A joining node must receive the cluster metadata first.
    let formed = metadata.wait_for(|meta| meta.version > 0).await.is_ok();
    let given = metadata.wait_for(|meta| meta.policy.is_some());
    if formed && timeout(POLICY_WAIT, given).await.is_err() {
        tracing::warn!(
            "the cluster has no policy and cannot serve requests; run `oncegate policy apply FILE \
             --config PROCESS_FILE`"
        );
    }
}

/// Arms a failpoint, in a build that has them.
fn arm(point: &str) -> Result<(), CliError> {
    let (name, passes) = point.split_once(':').unwrap_or((point, "0"));
    let passes =
        passes.parse().map_err(|_| CliError::Message(format!("not a number: {passes}")))?;
    if cluster::failpoint::arm(name, passes) {
        return Ok(());
    }
    Err(CliError::Message("this build has no failpoints".to_owned()))
}
