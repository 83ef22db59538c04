//! A node with several engine and HTTP threads. Debug builds panic on a disk read on an engine.

use std::fs;
use std::net::SocketAddr;

use ::http::Method;
use futures_util::future::join_all;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{self, HttpResponse, Order};
use crate::support::policy::{admin, api_key, digest, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

fn policy_for(tenant: &str) -> String {
    policy(&[tenant], &admin("ops", "operator"))
}

async fn start(cluster: &mut Cluster, base: &str, engines: usize) {
    let settings =
        format!("[http]\nthreads = 3\n[node]\nengine_threads = {engines}\nblock_cache = \"1MiB\"");
    fs::write(cluster.folder.path().join("1.toml"), base.replace("[node]", &settings)).unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
}

fn prepare(upstream: &Upstream) -> (Cluster, String) {
    let cluster = Setup::single(policy_for("a"), upstream.address).with_16_shards().prepare();
    let base = fs::read_to_string(cluster.folder.path().join("1.toml")).unwrap();
    (cluster, base)
}

fn new_orders(count: usize) -> Vec<Order> {
    (0..count).map(|_| Order::new(&fresh_key())).collect()
}

#[test]
fn records_replay_from_disk_after_the_thread_count_changes() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        let orders = new_orders(40);
        for engines in [4, 1, 3] {
            start(&mut cluster, &base, engines).await;
            for order in &orders {
                assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
            }
            if cfg!(target_os = "linux") {
                let tasks = fs::read_dir(format!("/proc/{}/task", cluster.nodes[0].pid())).unwrap();
                let names =
                    tasks.flatten().flat_map(|it| fs::read_to_string(it.path().join("comm")));
                // A new thread briefly has the name of its parent.
                let names: std::collections::BTreeSet<_> = names.collect();
                assert_eq!(names.iter().filter(|it| it.starts_with("engine-")).count(), engines);
            }
            assert_eq!(cluster.stop(0).await, Some(0));
        }
        assert_eq!(upstream.ledger().len(), orders.len());
    });
}

/// How often the node's pinned threads have waited for work.
#[cfg(target_os = "linux")]
fn pinned_waits(cluster: &Cluster) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{}/task", cluster.nodes[0].pid())).unwrap();
    let statuses = tasks.flatten().flat_map(|it| fs::read_to_string(it.path().join("status")));
    let waits = |status: String| {
        let count = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse::<u64>().unwrap()
    };
    statuses.filter(|it| it.starts_with("Name:\thttp-pinned")).map(waits).sum()
}

#[test]
#[cfg(target_os = "linux")]
fn pinned_threads_serve_the_gateways_connections() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        start(&mut cluster, &base, 1).await;

        let before = pinned_waits(&cluster);
        for order in new_orders(40) {
            assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        }
        let waits = pinned_waits(&cluster) - before;

        // A node starts none under a low limit of open files.
        let has_pinned = !cluster.log(0).contains("\"pinned_threads\":0");
        assert_eq!(waits >= 40, has_pinned, "{waits}");
    });
}

/// Sends the orders at once, without retries.
async fn post_all(orders: &[Order], gateway: SocketAddr) -> Vec<HttpResponse> {
    join_all(orders.iter().map(async |order| order.try_post(gateway).await.unwrap())).await
}

#[test]
fn a_blocked_disk_read_delays_only_its_shard() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        let (gateway, cold) = (cluster.gateway(0), Order::new("cold"));
        start(&mut cluster, &base, 1).await;
        assert_eq!(cold.post(gateway).await.status, 201);
        assert_eq!(cluster.stop(0).await, Some(0));
        start(&mut cluster, &base, 1).await;

        let hang = cluster.hang_reads(0);
        assert_eq!(cold.try_post(gateway).await.unwrap().code(), "shard-unavailable");
        // One key in 16 belongs to the blocked shard. The expiry scans of all shards hang too.
        let responses = post_all(&new_orders(32), gateway).await;
        let created = responses.iter().filter(|response| response.status == 201).count();
        assert!(created >= 16, "{created} of 32 succeeded");

        drop(hang);
        assert!(cold.post(gateway).await.is_replay());
        assert_eq!(upstream.executions("cold"), 1);
    });
}

#[test]
fn a_replay_goes_to_the_leader_while_the_local_disk_is_blocked() {
    run(async {
        let upstream = Upstream::start().await;
        let mut cluster =
            Setup::new(policy_for("a"), upstream.address).with_16_shards().start().await;
        let (gateway, orders) = (cluster.gateway(2), new_orders(32));
        for order in &orders {
            assert_eq!(order.post(gateway).await.status, 201);
        }
        // The restart leaves the node's records on disk only.
        assert_eq!(cluster.stop(2).await, Some(0));
        cluster.start(2, &[]);
        cluster.ready().await;

        let hang = cluster.hang_reads(2);
        let responses = post_all(&orders, gateway).await;
        // The node may lead a third of the shards, which cannot answer without its disk.
        let (replays, others): (Vec<_>, Vec<_>) = responses.iter().partition(|it| it.is_replay());
        assert!(replays.len() >= 8, "{} of 32 were replayed", replays.len());
        assert!(others.iter().all(|response| response.code() == "shard-unavailable"));

        drop(hang);
        for order in &orders {
            assert!(order.post(gateway).await.is_replay());
        }
        assert_eq!(upstream.ledger().len(), orders.len());
    });
}

#[test]
fn the_api_uses_a_policy_as_soon_as_it_acknowledges_it() {
    run(async {
        let upstream = Upstream::start().await;
        let (mut cluster, base) = prepare(&upstream);
        start(&mut cluster, &base, 2).await;
        for round in 0..20 {
            let key = format!("rotated-{round}");
            let next = policy_for("a").replace(&digest(&api_key("a")), &digest(&key));
            assert_eq!(cluster.apply(0, &next, false).await.status, 200);
            let bearer = format!("Bearer {key}");
            let headers = [("authorization", bearer.as_str())];
            let claim = http::send(cluster.api(0), Method::POST, "/v1/claims", &headers, "{}");
            assert_eq!(claim.await.unwrap().status, 400, "authenticated, but not a valid claim");
        }
    });
}
