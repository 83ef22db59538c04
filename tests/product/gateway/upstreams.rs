//! Rolling restarts of two Express replicas under load.

use std::cell::Cell;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use http::Method;
use tokio::sync::RwLock;

use crate::support::app::App;
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order, send};
use crate::support::policy::policy;
use crate::support::{fresh_key, run, tools, until};

const CLIENTS: usize = 8;
const RESTARTS: usize = 6;

pub(crate) async fn express(ledger: &Path) -> App {
    let mut command = Command::new("node");
    command.env("NODE_PATH", tools::node("express")).arg(tools::app("express").join("app.js"));
    let app = App::start(|address| {
        command.args([address.ip().to_string(), address.port().to_string()]).arg(ledger);
        command
    });
    app.await
}

async fn get(address: SocketAddr, path: &str) -> HttpResponse {
    send(address, Method::GET, path, &[], "").await.unwrap()
}

/// Fails a replica's health check and waits until the gateway has noticed.
async fn drain(cluster: &Cluster, replica: SocketAddr) {
    send(replica, Method::POST, "/drain", &[], "").await.unwrap();
    let zero = format!("replica=\"http://{replica}/\"}} 0");
    let is_unhealthy =
        |line: &str| line.starts_with("oncegate_gateway_upstream_healthy") && line.ends_with(&zero);
    until("the replica is unhealthy", || async {
        get(cluster.api(0), "/metrics").await.text().lines().any(is_unhealthy)
    })
    .await;
}

/// Checks that no key runs twice, and returns the number of indeterminate keys.
async fn rolling_restarts(drains: bool) -> usize {
    let ledger = tempfile::NamedTempFile::new().unwrap();
    let mut replicas = [express(ledger.path()).await, express(ledger.path()).await];
    let urls = replicas.each_ref().map(|replica| format!("http://{}", replica.address));
    let check = "health_check = { path = '/healthz', interval = '100ms', timeout = '30s' }";
    let mut cluster = Setup::single(policy(&["a"], ""), replicas[0].address).prepare();
    cluster.start_with_upstreams(
        0,
        &format!("upstream = {urls:?}\n{}", if drains { check } else { "" }),
    );
    cluster.ready().await;
    let (done, in_flight) = (Cell::new(false), RwLock::new(()));
    let client = |_| async {
        let mut results = Vec::new();
        while !done.get() {
            let (_request, order) = (in_flight.read().await, Order::new(&fresh_key()));
            results.push((order.post(cluster.gateway(0)).await, order));
        }
        results
    };
    let restarts = async {
        for round in 0..RESTARTS {
            for replica in &replicas {
                let serves =
                    || async { get(replica.address, "/served").await.json().as_u64() > Some(20) };
                until("both replicas serve", serves).await;
            }
            if drains {
                drain(&cluster, replicas[round % 2].address).await;
                // Stands in for the grace period: earlier requests have reached their replica.
                drop(in_flight.write().await);
            }
            replicas[round % 2].restart().await;
        }
        done.set(true);
    };
    let (results, ()) = tokio::join!(join_all((0..CLIENTS).map(client)), restarts);
    verify(&cluster, &results.concat(), ledger.path()).await
}

async fn verify(cluster: &Cluster, results: &[(HttpResponse, Order)], ledger: &Path) -> usize {
    let mut indeterminate = 0;
    for (first, order) in results {
        let retry = order.post(cluster.gateway(0)).await;
        if first.status == 201 {
            assert!(retry.is_replay() && retry.json()["key"] == order.key, "{retry:?}");
        } else {
            assert_eq!([first.code(), retry.code()], ["outcome-unknown", "outcome-indeterminate"]);
            indeterminate += 1;
        }
    }
    let ledger = std::fs::read_to_string(ledger).unwrap();
    let executed: HashSet<_> = ledger.lines().collect();
    assert_eq!(executed.len(), ledger.lines().count(), "a key ran twice");
    assert!(executed.len() + indeterminate >= results.len());
    println!("{RESTARTS} restarts: {indeterminate} of {} keys indeterminate", results.len());
    indeterminate
}

#[test]
#[ignore = "needs Express"]
fn rolling_restarts_run_no_key_twice() {
    run(async {
        // Only a request that arrives while the server closes its sockets can be lost.
        let indeterminate = rolling_restarts(false).await;
        assert!(indeterminate <= CLIENTS * RESTARTS);
    });
}

#[test]
#[ignore = "needs Express"]
fn rolling_restarts_with_a_health_check_leave_no_key_indeterminate() {
    run(async {
        let indeterminate = rolling_restarts(true).await;
        assert_eq!(indeterminate, 0);
    });
}
