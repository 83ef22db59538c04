//! Leadership transfers and rolling restarts under load.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::Value;
use tokio::task::JoinSet;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let admins = [admin("ops", "operator"), admin("eye", "viewer")].concat();
    let cluster = Setup::new(policy(&["a"], &admins), upstream.address).start().await;
    (cluster, upstream)
}

/// Runs `oncegate cluster` as the given admin. Returns the exit status, stdout and stderr.
pub(crate) async fn cluster_command(
    api: SocketAddr,
    admin: &'static str,
    arguments: &str,
) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
    command.arg("cluster").args(arguments.split(' ')).args(["--api", &api.to_string()]);
    command.env("ONCEGATE_TOKEN", admin);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

async fn status(api: SocketAddr) -> Value {
    let (code, json, error) = cluster_command(api, "eye", "status --json").await;
    assert_eq!((code, error.as_str()), (Some(0), ""));
    serde_json::from_str(&json).unwrap()
}

#[test]
fn an_operator_sees_the_cluster_and_moves_a_leadership() {
    run(async {
        let (cluster, _upstream) = start().await;
        let seen = status(cluster.api(1)).await;
        assert_eq!(seen["node"], 2, "{seen}");
        let regions: Vec<_> =
            seen["nodes"].as_array().unwrap().iter().map(|node| &node["region"]).collect();
        assert_eq!(regions, ["eu-west", "us-east", "ap-south"]);
        let leader = seen["shards"][0]["leader"].as_u64().unwrap();
        let to = leader % 3 + 1;
        let transfer = format!("transfer --shard 0 --to {to}");
        let (code, _, error) = cluster_command(cluster.api(0), "eye", &transfer).await;
        assert_eq!(code, Some(1), "a viewer only looks");
        assert!(error.contains("forbidden"), "{error}");
        let (code, said, error) = cluster_command(cluster.api(0), "ops", &transfer).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        assert_eq!(said, format!("node {to} leads shard 0\n"));
        until("every node knows", || async {
            status(cluster.api(2)).await["shards"][0]["leader"] == to
        })
        .await;
        let (code, _, error) =
            cluster_command(cluster.api(0), "ops", "transfer --shard 99 --to 1").await;
        assert_eq!(code, Some(1));
        assert!(error.contains("no such shard"), "{error}");
    });
}

/// Without a timeout, a frozen node would block the command forever.
#[test]
fn command_reports_an_unresponsive_node() {
    run(async {
        // The kernel accepts connections, but nothing reads from them.
        let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
        let api = frozen.local_addr().unwrap();
        let (code, _, error) = cluster_command(api, "ops", "status").await;
        assert_eq!(code, Some(1));
        assert!(error.contains("no response within 10 s; try another node"), "{error}");
    });
}

/// Clients that send new keys to every gateway but one, and tolerate no failure.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    /// The index of the gateway to skip. An out-of-range index skips none.
    away: Arc<AtomicUsize>,
    responded: Arc<AtomicUsize>,
    clients: JoinSet<()>,
}

