//! A region loses its gateways, one after the other, while all load balancers are under load.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use nix::sys::signal::{Signal, kill};

use super::{ID, post, start_all};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::guide_policy_with_optional_keys;
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// The processes that have the documented roles. Only the first local gateway is a node, so the
/// cluster keeps its majority.
pub(super) const LOCAL_NODE: usize = 0;
pub(super) const LOCAL_GATEWAY: usize = 3;
pub(super) const REMOTE_NODE: usize = 1;

/// Caddy and Traefik check all gateways on one port. Each process has an IP address of its own.
pub(super) const API_PORT: u16 = 27201;

/// So many reads span several health checks.
const READS: usize = 15;

/// Starts the processes. Each sends its region to the upstream as `Host`.
async fn start_cluster(upstream: &Upstream) -> Cluster {
    start_cluster_with(upstream, "", "").await
}

/// Like [`start_cluster`], with `operations` in the policy and `gateway` in each `[gateway]`.
pub(super) async fn start_cluster_with(
    upstream: &Upstream,
    operations: &str,
    gateway: &str,
) -> Cluster {
    let text = guide_policy_with_optional_keys().replace("[defaults]", "[defaults]\nlease = '4s'")
        + operations;
    let mut cluster = Setup::new(text, upstream.address).prepare();
    cluster.add_slot();
    for (index, region) in ["local", "remote", "remote", "local"].into_iter().enumerate() {
        let (file, api) = (format!("{}.toml", index + 1), cluster.api(index));
        let path = cluster.folder.path().join(&file);
        cluster.nodes[index].api.set_port(API_PORT);
        let text =
            fs::read_to_string(&path).unwrap() + &format!("upstream_host = '{region}'\n{gateway}");
        let text = text.replace(&format!("\"{api}\""), &format!("\"{}\"", cluster.api(index)));
        if index == LOCAL_GATEWAY {
            let (node, rest) = (text.find("[node]").unwrap(), text.find("[api]").unwrap());
            fs::write(path, [&text[..node], &text[rest..]].concat()).unwrap();
            let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
            cluster.start_command(
                index,
                command
                    .args(["gateway", "--config", &file])
                    .stdout(Stdio::null())
                    .stderr(Stdio::null()),
            );
        } else {
            fs::write(path, text).unwrap();
            cluster.start(index, &[]);
        }
    }
    cluster.ready().await;
    cluster
}

pub(super) async fn send_order(
    proxy: &Proxy,
    path: &str,
    id: &str,
    is_keyed: bool,
) -> HttpResponse {
    // A client must not be able to ask Envoy for retries.
    let headers = [(ID, id), ("x-envoy-retry-on", "5xx"), ("idempotency-key", id)];
    post(proxy, "a", path, &headers[..2 + usize::from(is_keyed)], "{}").await
}

