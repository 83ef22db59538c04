//! `oncegate dev`: a whole durable cluster in one process.

mod data_dir;
mod report;
pub(crate) mod sample_api;
mod settings;
pub(super) mod temporary;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use cluster::meta::Survive;
use cluster::{Client, NodeConfig, NodeId, Peer, Readiness};
use http::Uri;
use http::uri::Scheme;
use metrics_exporter_prometheus::PrometheusHandle;
use protocol::policy::ResponseSource;
use tracing::Level;

use self::data_dir::{admin_token, encryption, node_dir, secret, shard_count};
use self::sample_api::SampleApi;
use super::banner::{self, Banner};
use super::listen::parse_socket_addr;
use super::{CliError, InitialPolicy, LogArgs, bind, folder, read_policy};
use crate::advice::ledger;
use crate::config::process::edge::EdgeSettings;
use crate::config::process::upstream::UpstreamSettings;
use crate::config::process::{KEYED_BODY, REQUEST_BODY};
use crate::config::{FINISH_WITHIN, GatewaySettings, Policy, RuntimeSettings, parse_upstream};
use crate::net::shutdown::{self, Stop};
use crate::net::tls::ClientTls;
use crate::policy::{self, ApplyError, PolicyUpdate};
use crate::server::lifecycle::{handle_signals, ignore_sighup, run_until_stopped};
use crate::server::memory::MemoryPlan;
use crate::server::open_files::{ConnectionLimits, Workload};
use crate::server::runtime::{
    HostedGateway, HostedNode, NodePlan, ProcessContext, http_runtime, start_nodes, stop_nodes,
};
use crate::store::{Store, latest_metadata};
use crate::telemetry::{self, LogFormat};

/// The cluster name recorded in the data directories.
const CLUSTER: &str = "dev";

/// The policy without `--policy`.
const POLICY: &str = include_str!("dev/dev.toml");

/// Appended to [`POLICY`] with `--upstream`.
const PASSTHROUGH: &str = include_str!("dev/passthrough.toml");

/// The region of all nodes and the gateway.
const REGION: &str = "local";

/// The startup timeout, which allows for elections and for replaying a long log.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between readiness checks.
const READY_POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    oncegate dev\n  \
    oncegate dev --upstream http://127.0.0.1:3000 --policy policy.toml")]
pub(super) struct DevArgs {
    /// Number of nodes: 3 tolerates one failure, 1 uses fewer resources
    #[arg(long, default_value_t = 3, value_parser = parse_nodes)]
    nodes: u64,
    /// Gateway listen address
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    #[arg(value_parser = parse_socket_addr)]
    listen: SocketAddr,
    /// Node 1's address for the claims API, health and metrics; other nodes use the next ports
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7201")]
    #[arg(value_parser = parse_socket_addr)]
    api: SocketAddr,
    /// Data directory; state persists across restarts
    #[arg(long, value_name = "DIR", default_value = ".oncegate")]
    data_dir: PathBuf,
    /// URL of the API to protect [default: a built-in sample orders API]
    #[arg(long, value_name = "URL", value_parser = parse_upstream_arg)]
    upstream: Option<Uri>,
    /// Policy file [default: tenant "dev" with API key "dev"; with --upstream, other credentials
    /// are passed through]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// A setting of a process file's tables gateway, memory, reconciler and webhook, such as
    /// gateway.answers_from=proxy; repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    log: LogArgs,
}

pub(super) fn run(args: DevArgs) -> Result<(), CliError> {
    ignore_sighup()?;
    let file = args.policy.as_deref().unwrap_or(Path::new("the built-in policy"));
    let (policy, text) = match &args.policy {
        Some(file) => read_policy(file)?,
        None => {
            let text = [POLICY, if args.upstream.is_some() { PASSTHROUGH } else { "" }].concat();
            (Policy::parse(file, &text)?.0, text)
        }
    };
    let first = InitialPolicy::of(&policy, text);
    let ports = Ports::bind(&args)?;
    let _traces = args.log.install(LogFormat::Text, Level::ERROR)?;
    if args.log.allows_text_warnings() {
        ledger::mute_log();
    }
    http_runtime(RuntimeSettings::default().resources.http_threads(ports.nodes.len()))?
        .block_on(serve(args, first, ports, &policy))
}

