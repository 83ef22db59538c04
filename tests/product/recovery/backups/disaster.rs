//! The loss of every node, and a restore from S3 that needs no import. Clients retry before and
//! after its last step.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::continuous::{backed_up, fails_with};
use super::{SHORT, fail, succeed};
use crate::access::encryption::{ENCRYPTION, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order};
use crate::support::policy::{admin, policy};
use crate::support::seaweedfs::{CREDENTIALS, SeaweedFs};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

/// The most payments that the load makes through one gateway.
const LOAD_MAX: usize = 60;

/// Serves `GET /KEY`, which finds the payments that `upstream` has made.
async fn lookup_api(upstream: Upstream) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: Request<Incoming>| {
        let state = ["unknown", "paid"][upstream.executions(&request.uri().path()[1..]).min(1)];
        let body = json!({ "payment": { "state": state } }).to_string();
        std::future::ready(Ok::<_, Infallible>(Response::new(body)))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let connection = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(connection, service.clone()));
        }
    });
    address
}

async fn start(upstream: &Upstream, lookups: SocketAddr, url: &str) -> Cluster {
    let operation = format!(
        r#"{SHORT}
[[operation]]
match = "POST /orders"
name = "payments"
[operation.reconcile]
url = "http://{lookups}/{{key}}"
found."/payment/state" = "paid"
not_found."/payment/state" = "unknown"
response = {{ status = 201, body = "/payment" }}
release_after = "1s"
confirmations = 2
rate = 100
"#
    );
    let rules = policy(&["a"], &(admin("ops", "operator") + &operation));
    let gateway = format!("{ENCRYPTION}[backup]\nurl = '{url}'\n");
    let mut cluster = Setup { gateway, ..Setup::new(rules, upstream.address) }.prepare();
    cluster.environment = CREDENTIALS.to_vec();
    write_keys(&cluster, &["ab"]);
    for node in 0..3 {
        cluster.start(node, &[]);
    }
    for node in 0..3 {
        super::await_readiness(&cluster, node, &["\"ready\"", "restore it first"]).await;
    }
    cluster
}

fn payments(count: usize, path: &str) -> Vec<Order> {
    (0..count).map(|_| Order::new(&fresh_key()).path(path)).collect()
}

/// Retries until the payment succeeds.
async fn pay(order: &Order, gateway: SocketAddr) -> HttpResponse {
    loop {
        let response = order.deliver(gateway).await;
        if response.status == 201 {
            return response;
        }
        // On a busy machine, a short lease can end before or during an execution.
        assert!(matches!(response.status.as_u16(), 409 | 502 | 504), "{response:?}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn pay_all(orders: &[Order], cluster: &Cluster) -> Vec<HttpResponse> {
    join_all(orders.iter().enumerate().map(|(at, order)| pay(order, cluster.gateway(at)))).await
}

/// Sends payments that the API makes but does not respond to.
async fn leave_in_flight(tasks: &mut JoinSet<()>, lost: &Cluster, api: &Upstream) -> Vec<Order> {
    let orders = payments(3, "/orders?hold=600000");
    for (node, order) in orders.iter().enumerate() {
        let (sent, gateway) = (order.clone(), lost.gateway(node));
        tasks.spawn(async move { while sent.try_post(gateway).await.is_ok_and(is_refusal) {} });
        until("the payment is made", || async { api.executions(&order.key) == 1 }).await;
    }
    orders
}

fn is_refusal(response: HttpResponse) -> bool {
    matches!(response.status.as_u16(), 502 | 503) || response.code() == "key-in-progress"
}

#[test]
#[ignore = "needs SeaweedFS"]
fn payments_resume_by_themselves_after_a_restore_from_s3() {
    run(async {
        let s3 = SeaweedFs::start().await;
        let (api, url) = (Upstream::start().await, s3.url("eu/payments"));
        let lookups = lookup_api(api.clone()).await;
        let mut lost = start(&api, lookups, &url).await;
        let early = payments(6, "/orders");
        let responses = pay_all(&early, &lost).await;
        let (mut tasks, load) = (JoinSet::new(), Arc::new(Mutex::new(Vec::new())));
        for node in 0..3 {
            let (gateway, load) = (lost.gateway(node), Arc::clone(&load));
            tasks.spawn(async move {
                for order in payments(LOAD_MAX, "/orders") {
                    load.lock().unwrap().push(order.clone());
                    drop(order.try_post(gateway).await);
                    tokio::time::sleep(Duration::from_millis(150)).await;
                }
            });
        }
        let mut others = leave_in_flight(&mut tasks, &lost, &api).await;
        backed_up(&lost).await;

        // The backup can have nothing that follows.
        s3.signal(Signal::SIGSTOP);
        let late = payments(6, "/orders");
        pay_all(&late, &lost).await;
        others.extend(leave_in_flight(&mut tasks, &lost, &api).await);
        (0..3).for_each(|node| lost.kill(node));
        tasks.shutdown().await;
        drop(lost);
        s3.signal(Signal::SIGCONT);

        let mut restored = start(&api, lookups, &url).await;
        fails_with(&restored, "holds a backup of another cluster").await;
        let source = succeed(&restored, &format!("restore {url}")).await;
        for (replay, first) in pay_all(&early, &restored).await.iter().zip(responses) {
            assert!(replay.is_replay() && replay.body == first.body, "{replay:?}");
        }
        let new = payments(6, "/orders");
        assert!(pay(&late[0], restored.gateway(0)).await.is_replay());
        for order in [&late[1], &new[0]] {
            order.deliver(restored.gateway(0)).await;
        }
        let end = format!("cluster end-quarantine --reason done --api {}", restored.api(0));
        until("the drain period is over", || async { restored.cli(&end).await.is_ok() }).await;
        let all = [early, late, new, others, load.lock().unwrap().clone()].concat();
        pay_all(&all, &restored).await;
        for order in &all {
            assert_eq!(api.executions(&order.key), 1, "{order:?}");
        }
        assert_eq!(api.ledger().len(), all.len());

        backed_up(&restored).await;
        let copy = s3.url("copy");
        succeed(&restored, &format!("backup {copy}")).await;
        for url in [&url, &copy] {
            let own = succeed(&restored, &format!("restore {url} --check")).await;
            assert_ne!(own["cluster_id"], source["cluster_id"]);
            assert_eq!(own["records"], all.len());
        }
        restored.environment[1].1 = "wrong";
        fail(&restored, &format!("restore {url} --check"), &["SignatureDoesNotMatch"]).await;
    });
}
