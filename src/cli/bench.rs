//! `oncegate bench`: measures a running cluster. Every load is bounded in connections and time.

mod claims;
mod failover;
mod gateway;
mod link;
mod sweep;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use clap::{Args, Subcommand};
use hdrhistogram::Histogram;
use protocol::journal::parameter;
use tokio::net::TcpListener;

use super::listen::parse_socket_addr;
use crate::protocols::effect::journal::JOURNAL;

/// Measures a running cluster.
#[derive(Debug, Args)]
pub(super) struct BenchArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Measure throughput and latency of new keys through the claims API
    #[command(after_help = "Example:\n  \
        oncegate bench claims --api 127.0.0.1:7201 --connections 64 --seconds 10")]
    Claims(ClaimsArgs),
    /// Compare the latency of first-time protected POSTs and unprotected requests
    #[command(after_help = "Example:\n  \
        oncegate bench gateway --gateway 127.0.0.1:8080 --connections 1")]
    Gateway(GatewayArgs),
    /// Compare the throughput of replays and unprotected requests
    #[command(after_help = "Example:\n  \
        oncegate bench replays --gateway 127.0.0.1:8080 --connections 16")]
    Replays(GatewayArgs),
    /// Kill processes and measure the time until every shard serves claims again
    #[command(after_help = "Example:\n  \
        oncegate bench failover --api 127.0.0.1:7202 --kill 4711")]
    Failover(FailoverArgs),
    /// Measure mass key expiry and its effect on claim latency. Requires a policy with a
    /// `retention` of a few seconds
    #[command(after_help = "Example:\n  \
        oncegate bench sweep --api 127.0.0.1:7201 --keys 100000 --pid 4711 --data-dir .oncegate")]
    Sweep(SweepArgs),
    /// Run a minimal upstream for the gateway benchmarks
    #[command(after_help = "Example:\n  \
        oncegate bench upstream --listen 127.0.0.1:9999")]
    Upstream(UpstreamArgs),
    /// Run a TCP proxy that adds latency. Suspend it to simulate a partition
    #[command(after_help = "Example:\n  \
        oncegate bench link --delay 40ms 127.0.0.1:7511=127.0.0.1:7102")]
    Link(LinkArgs),
}

/// The concurrency and duration of a benchmark.
#[derive(Clone, Copy, Debug, Args)]
struct Load {
    /// Number of connections, each sending one request at a time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    connections: u16,
    /// Measurement duration in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Warm-up duration in seconds, excluded from the results
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(0..=60))]
    warm_up: u64,
}