fn context(
    folder: PathBuf,
    metrics: PrometheusHandle,
    edge: Stop,
    memory: MemoryPlan,
    limits: ConnectionLimits,
) -> ProcessContext {
    ProcessContext {
        folder,
        metrics,
        edge,
        memory,
        limits,
        runtime: Default::default(),
        encryption: Default::default(),
        last_policy: None,
        client_gate: Default::default(),
        gateway_serves: Some(Default::default()),
    }
}

async fn serve(
    args: DevArgs,
    first: InitialPolicy,
    ports: Ports,
    policy: &Policy,
) -> Result<(), CliError> {
    let (edge, stop) = shutdown::channel();
    let Ports { gateway, nodes } = ports;
    let sample = match args.upstream {
        Some(_) => None,
        None => Some(SampleApi::start().await.map_err(failed_to("serve the sample API"))?),
    };
    let upstream = args.upstream.or_else(|| sample.as_ref().and_then(sample_uri));
    let upstream = upstream.expect("there is an upstream, or the sample API stands in for it");
    let listen = gateway.local_addr().map_err(failed_to("read the gateway's address"))?;
    let EdgeSettings { gateway: settings, mut runtime } =
        settings::apply(&args.set, &upstream, gateway_settings(listen, &upstream)?)?;
    let memory = MemoryPlan::apply(Some(&settings), None, &runtime);
    let limits = ConnectionLimits::for_process(Workload::Dev { nodes: nodes.len() }, &memory)?;

    let folder = args.policy.as_deref().map(folder).unwrap_or_default();
    let apis: Vec<SocketAddr> =
        nodes.iter().filter_map(|ports| ports.api.local_addr().ok()).collect();
    super::data_dir::refuse_unexpanded(&args.data_dir)?;
    let plans = plans(&args.data_dir, nodes, &first)?;
    let mut shared = context(folder.clone(), telemetry::metrics()?, stop.clone(), memory, limits);
    shared.encryption = encryption(&args.data_dir, policy.stores_requests())?;

    // As under `serve`, a policy without admins still lets its author use the console.
    let has_token = policy
        .admins
        .iter()
        .any(|it| it.token_sha256().is_some() && it.permission.tenants.is_none());
    let token = (!has_token).then(|| admin_token(&args.data_dir)).transpose()?;
    runtime.local_admin = token.as_ref().map(|(_, digest)| *digest);
    shared.runtime = runtime.into();
    let nodes = start_nodes(plans, &shared)?;
    // From here on, signals trigger a graceful shutdown instead of an immediate exit.
    let mut signals = handle_signals(&stop, settings.finish_within)?;
    let ready = tokio::select! {
        () = signals.next() => None,
        ready = all_ready(nodes.iter().map(HostedNode::client).cloned().collect()) => Some(ready),
    };
    if !matches!(ready, Some(Ok(()))) {
        edge.stop();
        stop_nodes(nodes);
        return ready.unwrap_or(Ok(()));
    }
    let applied = apply_changed(nodes[0].client(), first, folder.clone(), &args.data_dir);
    if let Err(error) = applied.await {
        edge.stop();
        stop_nodes(nodes);
        return Err(error);
    }
    let client = nodes[0].client().clone();
    let version = active_version(&client).await;
    let front = HostedGateway::start(client, gateway.into(), settings, &shared)?;
    // Scripts take the banner to mean that every listener serves the active policy.
    front.policy_loaded().await;
    futures_util::future::join_all(nodes.iter().map(|it| it.policy_loaded(version))).await;
    banner::print(&Banner {
        gateway: listen,
        apis: &apis,
        data_dir: &args.data_dir,
        upstream: &upstream,
        sample: sample.is_some(),
        own_policy: args.policy.is_some(),
        token_file: token.as_ref().map(|(file, _)| file.as_path()),
    });

    let reported = args.log.allows_text_warnings().then(|| front.policy.clone());
    if let Some(policy) = &reported {
        tokio::spawn(report::follow(policy.clone()));
    }
    let stopped = run_until_stopped(nodes, Some(front), edge, signals).await;
    if let Some(policy) = &reported {
        report::finish(policy);
    }
    Ok(stopped?)
}

