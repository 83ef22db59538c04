//! Counts the heap allocations of the HTTP thread for each kind of request to a real node.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use clap::Parser;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::runtime::{Builder, Runtime};

use super::*;

/// The limits are about 10% above the counts of a debug build.
const CLAIM_MAX: u64 = 64;
const REPLAY_MAX: u64 = 140;
const PASSTHROUGH_MAX: u64 = 49;
const PROTECTED_MAX: u64 = 190;

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    args: DevArgs,
}

/// Sends a `POST` and returns the status.
fn post(socket: &TcpStream, path: &str, headers: &str, body: &str) -> u16 {
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer dev\r\n{headers}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    (&*socket).write_all(request.as_bytes()).unwrap();
    let mut reader = BufReader::new(socket);
    let lines = reader.by_ref().lines().map(Result::unwrap);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    reader.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
    head[0][9..12].parse().unwrap()
}

/// The lowest count of 50 requests, which leaves out what background tasks allocate.
fn allocations(
    runtime: &Runtime,
    address: SocketAddr,
    request: fn(&TcpStream, u32) -> u16,
    status: u16,
) -> u64 {
    let socket = TcpStream::connect(address).unwrap();
    let count = |number| {
        let socket = socket.try_clone().unwrap();
        let mut response = Some(runtime.spawn_blocking(move || request(&socket, number)));
        let mut wait = || assert_eq!(runtime.block_on(response.take().unwrap()).unwrap(), status);
        allocation_counter::measure(&mut wait).count_total
    };
    (0..50).map(count).min().unwrap()
}

fn claim(socket: &TcpStream, number: u32) -> u16 {
    let body = format!(r#"{{"operation":"job","key":"key-{number}","attempt":"a","payload":1}}"#);
    post(socket, "/v1/claims", "", &body)
}

fn order(socket: &TcpStream, headers: &str) -> u16 {
    post(socket, "/orders", headers, r#"{"item":"book","amount":1}"#)
}

fn keyed_order(socket: &TcpStream, number: u32) -> u16 {
    order(socket, &format!("Idempotency-Key: order-{number}\r\n"))
}

#[test]
fn requests_stay_within_their_allocation_budget() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let other_threads = Runtime::new().unwrap();
    let sample = other_threads.block_on(SampleApi::start()).unwrap();
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let _entered = runtime.enter();

    let dir = tempfile::tempdir().unwrap();
    let flags = ["dev", "--nodes=1", "--listen=127.0.0.1:0", "--api=127.0.0.1:0"];
    let Ports { gateway, nodes } = Ports::bind(&Command::parse_from(flags).args).unwrap();
    let (proxy, api) = (gateway.local_addr().unwrap(), nodes[0].api.local_addr().unwrap());
    let policy = Policy::parse(Path::new("dev.toml"), POLICY).unwrap().0;
    let plans = plans(dir.path(), nodes, &InitialPolicy::of(&policy, POLICY.into())).unwrap();
    let (edge, stop) = shutdown::channel();
    let memory = MemoryPlan::apply(None, None, &Default::default());
    let limits = ConnectionLimits::for_process(Workload::Dev { nodes: 1 }, &memory).unwrap();
    let context = context(PathBuf::new(), recorder.handle(), stop, memory, limits);
    let nodes = start_nodes(plans, &context).unwrap();
    let client = nodes[0].client().clone();
    runtime.block_on(all_ready(vec![client.clone()])).unwrap();
    let settings = gateway_settings(proxy, &sample_uri(&sample).unwrap()).unwrap();
    let gateway = HostedGateway::start(client, gateway.into(), settings, &context).unwrap();
    runtime.block_on(gateway.policy_loaded());

    let counts = [
        ("pass-through", allocations(&runtime, proxy, |it, _| order(it, ""), 201), PASSTHROUGH_MAX),
        ("protected", allocations(&runtime, proxy, keyed_order, 201), PROTECTED_MAX),
        ("replay", allocations(&runtime, proxy, keyed_order, 201), REPLAY_MAX),
        ("claim", allocations(&runtime, api, claim, 201), CLAIM_MAX),
    ];
    edge.stop();
    runtime.block_on(runtime.spawn_blocking(|| stop_nodes(nodes))).unwrap();
    assert!(counts.iter().all(|(_, count, limit)| count <= limit), "count, limit: {counts:?}");
}
