//! Several standalone gateways in front of one cluster.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};

use futures_util::future::join_all;
use http::Method;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{Order, claims, send};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// A running gateway, killed on drop.
pub(crate) struct Gateway {
    pub(crate) listen: SocketAddr,
    pub(crate) api: SocketAddr,
    pub(crate) process: Child,
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // The test may have stopped it already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Gateway {
    /// Starts one in the region of the first node, in front of `upstream`.
    pub(crate) async fn start(cluster: &Cluster, upstream: &Upstream, name: &str) -> Self {
        Self::start_with(cluster, upstream, name, "").await
    }

    /// Like [`Gateway::start`], with `more` appended to its configuration.
    pub(crate) async fn start_with(
        cluster: &Cluster,
        upstream: &Upstream,
        name: &str,
        more: &str,
    ) -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [listen, api] = listeners.map(|listener| listener.local_addr().unwrap());
        let peer = |(id, addr)| format!("{{ id = {id}, addr = \"{addr}\" }}, ");
        let peers: String = (1..).zip(cluster.peers(0)).map(peer).collect();
        let first = fs::read_to_string(cluster.folder.path().join("1.toml")).unwrap();
        let shards = first.lines().find(|line| line.starts_with("shards = ")).unwrap_or_default();
        let text = format!(
            "[cluster]\nname = \"test\"\nsecret_file = \"cluster.secret\"\npeers = [{peers}]\n\
             {shards}\npolicy = \"policy.toml\"\n[api]\nlisten = \"{api}\"\n\
             [gateway]\nlisten = \"{listen}\"\nupstream = \"http://{}\"\nregion = \"eu-west\"\n",
            upstream.address
        );
        let file = cluster.folder.path().join(format!("{name}.toml"));
        fs::write(&file, text + more).unwrap();
        let log = File::create(cluster.folder.path().join(format!("{name}.log"))).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.arg("gateway").arg("--config").arg(&file).stdin(Stdio::null());
        let process = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let gateway = Self { listen, api, process };
        until("the gateway is ready", || gateway.responses("/readyz", 200)).await;
        gateway
    }

    pub(crate) async fn responses(&self, path: &str, status: u16) -> bool {
        let response = send(self.api, Method::GET, path, &[], "").await;
        response.is_ok_and(|response| response.status == status)
    }
}

async fn start() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    // The nodes have no gateway of their own.
    let mut setup = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address);
    setup.upstream = None;
    (setup.start().await, upstream)
}

#[test]
fn standalone_gateways_share_one_cluster() {
    run(async {
        let (cluster, upstream) = start().await;
        let one = Gateway::start(&cluster, &upstream, "one").await;
        let other = Gateway::start(&cluster, &upstream, "other").await;
        let order = Order::new(&fresh_key());
        let (first, second) = tokio::join!(order.post(one.listen), order.post(other.listen));
        let statuses = [first.status.as_u16(), second.status.as_u16()];
        assert!(statuses.contains(&201), "{first:?} {second:?}");
        assert_eq!(upstream.executions(&order.key), 1);
        for gateway in [&one, &other] {
            until("a repeat is a replay", || async {
                order.post(gateway.listen).await.is_replay()
            })
            .await;
            let changed = order.clone().body("{}").post(gateway.listen).await;
            assert_eq!(changed.code(), "key-reused");
        }
        let claim =
            json!({ "operation": "charge", "key": "k", "attempt": "1", "fingerprint": "f" });
        let granted = claims(one.api, "a", "/v1/claims", &claim).await.unwrap();
        assert_eq!(granted.status, 201, "{}", granted.text());
        let again =
            json!({ "operation": "charge", "key": "k", "attempt": "2", "fingerprint": "f" });
        let refused = claims(other.api, "a", "/v1/claims", &again).await.unwrap();
        assert_eq!(refused.code(), "key-in-progress");
    });
}