/// Brings a node's metadata up to date, and returns the version of its policy.
async fn active_version(client: &Client) -> u64 {
    let (backend, deadline) = (Store::from(client.clone()), Instant::now() + READY_TIMEOUT);
    while latest_metadata(&backend, deadline).await.is_err() && Instant::now() < deadline {
        tokio::time::sleep(READY_POLL).await;
    }
    client.meta().borrow().policy.as_ref().map_or(0, |it| it.version)
}

/// Applies the policy file if it changed since the last start, so that editing and restarting
/// works. An unchanged file does not overwrite a policy applied through the API.
async fn apply_changed(
    client: &Client,
    InitialPolicy { policy, mut placements, .. }: InitialPolicy,
    folder: PathBuf,
    data_dir: &Path,
) -> Result<(), CliError> {
    let last = data_dir.join("policy-at-last-start.toml");
    let previous = fs::read_to_string(&last).ok();
    if previous.as_ref() == Some(&policy.text) {
        return Ok(());
    }
    let (backend, text) = (Store::from(client.clone()), policy.text.clone());
    let metadata = latest_metadata(&backend, Instant::now() + READY_TIMEOUT).await;
    let metadata = metadata.map_err(|error| CliError::Message(error.to_string()))?;
    let active = metadata.policy.as_ref().map(|it| &it.text);
    // The built-in text of earlier releases differs, which is no reason to overwrite an applied
    // policy.
    let released = ["stable", "mixed"]
        .map(|mode| text.replace(PASSTHROUGH, &PASSTHROUGH.replace("rotating", mode)));
    if previous.as_ref().is_some_and(|it| released.contains(it)) && active != previous.as_ref() {
        return fs::write(&last, text).map_err(failed_to("save the policy"));
    }
    // These nodes have no zones, and a production policy should still run here.
    placements.iter_mut().for_each(|home| home.survive = Survive::Region);
    let update = PolicyUpdate {
        text: policy.text,
        folder,
        author: policy.author,
        purpose: Default::default(),
        base: None,
        abandon_old_names: false,
        // The file is the developer's only copy, so it is never outdated.
        revive_credentials: true,
        check: false,
        from_backup: None,
        backup_namings: Default::default(),
        placements,
    };
    match policy::apply(&backend, update).await {
        Ok(_) => fs::write(&last, text).map_err(failed_to("save the policy")),
        // A new cluster has started with this policy, and its warnings were printed.
        Err(ApplyError::Refused(_)) if active == Some(&text) => Ok(()),
        Err(ApplyError::OldNames(names)) => Err(CliError::Message(format!(
            "the policy stops protecting {names}, which still has live keys; use another \
             --data-dir or the previous policy"
        ))),
        Err(error) => Err(CliError::Message(error.to_string())),
    }
}

/// All listeners, bound before anything is written.
struct Ports {
    gateway: TcpListener,
    nodes: Vec<NodePorts>,
}

struct NodePorts {
    peers: TcpListener,
    api: TcpListener,
}

impl Ports {
    fn bind(args: &DevArgs) -> Result<Self, CliError> {
        let gateway = bind(args.listen, "--listen")?;
        let mut nodes = Vec::new();
        for index in 0..args.nodes {
            let api = match index {
                0 => bind(args.api, "--api")?,
                _ => bind_next_api(args.api, index)?,
            };
            let peers = bind((Ipv4Addr::LOCALHOST, 0).into(), "a node's peers")?;
            nodes.push(NodePorts { peers, api });
        }
        Ok(Self { gateway, nodes })
    }
}

