//! SIGHUP and lost log output never end a server; SIGTERM always does.

use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::replication::standalone_gateways::Gateway;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

async fn prepare() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    (Setup::single(policy(&["a"], ""), upstream.address).prepare(), upstream)
}

/// Sends SIGHUP while a request is in flight, and asserts that it completes and is replayed.
async fn assert_survives_sighup(pid: Pid, gateway: std::net::SocketAddr, upstream: &Upstream) {
    let order = Order::new(&fresh_key()).path("/orders?hold=1000");
    let (response, ()) = tokio::join!(order.post(gateway), async {
        until("the request runs", async || upstream.executions(&order.key) == 1).await;
        kill(pid, Signal::SIGHUP).unwrap();
    });
    assert_eq!(response.status, 201);
    assert!(order.post(gateway).await.is_replay());
}

#[test]
fn sighup_ends_neither_a_node_nor_a_gateway() {
    run(async {
        let (mut cluster, upstream) = prepare().await;
        cluster.start(0, &[]);
        cluster.ready().await;
        assert_survives_sighup(cluster.nodes[0].pid(), cluster.gateway(0), &upstream).await;
        let gateway = Gateway::start(&cluster, &upstream, "gateway").await;
        let pid = Pid::from_raw(gateway.process.id().try_into().unwrap());
        assert_survives_sighup(pid, gateway.listen, &upstream).await;
        assert_eq!(cluster.stop(0).await, Some(0));
    });
}

#[test]
fn serve_and_dev_survive_a_hangup_with_closed_output() {
    run(async {
        let (mut cluster, upstream) = prepare().await;
        let (listen, api, target) = (cluster.gateway(0), cluster.api(0), upstream.address);
        let dev = format!("dev --nodes 1 --listen {listen} --api {api} --upstream http://{target}");
        for arguments in ["serve --config 1.toml", &dev] {
            let (reader, closed) = std::io::pipe().unwrap();
            drop(reader);
            let mut command = Command::new(env!("CARGO_BIN_EXE_oncegate"));
            command.args(arguments.split(' ')).args(["--policy=policy.toml", "--log-level=debug"]);
            command.stdin(Stdio::null()).stdout(closed.try_clone().unwrap()).stderr(closed);
            cluster.start_command(0, &mut command);
            cluster.ready().await;
            assert_survives_sighup(cluster.nodes[0].pid(), listen, &upstream).await;
            assert_eq!(cluster.stop(0).await, Some(0));
        }
    });
}

#[test]
fn sigterm_lets_a_slow_request_finish() {
    run(async {
        let (mut cluster, upstream) = prepare().await;
        cluster.start(0, &[]);
        cluster.ready().await;
        let order = Order::new("k").path("/orders?hold=10000");
        let gateway = cluster.gateway(0);
        let (response, status) = tokio::join!(order.post(gateway), async {
            until("the request runs", async || upstream.executions("k") == 1).await;
            cluster.stop(0).await
        });
        assert_eq!((response.status.as_u16(), status), (201, Some(0)));
    });
}

#[test]
fn sigterm_ends_a_node_whose_storage_hangs() {
    run(async {
        let upstream = Upstream::start().await;
        let mut setup = Setup::single(policy(&["a"], ""), upstream.address);
        setup.gateway = "finish_within = '6s'\n".to_owned();
        let mut cluster = setup.start().await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.post(cluster.gateway(0)).await.status, 201);
        let hang = cluster.hang_log(0);
        let blocked = Order::new(&fresh_key()).try_post(cluster.gateway(0)).await.unwrap();
        assert_eq!(blocked.status, 503);
        assert_eq!(cluster.stop(0).await, Some(1));
        assert!(cluster.log(0).contains("graceful shutdown timed out"));

        drop(hang);
        cluster.start(0, &[]);
        cluster.ready().await;
        assert!(order.post(cluster.gateway(0)).await.is_replay());
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

/// Cuts the first node off, and lets it abandon claims that it has already sent to their leaders.
async fn isolate_with_abandoned_claims(cluster: &Cluster) {
    cluster.links().cut(0);
    let orders = Vec::from_iter((0..12).map(|_| Order::new(&fresh_key())));
    for response in join_all(orders.iter().map(|order| order.post(cluster.gateway(0)))).await {
        assert_eq!(response.status, 503);
    }
}

async fn start_with_links() -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let setup = Setup { links: true, ..Setup::new(policy(&["a"], ""), upstream.address) };
    (setup.start().await, upstream)
}

#[test]
fn sigterm_does_not_wait_for_a_majority_without_a_response_to_store() {
    run(async {
        let (mut cluster, _upstream) = start_with_links().await;
        isolate_with_abandoned_claims(&cluster).await;

        assert_eq!(cluster.stop(0).await, Some(0));
        let log = cluster.log(0);
        assert!(!log.contains("shutdown aborted"), "it waited for all of finish_within:\n{log}");
    });
}

#[test]
fn sigterm_waits_for_a_majority_with_a_response_to_store() {
    run(async {
        let (mut cluster, upstream) = start_with_links().await;
        let order = Order::new(&fresh_key()).path("/orders?gated");
        tokio::select! {
            response = order.deliver(cluster.gateway(0)) => panic!("{}", response.text()),
            () = until("the request runs", async || upstream.executions(&order.key) == 1) => {}
        }
        isolate_with_abandoned_claims(&cluster).await;
        upstream.release();

        // The abandoned claims alone would end the wait after 5 s.
        kill(cluster.nodes[0].pid(), Signal::SIGTERM).unwrap();
        tokio::time::sleep(Duration::from_secs(7)).await;
        assert!(!cluster.log(0).contains("no response is left to store"));

        cluster.links().heal(0);
        assert!(cluster.ended(0).await.success());
        assert!(order.deliver(cluster.gateway(1)).await.is_replay());
        assert_eq!(upstream.executions(&order.key), 1);
    });
}