/// Retries a keyed order until its outcome is final. Returns whether it succeeded.
pub(super) async fn deliver(proxy: &Proxy, id: &str) -> bool {
    loop {
        let response = send_order(proxy, "/payments", id, true).await;
        if response.status == 201 || response.code() == "outcome-indeterminate" {
            return response.status == 201;
        }
        let is_temporary = response.status.is_server_error() || response.status == 409;
        assert!(is_temporary, "{:?}: {response:?}", proxy.kind);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The region that executed an order.
fn region_of(upstream: &Upstream, id: &str) -> Option<String> {
    let execution = upstream.ledger().into_iter().find(|it| it.headers[ID] == id)?;
    Some(execution.headers["host"].to_str().unwrap().to_owned())
}

/// Waits until each proxy has had several consecutive orders executed in `region`.
async fn assert_served_by(region: &str, proxies: &[Proxy], upstream: &Upstream) {
    let wait = async |proxy: &Proxy| {
        until(&format!("{:?} uses the {region} region", proxy.kind), async || {
            for id in [(); 6].map(|()| fresh_key()) {
                if !deliver(proxy, &id).await || region_of(upstream, &id).unwrap() != region {
                    return false;
                }
            }
            true
        })
        .await;
    };
    join_all(proxies.iter().map(wait)).await;
}

/// Sends an order that the local region executes and never answers. Counts it in `held` once it
/// has executed, and returns the response that the loss of the gateway causes.
async fn hold(
    proxy: &Proxy,
    upstream: &Upstream,
    is_keyed: bool,
    held: &Cell<usize>,
) -> HttpResponse {
    loop {
        let id = fresh_key();
        let mut response = Box::pin(send_order(proxy, "/payments?hold=170000", &id, is_keyed));
        tokio::select! {
            // On a busy machine, an election or a failed health check can get in the way.
            _ = &mut response => continue,
            () = until("it executes", async || region_of(upstream, &id).is_some()) => {}
        }
        if region_of(upstream, &id).unwrap() == "local" {
            held.set(held.get() + 1);
            return response.await;
        }
    }
}

/// Kills the last local gateway while it has a keyed and an unkeyed request of each proxy.
async fn assert_only_keyed_are_resent(
    cluster: &mut Cluster,
    proxies: &[Proxy],
    upstream: &Upstream,
) {
    let held = Cell::new(0);
    let requests = proxies.iter().flat_map(|proxy| [(proxy, false), (proxy, true)]);
    let requests = join_all(requests.map(async |(proxy, is_keyed)| {
        let response = hold(proxy, upstream, is_keyed, &held).await;
        let is_resent = is_keyed && !matches!(proxy.kind, Kind::Nginx | Kind::Haproxy);
        let is_from_oncegate = response.header("idempotency-problem").is_some();
        assert_eq!(is_from_oncegate, is_resent, "{:?}, {is_keyed}: {response:?}", proxy.kind);
    }));
    let kill = async {
        until("all requests are held", async || held.get() == 2 * proxies.len()).await;
        cluster.kill(LOCAL_GATEWAY);
    };
    tokio::join!(requests, kill);
}

#[test]
#[ignore = "needs five load balancers"]
fn losing_a_region_under_load_executes_nothing_twice() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster = start_cluster(&upstream).await;
        let gateways = [LOCAL_NODE, LOCAL_GATEWAY, REMOTE_NODE].map(|it| cluster.gateway(it));
        let proxies = start_all(gateways, API_PORT).await;
        let is_over = Cell::new(false);
        let load = join_all(proxies.iter().map(async |proxy| {
            let mut completed = Vec::new();
            while !is_over.get() {
                let (keyed, unkeyed) = (fresh_key(), fresh_key());
                let unkeyed = send_order(proxy, "/payments?hold=100", &unkeyed, false);
                let (is_completed, _) = tokio::join!(deliver(proxy, &keyed), unkeyed);
                completed.extend(is_completed.then_some(keyed));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            completed
        }));
        let faults = async {
            assert_served_by("local", &proxies, &upstream).await;
            cluster.kill(LOCAL_NODE);
            assert_served_by("local", &proxies, &upstream).await;
            assert_only_keyed_are_resent(&mut cluster, &proxies, &upstream).await;
            assert_served_by("remote", &proxies, &upstream).await;
            is_over.set(true);
        };
        let (completed, ()) = tokio::join!(load, faults);

        // The other region replays what the lost one completed.
        for (proxy, keys) in proxies.iter().zip(completed) {
            assert!(deliver(proxy, &keys[0]).await, "{:?}", proxy.kind);
        }
        let mut executed = HashSet::new();
        for execution in upstream.ledger() {
            assert!(executed.insert(execution.headers[ID].clone()), "twice: {execution:?}");
        }
    });
}

#[test]
#[ignore = "needs five load balancers"]
fn reads_flow_while_most_nodes_are_silent() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start_cluster(&upstream).await;
        let gateways = [LOCAL_NODE, LOCAL_GATEWAY, REMOTE_NODE].map(|it| cluster.gateway(it));
        let proxies = start_all(gateways, API_PORT).await;
        (1..3).for_each(|node| kill(cluster.nodes[node].pid(), Signal::SIGSTOP).unwrap());
        for process in [LOCAL_NODE, LOCAL_GATEWAY] {
            let check = || send(cluster.api(process), Method::GET, "/readyz/traffic", &[], "");
            until("it is unready", async || check().await.unwrap().status == 503).await;
        }

        let earlier_reads = upstream.reads();
        join_all(proxies.iter().map(assert_reads_flow)).await;
        assert!(upstream.reads() - earlier_reads >= READS * proxies.len());
    });
}

/// Waits for [`READS`] answers in a row, and demands that every answer is a success.
///
/// A proxy can learn that its own gateways are unready before its checks of the frozen one have
/// timed out. That process then holds a read, so the client gives up and counts again.
async fn assert_reads_flow(proxy: &Proxy) {
    let headers = [("authorization", "Bearer key-of-a")];
    until(&format!("{:?} answers every read", proxy.kind), async || {
        for _ in 0..READS {
            let read = send(proxy.address, Method::GET, "/orders", &headers, "");
            let Ok(read) = tokio::time::timeout(Duration::from_secs(3), read).await else {
                return false;
            };
            let read = read.unwrap();
            assert!(read.status.is_success(), "{:?}: {read:?}", proxy.kind);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        true
    })
    .await;
}