/// Binds another node's API at `index` ports after node 1's, or else on any free port.
fn bind_next_api(first: SocketAddr, index: u64) -> Result<TcpListener, CliError> {
    let update = u64::from(first.port()) + index;
    let next = u16::try_from(update).ok().filter(|_| first.port() != 0);
    let taken = next.and_then(|port| TcpListener::bind((first.ip(), port)).ok());
    taken.map_or_else(|| bind(SocketAddr::new(first.ip(), 0), "a node's API"), Ok)
}

/// Builds each node's configuration.
fn plans(
    data_dir: &Path,
    ports: Vec<NodePorts>,
    first: &InitialPolicy,
) -> Result<Vec<NodePlan>, CliError> {
    let peers = peers(&ports)?;
    let secret = secret(data_dir)?;
    let shards = shard_count(data_dir, ports.len(), &first.homes)?;
    let plan = |(ports, peer): (NodePorts, &Peer)| {
        let config = NodeConfig {
            first_policy: Some(first.policy.clone()),
            homes: first.homes.clone(),
            // The nodes share one machine.
            engine_threads: Some(NonZeroUsize::MIN),
            ..NodeConfig::new(
                CLUSTER.to_owned(),
                peer.id,
                node_dir(data_dir, peer.id.0),
                peers.clone(),
                shards,
                secret.clone(),
            )
        };
        NodePlan { config, peers: ports.peers, api: ports.api.into() }
    };
    Ok(ports.into_iter().zip(&peers).map(plan).collect())
}

fn peers(ports: &[NodePorts]) -> Result<Vec<Peer>, CliError> {
    let mut peers = Vec::with_capacity(ports.len());
    for (ports, id) in ports.iter().zip(1..) {
        let addr = ports.peers.local_addr().map_err(failed_to("read a node's address"))?;
        peers.push(Peer { id: NodeId(id), addr, region: REGION.to_owned() });
    }
    Ok(peers)
}

/// Resolves once every node sees a leader of every shard.
async fn all_ready(nodes: Vec<Client>) -> Result<(), CliError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let unready = nodes.iter().find_map(|node| match node.readiness() {
            Readiness::Ready => None,
            Readiness::NotReady(reason) => Some(reason),
        });
        match unready {
            None => return Ok(()),
            Some(reason) if Instant::now() >= deadline => {
                let within = READY_TIMEOUT.as_secs();
                let message = format!("the cluster was not ready within {within} s: {reason}");
                return Err(CliError::Message(message));
            }
            Some(_) => tokio::time::sleep(READY_POLL).await,
        }
    }
}

fn gateway_settings(listen: SocketAddr, upstream: &Uri) -> Result<GatewaySettings, CliError> {
    Ok(GatewaySettings {
        listen: listen.into(),
        tls: None,
        upstreams: Default::default(),
        fallback_upstream: UpstreamSettings::single(upstream, upstream_tls(upstream)?.as_ref()),
        upstream_timeouts: Default::default(),
        client_timeouts: Default::default(),
        region: REGION.to_owned(),
        answers_from: ResponseSource::Application,
        max_request_body: REQUEST_BODY,
        max_keyed_body: KEYED_BODY,
        finish_within: FINISH_WITHIN.to_std(),
    })
}

fn sample_uri(sample: &SampleApi) -> Option<Uri> {
    parse_upstream(&format!("http://{}", sample.address())).ok()
}

fn parse_nodes(text: &str) -> Result<u64, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        _ => Err("must be 1 or 3".to_owned()),
    }
}

/// Uses the system's CAs for an HTTPS upstream.
fn upstream_tls(upstream: &Uri) -> Result<Option<ClientTls>, CliError> {
    let secure = upstream.scheme() == Some(&Scheme::HTTPS);
    let tls = secure.then(|| ClientTls::new(None, None)).transpose();
    tls.map_err(|error| CliError::Message(format!("--upstream: {error}")))
}

pub(super) fn parse_upstream_arg(text: &str) -> Result<Uri, String> {
    crate::config::process::upstream::parse_upstream_url(text).map_err(str::to_owned)
}

fn failed_to(what: &'static str) -> impl Fn(io::Error) -> CliError {
    move |error| CliError::Message(format!("cannot {what}: {error}"))
}
