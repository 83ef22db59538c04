//! `oncegate gateway`: runs a stateless gateway.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use cluster::{Remote, RemoteConfig, SystemClock};
use tracing::Level;
use tracing::field::display;

use super::listen::bind_table;
use super::{CliError, LogArgs, folder, peer_tls, print_warnings};
use crate::auth::published;
use crate::config::{GatewaySettings, Process, RuntimeSettings};
use crate::net::shutdown;
use crate::policy::LastPolicy;
use crate::server::lifecycle::{handle_signals, ignore_sighup, restart, run_gateway};
use crate::server::memory::MemoryPlan;
use crate::server::open_files::{ConnectionLimits, Workload};
use crate::server::runtime::{BoundPort, HostedGateway, ProcessContext, http_runtime, serve_api};
use crate::server::systemd::Startup;
use crate::store::encryption::Encryption;
use crate::telemetry::{self, LogFormat};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  oncegate gateway --config gateway.toml")]
pub(super) struct GatewayArgs {
    /// The process file, oncegate.toml; the policy comes from the cluster
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    log: LogArgs,
}

pub(super) fn run(args: GatewayArgs) -> Result<(), CliError> {
    ignore_sighup()?;
    published::reject_in_this_process();
    let (process, warnings) = Process::load(&args.config)?;
    print_warnings(&warnings);
    let file = args.config.display();
    if process.node.is_some() {
        let message =
            format!("{file} has a [node] table: use `oncegate serve`, which also runs the gateway");
        return Err(CliError::Message(message));
    }
    let Some(settings) = process.gateway.clone() else {
        return Err(CliError::Message(format!("{file} has no [gateway]")));
    };
    let api = bind_table("api", &process.api.listen)?;
    let api = BoundPort { listener: api, tls: process.api.tls.clone() };
    let gateway = bind_table("gateway", &settings.listen)?;
    let traces = args.log.install(LogFormat::Json, Level::INFO)?;
    let memory = MemoryPlan::apply(process.gateway.as_ref(), None, &process.runtime);
    let config = process.cluster.remote_config(peer_tls(&process, false)?);
    let is_replaced = http_runtime(process.runtime.resources.http_threads(0))?.block_on(serve(
        config,
        api,
        gateway,
        settings,
        args.config,
        memory,
        process.runtime.into(),
    ))?;
    drop(traces);
    if is_replaced { Err(restart().into()) } else { Ok(()) }
}

/// Returns whether a restored cluster has replaced the gateway's own.
async fn serve(
    config: RemoteConfig,
    api: BoundPort,
    gateway: TcpListener,
    settings: GatewaySettings,
    file: PathBuf,
    memory: MemoryPlan,
    runtime: Arc<RuntimeSettings>,
) -> Result<bool, CliError> {
    let startup = Startup::begin()?;
    let api_addr = api.listener.local_addr().ok().map(display);
    let gateway_addr = gateway.local_addr().ok().map(display);
    let region = settings.region.clone();
    let metrics = telemetry::metrics()?;
    let limits = ConnectionLimits::for_process(Workload::Gateway, &memory)?;
    let encryption = Encryption::start(runtime.encryption.as_ref()).map_err(CliError::Message)?;
    let (edge, stop) = shutdown::channel();
    let signals = handle_signals(&stop, settings.finish_within)?;
    let (folder, last_policy) = (folder(&file), Some(LastPolicy::of(&file, &config.cluster)));
    let remote = Remote::start(config, Arc::new(SystemClock));
    let shared = ProcessContext {
        folder,
        metrics,
        edge: stop,
        memory,
        limits,
        runtime,
        encryption,
        last_policy,
        client_gate: Default::default(),
        gateway_serves: Some(Default::default()),
    };
    let api = serve_api(api, remote.client().clone(), &shared)?;
    let gateway = BoundPort { listener: gateway, tls: settings.tls.clone() };
    let front = HostedGateway::start(remote.client().clone(), gateway, settings, &shared)?;
    tracing::info!(api = api_addr, gateway = gateway_addr, region, "serving as a gateway");
    startup.complete();
    Ok(run_gateway(remote, front, api, edge, signals).await)
}
