//! Replacing a dead node under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::Router;
use axum::routing::{get, post};
use http::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::replication::leadership::cluster_command;
use crate::support::cluster::Setup;
use crate::support::http::{Order, send};
use crate::support::policy::{admin, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

#[test]
fn removed_node_finishes_its_requests_in_flight() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let fourth = cluster.add_slot();
        cluster.start(fourth, &[]);
        let (region, peer) = ("--region eu-west --wait 60s", cluster.nodes[fourth].peer);
        let add = format!("add-node --id 4 --addr {peer} {region}");
        let (code, _, error) = cluster_command(cluster.api(0), "ops", &add).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        cluster.node_ready(fourth).await;

        let key = fresh_key();
        let slow = Order::new(&key).path("/orders?hold=4000");
        let gateway = cluster.gateway(fourth);
        let request = tokio::spawn(async move { slow.try_post(gateway).await });
        until("it runs", async || upstream.executions(&key) == 1).await;
        let remove = "remove-node --id 4 --wait 60s";
        let (code, _, error) = cluster_command(cluster.api(0), "ops", remove).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        let response = request.await.unwrap().unwrap();
        assert_eq!(response.status, 201, "{}", response.text());
        cluster.ended(fourth).await;
        let retry = Order::new(&key).path("/orders?hold=4000").post(cluster.gateway(0)).await;
        assert!(retry.is_replay(), "{}", retry.text());
    });
}

#[test]
fn a_dead_node_is_replaced_while_requests_go_on() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let order = Order::new(&fresh_key());
        let first = order.try_post(cluster.gateway(0)).await.unwrap();
        assert_eq!(first.status, 201, "{}", first.text());

        cluster.kill(2);
        let (stop, responded) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let load = tokio::spawn({
            let (gateways, stop) = ([cluster.gateway(0), cluster.gateway(1)], stop.clone());
            let responded = responded.clone();
            async move {
                while !stop.load(Ordering::Relaxed) {
                    let count = responded.fetch_add(1, Ordering::Relaxed);
                    let response = Order::new(&fresh_key()).try_post(gateways[count % 2]).await;
                    let response = response.unwrap();
                    // For a moment the shards that the dead node led have no leader.
                    assert!([201, 503].contains(&response.status.as_u16()), "{}", response.text());
                }
            }
        });
        let fourth = cluster.add_slot();
        cluster.start(fourth, &[]);
        let add = format!("add-node --id 4 --addr {} --region eu-west", cluster.nodes[fourth].peer);
        let (code, _, error) = cluster_command(cluster.api(0), "ops", &add).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        let remove = "remove-node --id 3 --wait 60s";
        let (code, said, error) = cluster_command(cluster.api(1), "ops", remove).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        assert!(said.starts_with("node 3 is removed"), "{said}");
        let (code, _, error) = cluster_command(cluster.api(1), "ops", "remove-node --id 9").await;
        assert!(code == Some(1) && error.contains("the cluster has no node 9"), "{error}");
        stop.store(true, Ordering::Relaxed);
        load.await.unwrap();

        cluster.node_ready(fourth).await;
        let retry = order.try_post(cluster.gateway(fourth)).await.unwrap();
        assert_eq!((retry.status, retry.text()), (first.status, first.text()));
        assert!(retry.is_replay());
        // A removed node learns of its removal when it restarts.
        cluster.start(2, &[]);
        cluster.ended(2).await;
        let log = cluster.log(2);
        assert!(log.contains("node 3 was removed from the cluster"), "{log}");
    });
}

#[test]
fn node_that_removes_itself_reports_completion() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let remove = "remove-node --id 3 --wait 60s";
        let (code, said, error) = cluster_command(cluster.api(2), "ops", remove).await;
        assert_eq!((code, error.as_str()), (Some(0), ""));
        assert!(said.starts_with("node 3 is removed"), "{said}");
        cluster.ended(2).await;
    });
}