#[test]
fn nodes_may_die_behind_a_gateway_and_without_a_majority_nothing_runs() {
    run(async {
        let (mut cluster, upstream) = start().await;
        let mut gateway = Gateway::start(&cluster, &upstream, "one").await;
        let orders: Vec<_> = (0..12).map(|_| Order::new(&fresh_key())).collect();
        cluster.kill(0);
        for order in &orders {
            assert_eq!(order.post(gateway.listen).await.status, 201);
        }
        cluster.kill(1);
        until("the gateway sees that there is no majority", || gateway.responses("/readyz", 503))
            .await;
        let late = Order::new(&fresh_key());
        let response = late.try_post(gateway.listen).await.unwrap();
        assert_eq!(response.code(), "shard-unavailable", "{}", response.text());
        assert_eq!(response.json()["executed"], "no");
        assert_eq!(upstream.executions(&late.key), 0);
        for node in [0, 1] {
            cluster.start(node, &[]);
        }
        until("there is a majority again", || gateway.responses("/readyz", 200)).await;
        for order in &orders {
            assert!(order.post(gateway.listen).await.is_replay());
            assert_eq!(upstream.executions(&order.key), 1);
        }

        // A graceful shutdown finishes requests in flight.
        let slow = Order::new(&fresh_key()).path("/orders?hold=1000");
        let listen = gateway.listen;
        let running = tokio::spawn({
            let slow = slow.clone();
            async move { slow.try_post(listen).await }
        });
        until("it runs", || std::future::ready(upstream.executions(&slow.key) == 1)).await;
        kill(Pid::from_raw(gateway.process.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
        assert_eq!(running.await.unwrap().unwrap().status, 201);
        let ended = tokio::task::spawn_blocking(move || gateway.process.wait().unwrap().code());
        assert_eq!(ended.await.unwrap(), Some(0));
    });
}

/// Asserts that a gateway without a reachable majority rejects `order`. The tests of
/// `execution` check its timeout in simulated time.
async fn assert_rejected(order: &Order, gateway: SocketAddr) {
    let response = order.try_post(gateway).await.unwrap();
    assert_eq!(response.code(), "shard-unavailable", "{}", response.text());
    assert_eq!(response.json()["executed"], "no");
    assert!(response.header("retry-after").is_some());
}

/// The same check for the claims API.
async fn assert_claim_rejected(key: &str, api: SocketAddr) {
    let claim = json!({ "operation": "charge", "key": key, "attempt": "1", "fingerprint": "f" });
    let response = claims(api, "a", "/v1/claims", &claim).await.unwrap();
    assert_eq!(response.code(), "shard-unavailable", "{}", response.text());
}

#[test]
fn a_region_that_is_cut_off_says_so_and_runs_nothing() {
    run(async {
        let upstream = Upstream::start().await;
        let mut setup = Setup::new(policy(&["a"], SHORT_LEASES), upstream.address);
        setup.links = true;
        let cluster = setup.start().await;
        let gateway = Gateway::start(&cluster, &upstream, "one").await;
        let warm = Order::new(&fresh_key());
        for listen in [gateway.listen, cluster.gateway(0)] {
            assert_eq!(warm.post(listen).await.status, 201);
        }

        // Check both before and after the connections time out. The isolated node leads some
        // shards.
        cluster.links().cut(0);
        let listens = [gateway.listen, cluster.gateway(0)];
        let orders: Vec<_> = (0..8).map(|_| Order::new(&fresh_key())).collect();
        for _ in 0..3 {
            let result = orders.iter().zip(listens.iter().cycle());
            let result = join_all(result.map(|(order, listen)| assert_rejected(order, *listen)));
            let keys = [fresh_key(), fresh_key()];
            let apis = keys.iter().zip([gateway.api, cluster.api(0)]);
            let claims = join_all(apis.map(|(key, api)| assert_claim_rejected(key, api)));
            tokio::join!(result, claims);
        }
        assert_eq!(upstream.ledger().len(), 1, "only what came before the cut");
        until("the rest of the cluster goes on", || async {
            Order::new(&fresh_key()).try_post(cluster.gateway(1)).await.unwrap().status == 201
        })
        .await;

        // Claims made during the partition are released, so every key eventually becomes free.
        cluster.links().heal(0);
        for order in &orders {
            until("the key is free", || async {
                order.try_post(cluster.gateway(1)).await.unwrap().status == 201
            })
            .await;
            assert_eq!(upstream.executions(&order.key), 1);
        }
    });
}

#[test]
fn gateway_that_outlives_its_cluster_is_unready_until_the_new_one_is_restored() {
    run(async {
        for nodes in [1, 3] {
            let upstream = Upstream::start().await;
            let setup = Setup { nodes, ..Setup::new(policy(&["a"], ""), upstream.address) };
            let mut cluster = setup.start().await;
            let mut gateway = Gateway::start(&cluster, &upstream, "gateway").await;
            let order = Order::new(&fresh_key());
            assert_eq!(order.deliver(gateway.listen).await.status, 201);
            cluster.cli("cluster backup backup --config 1.toml").await.unwrap();

            (0..nodes).for_each(|node| cluster.kill(node));
            fs::remove_dir_all(cluster.folder.path().join("data")).unwrap();
            (0..nodes).for_each(|node| cluster.start(node, &[]));
            cluster.ready().await;
            for path in ["/readyz", "/readyz/traffic"] {
                until("the gateway reports the replacement", || async {
                    let response = send(gateway.api, Method::GET, path, &[], "").await.unwrap();
                    response.status == 503 && response.text().contains("a new cluster has replaced")
                })
                .await;
            }
            assert_eq!(order.try_post(gateway.listen).await.unwrap().status, 503);

            cluster.cli("cluster restore backup --config 1.toml").await.unwrap();
            until("the gateway has joined", || gateway.responses("/readyz/traffic", 200)).await;
            assert!(order.deliver(gateway.listen).await.is_replay());
            assert_eq!(upstream.executions(&order.key), 1);
            assert_eq!(gateway.process.try_wait().unwrap(), None);
        }
    });
}

#[test]
fn gateways_that_restart_without_a_majority_serve_reads() {
    run(async {
        let upstream = Upstream::start().await;
        let auth =
            format!("{}caller_header = 'X-User'\n", crate::integrations::load_balancers::AUTH);
        let mut cluster = Setup::new(policy(&["a"], &auth), upstream.address).start().await;
        let mut gateway = Gateway::start(&cluster, &upstream, "edge").await;
        let (config, edge) = (cluster.folder.path().join("edge.toml"), gateway.listen);
        until("it is saved", async || config.with_extension("last-policy.json").exists()).await;
        let headers = [("x-tenant", "a"), ("x-gateway-secret", "hello"), ("x-user", "ann")];
        let status = async |address, method| {
            send(address, method, "/orders", &headers, "").await.map_or(0, |it| it.status.as_u16())
        };
        let names_caller = async || {
            send(edge, Method::GET, "/", &headers, "").await.unwrap().header("x-user").is_some()
        };

        (0..3).for_each(|node| cluster.kill(node));
        gateway.process.kill().unwrap();
        gateway.process.wait().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
        command.args(["gateway", "--config"]).arg(config).stderr(Stdio::null());
        gateway.process = command.spawn().unwrap();
        until("reads flow", async || status(edge, Method::GET).await == 200).await;
        assert!(!names_caller().await);
        for method in [Method::POST, Method::PUT, Method::DELETE] {
            assert_eq!(status(edge, method).await, 503);
        }

        cluster.start(0, &[]);
        until("the node serves", async || status(cluster.gateway(0), Method::GET).await == 200)
            .await;
        (1..3).for_each(|node| cluster.start(node, &[]));
        until("writes flow", async || status(edge, Method::PUT).await / 100 == 2).await;
        assert!(names_caller().await);
    });
}