impl Load {
    /// Sends to every gateway except `away`. Pass 3 to use all of them.
    pub(crate) fn start(cluster: &Cluster, away: usize) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (away, responded) = (Arc::new(AtomicUsize::new(away)), Arc::<AtomicUsize>::default());
        let gateways: Vec<_> = (0..3).map(|index| cluster.gateway(index)).collect();
        let mut clients = JoinSet::new();
        for client in 0..4 {
            let (stop, away, responded) = (stop.clone(), away.clone(), responded.clone());
            let gateways = gateways.clone();
            clients.spawn(async move {
                let mut gateway = client;
                while !stop.load(Ordering::Relaxed) {
                    gateway = (gateway + 1) % 3;
                    if gateway == away.load(Ordering::Relaxed) {
                        continue;
                    }
                    let order = Order::new(&fresh_key());
                    let response = order.try_post(gateways[gateway]).await;
                    let response = match response {
                        Ok(response) => response,
                        // The gateway stopped listening just after it was selected.
                        Err(error)
                            if error.contains("refused")
                                && gateway == away.load(Ordering::Relaxed) =>
                        {
                            continue;
                        }
                        Err(error) => panic!("at {gateway}: {error}"),
                    };
                    assert_eq!(response.status, 201, "at {gateway}: {}", response.text());
                    responded.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Self { stop, away, responded, clients }
    }

    pub(crate) async fn goes_on(&self) {
        let before = self.responded.load(Ordering::Relaxed);
        let more = || self.responded.load(Ordering::Relaxed) > before + 20;
        until("requests are answered", || std::future::ready(more() || self.clients.is_empty()))
            .await;
    }

    pub(crate) async fn stop(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("no request fails");
        }
    }
}

/// A proposal rejected before it enters the log must be retried on the next leader. Treating it as
/// lost makes its key indeterminate.
#[test]
fn a_rolling_restart_fails_no_request() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let load = Load::start(&cluster, 3);
        load.goes_on().await;
        for node in 0..3 {
            load.away.store(node, Ordering::Relaxed);
            assert_eq!(cluster.stop(node).await, Some(0), "{}", cluster.log(node));
            load.goes_on().await;
            cluster.start(node, &[]);
            cluster.node_ready(node).await;
            load.away.store(3, Ordering::Relaxed);
            load.goes_on().await;
        }
        let responded = load.responded.clone();
        load.stop().await;
        assert_eq!(upstream.ledger().len(), responded.load(Ordering::Relaxed), "each ran once");
    });
}

/// A slow request must not delay shutdown indefinitely.
#[test]
fn a_node_stops_soon_though_a_request_goes_on() {
    run(async {
        let (upstream, gateway) = (Upstream::start().await, "finish_within = '1s'\n".to_owned());
        let setup = Setup::new(policy(&["a"], ""), upstream.address);
        let mut cluster = Setup { gateway, ..setup }.start().await;
        let order = Order::new(&fresh_key()).path("/orders?gated");
        let (slow, gateway) = (order.clone(), cluster.gateway(0));
        let client = tokio::spawn(async move { slow.try_post(gateway).await });
        until("it runs", || std::future::ready(upstream.executions(&order.key) == 1)).await;
        assert_eq!(cluster.stop(0).await, Some(0), "{}", cluster.log(0));
        assert!(client.await.unwrap().is_err(), "nobody can tell what became of it");
        let again = order.post(cluster.gateway(1)).await;
        assert_eq!(again.status, 409, "{}", again.text());
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn node_that_peers_cannot_dial_gives_up_its_leaderships() {
    run(async {
        let upstream = Upstream::start().await;
        let rules = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(rules, upstream.address).prepare();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (relayed, peer) = (listener.local_addr().unwrap(), cluster.nodes[0].peer);
        let relay = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut from, _)) = listener.accept().await {
                connections.spawn(async move {
                    let mut to = tokio::net::TcpStream::connect(peer).await?;
                    tokio::io::copy_bidirectional(&mut from, &mut to).await
                });
            }
        });
        for node in 0..3 {
            let file = cluster.folder.path().join(format!("{}.toml", node + 1));
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(file, text.replacen(&peer.to_string(), &relayed.to_string(), 1))
                .unwrap();
            cluster.start(node, &[]);
        }
        cluster.ready().await;
        let lead =
            async || cluster_command(cluster.api(0), "ops", "transfer --shard 0 --to 1").await;
        until("node 1 leads a shard", async || lead().await.0 == Some(0)).await;

        relay.abort();
        until("every shard serves the other nodes", async || {
            let orders = Vec::from_iter((0..40).map(|n| (1 + n % 2, Order::new(&fresh_key()))));
            let posts = orders.iter().map(|(node, order)| order.try_post(cluster.gateway(*node)));
            let responses = futures_util::future::join_all(posts).await;
            responses.into_iter().all(|it| it.is_ok_and(|it| it.status == 201))
        })
        .await;
    });
}