#[test]
fn removed_node_gives_its_supervisor_no_reason_to_restart_it() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::new(policy, upstream.address).start().await;
        let remove = format!("cluster remove-node --id 3 --wait 60s --api {}", cluster.api(0));
        cluster.cli(&remove).await.unwrap();
        assert_eq!(cluster.ended(2).await.code(), Some(0));

        cluster.start(2, &["--idle-when-removed"]);
        until("it idles", async || cluster.log(2).contains("idle until stopped")).await;
        let get = async |path| send(cluster.api(2), Method::GET, path, &[], "").await.unwrap();
        assert_eq!(get("/healthz").await.status, 200);
        let ready = get("/readyz/traffic").await;
        assert!(ready.status == 503 && ready.text().contains("node 3 was removed"), "{ready:?}");
        assert_eq!(cluster.stop(2).await, Some(0));
    });
}

/// The gateway would forward the admin call, and the upstream's response could look like success.
#[test]
fn admin_command_on_the_gateway_port_reports_the_wrong_port() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(policy, upstream.address).start().await;
        for request in ["remove-node --id 1", "remove-node --id 1 --wait 1s", "status"] {
            let (code, said, error) = cluster_command(cluster.gateway(0), "ops", request).await;
            assert_eq!((code, said.as_str()), (Some(1), ""));
            assert!(error.contains("is it the gateway's port?"), "{error}");
        }
    });
}

#[test]
fn joins_and_backups_work_after_every_configured_peer_has_left() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let mut cluster = Setup::single(policy, upstream.address).start().await;
        let order = Order::new(&fresh_key());
        assert_eq!(order.deliver(cluster.gateway(0)).await.status, 201);
        // Every process file lists only node 1, which leaves before node 3 is started.
        for id in [2, 3] {
            let index = cluster.add_slot();
            cluster.start(index, &[]);
            let (peer, api) = (cluster.nodes[index].peer, cluster.api(index - 1));
            let add = format!("add-node --id {id} --addr {peer} --region eu-west --wait 60s");
            let (code, _, error) = cluster_command(api, "ops", &add).await;
            assert_eq!((code, error.as_str()), (Some(0), ""));
            cluster.node_ready(index).await;
            if id == 2 {
                let remove = "remove-node --id 1 --wait 60s";
                let (code, _, error) = cluster_command(cluster.api(1), "ops", remove).await;
                assert_eq!((code, error.as_str()), (Some(0), ""));
                cluster.ended(0).await;
            }
        }
        assert!(order.deliver(cluster.gateway(2)).await.is_replay());
        let said = cluster.cli("cluster backup copy --config 3.toml").await.unwrap();
        assert!(said.contains("1 record"), "{said}");
    });
}

#[test]
fn waiting_command_outlasts_stale_health_reports_but_not_a_lasting_fault() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], &admin("ops", "operator"));
        let cluster = Setup::single(policy, upstream.address).start().await;
        let (_, healthy, _) = cluster_command(cluster.api(0), "ops", "status --json").await;
        let healthy: Value = serde_json::from_str(&healthy).unwrap();

        for (faulty_reports, expected) in [(2, json!([])), (usize::MAX, json!([0]))] {
            let polls = Arc::new(AtomicUsize::new(0));
            let mut status = healthy.clone();
            let report = move || async move {
                if polls.fetch_add(1, Ordering::SeqCst) < faulty_reports {
                    status["healing"]["under_replicated"] = json!([0]);
                }
                status.to_string()
            };
            let routes = Router::new()
                .route("/healthz", get(r#"{"status":"alive"}"#))
                .route("/v1/admin/cluster", get(report))
                .route("/v1/admin/cluster/add-node", post("{}"));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let api = listener.local_addr().unwrap();
            tokio::spawn(axum::serve(listener, routes).into_future());

            let add = "add-node --id 1 --addr 127.0.0.1:1 --region r --wait 1h --json";
            let (code, output, error) = cluster_command(api, "ops", add).await;
            assert_eq!(code, Some(0), "{error}");
            let last: Value = serde_json::from_str(&output).unwrap();
            assert_eq!(last["healing"]["under_replicated"], expected);
        }
    });
}