#[derive(Debug, Args)]
struct ClaimsArgs {
    /// Comma-separated claims API addresses to spread connections over
    #[arg(long, value_delimiter = ',', required = true, value_parser = parse_socket_addr)]
    api: Vec<SocketAddr>,
    /// An API key for `use = ["claims"]`.
    #[arg(long, default_value = "dev")]
    api_key: String,
    #[command(flatten)]
    load: Load,
    /// Also complete each claim and replay it once
    #[arg(long)]
    complete: bool,
    /// Also print the maximum latency for each second
    #[arg(long)]
    by_second: bool,
    /// Print JSON lines
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct GatewayArgs {
    /// Address of a gateway in front of `oncegate bench upstream`
    #[arg(long, value_parser = parse_socket_addr)]
    gateway: SocketAddr,
    /// An API key for `use = ["gateway"]`.
    #[arg(long, default_value = "dev")]
    api_key: String,
    #[command(flatten)]
    load: Load,
    /// Print JSON lines
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct FailoverArgs {
    /// Claims API address of a surviving node
    #[arg(long, value_parser = parse_socket_addr)]
    api: SocketAddr,
    /// Comma-separated IDs of the processes to kill with SIGKILL
    #[arg(long, value_delimiter = ',', required = true)]
    kill: Vec<u32>,
    /// An API key for `use = ["claims"]`.
    #[arg(long, default_value = "dev")]
    api_key: String,
    /// Number of keys to claim; use enough to cover every shard
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=1024))]
    probes: u16,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct SweepArgs {
    /// Comma-separated claims API addresses to spread connections over
    #[arg(long, value_delimiter = ',', required = true, value_parser = parse_socket_addr)]
    api: Vec<SocketAddr>,
    /// An API key for `use = ["claims"]`.
    #[arg(long, default_value = "dev")]
    api_key: String,
    /// Number of keys to claim and complete
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Number of connections, each sending one request at a time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    connections: u16,
    /// Comma-separated IDs of the processes whose memory use to measure
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// Comma-separated data directories whose size to measure
    #[arg(long, value_delimiter = ',')]
    data_dir: Vec<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct UpstreamArgs {
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:9999", value_parser = parse_socket_addr)]
    listen: SocketAddr,
}

#[derive(Debug, Args)]
struct LinkArgs {
    /// One-way delay (half the round-trip time)
    #[arg(long, value_parser = humantime::parse_duration, default_value = "40ms")]
    delay: Duration,
    /// One or more pairs of listen and target addresses
    #[arg(required = true, value_name = "LISTEN=TARGET")]
    ways: Vec<link::LinkAddresses>,
}

/// Runs the benchmark.
///
/// # Errors
///
/// Returns a description of the failure.
pub(super) fn run(args: &BenchArgs) -> Result<(), String> {
    if let Some(warning) = crate::telemetry::build::speed_warning() {
        eprintln!("warning: {warning}");
    }

    // The benchmark shares cores with the cluster. One thread keeps its overhead low and stable.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("async runtime: {error}"))?;
    runtime.block_on(async {
        match &args.what {
            What::Claims(args) => claims::run(args).await,
            What::Gateway(args) => gateway::run(args).await,
            What::Replays(args) => gateway::run_replays(args).await,
            What::Failover(args) => failover::run(args).await,
            What::Sweep(args) => sweep::run(args).await,
            What::Upstream(args) => serve_upstream(args).await,
            What::Link(args) => link::run(args).await,
        }
    })
}

/// Latencies of one kind of request, in microseconds.
type Latency = Histogram<u64>;

/// The histogram's upper bound in microseconds: one minute.
const LATENCY_US_MAX: u64 = 60_000_000;

fn latency() -> Latency {
    Latency::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are in order")
}

fn record(latency: &mut Latency, took: Duration) {
    latency.saturating_record((took.as_micros() as u64).max(1));
}

/// Summarizes throughput and latency for one kind of request.
fn summary(name: &str, latency: &Latency, seconds: f64) -> serde_json::Value {
    serde_json::json!({
        "what": name,
        "requests": latency.len(),
        "per_second": latency.len() as f64 / seconds,
        "p50_ms": latency.value_at_quantile(0.5) as f64 / 1000.0,
        "p99_ms": latency.value_at_quantile(0.99) as f64 / 1000.0,
        "max_ms": latency.max() as f64 / 1000.0,
    })
}

fn print(json: bool, value: &serde_json::Value) {
    if json {
        println!("{value}");
        return;
    }
    let Some(fields) = value.as_object() else { return };
    let what = fields.get("what").and_then(serde_json::Value::as_str).unwrap_or_default();
    let figures = fields.iter().filter(|(name, _)| *name != "what");
    let figures: Vec<_> = figures.map(|(name, figure)| format!("{name} {figure}")).collect();
    println!("{what}: {}", figures.join("  "));
}

/// A key that no other run has used.
pub(super) fn fresh_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

async fn serve_upstream(args: &UpstreamArgs) -> Result<(), String> {
    let app = Router::new().fallback(post(async |headers: HeaderMap| {
        let pin = headers.get(JOURNAL).and_then(|it| parameter(it.to_str().ok()?, "database"));
        let marker = pin.map(|pin| [(JOURNAL, format!("complete; database=\"{pin}\""))]);
        (StatusCode::CREATED, marker, r#"{"id":1}"#)
    }));
    let listener = TcpListener::bind(args.listen).await;
    let listener = listener.map_err(|error| format!("{}: {error}", args.listen))?;
    let stop = async {
        // Without a signal handler the process simply runs until it is killed.
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    axum::serve(listener, app)
        .with_graceful_shutdown(stop)
        .await
        .map_err(|error| format!("{}: {error}", args.listen))
}
