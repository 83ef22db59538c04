//! `respond = "early"` and `wait`, and the page that a browser gets without them.

use std::fs::File;
use std::sync::{Arc, Barrier};

use ::http::Response;
use nix::sys::signal::{Signal, kill};
use tokio::net::TcpStream;
use tokio::task::block_in_place;

use crate::support::cluster::{Cluster, Node, Setup};
use crate::support::console::Scenario;
use crate::support::http::Order;
use crate::support::policy::policy;
use crate::support::upstream::{Reply, Upstream, whole};
use crate::support::{run, until};

fn paid() -> Reply {
    Response::builder().header("idempotency-journal", "complete").body(whole("paid")).unwrap()
}

/// Sends an order whose completion cannot be written until the returned file is dropped.
async fn early_response(cluster: &Cluster, upstream: &Upstream, key: &str) -> File {
    let gate = Arc::new(Barrier::new(2));
    let held = Arc::clone(&gate);
    upstream.on("/orders", move |_, _| {
        block_in_place(|| held.wait());
        paid()
    });
    let (order, gateway) = (Order::new(key), cluster.gateway(0));
    let response = tokio::spawn(async move { order.deliver(gateway).await });
    until("the order executes", || async { upstream.executions(key) == 1 }).await;
    let hung = cluster.hang_log(0);
    gate.wait();
    assert_eq!(response.await.unwrap().text(), "paid");
    hung
}

#[test]
fn early_response_survives_a_shutdown_and_is_indeterminate_after_a_crash() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], "[defaults]\nrespond = 'early'\n");
        let mut setup = Setup::single(policy, upstream.address);
        setup.gateway = "finish_within = '60s'\n".into();
        let mut cluster = setup.start().await;
        let gateway = cluster.gateway(0);

        let hung = early_response(&cluster, &upstream, "stopped").await;
        kill(cluster.nodes[0].pid(), Signal::SIGTERM).unwrap();
        until("the listener closes", || async { TcpStream::connect(gateway).await.is_err() }).await;
        drop(hung);
        cluster.ended(0).await;
        cluster.start(0, &[]);
        cluster.ready().await;
        assert!(Order::new("stopped").deliver(gateway).await.is_replay());

        let hung = early_response(&cluster, &upstream, "crashed").await;
        cluster.kill(0);
        drop(hung);
        cluster.start(0, &[]);
        cluster.ready().await;
        until("the lease ends", || async {
            Order::new("crashed").deliver(gateway).await.code() == "outcome-indeterminate"
        })
        .await;
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn early_response_of_a_finished_journal_is_rebuilt_after_a_crash() {
    run(async {
        let upstream = Upstream::start().await;
        let orders = "[[operation]]\nmatch = 'POST /orders'\non_unknown = 'resume'\n\
                      journal = 'always'\nrespond = 'early'\n";
        let mut cluster = Setup::single(policy(&["a"], orders), upstream.address).start().await;
        let hung = early_response(&cluster, &upstream, "k").await;
        cluster.kill(0);
        drop(hung);
        upstream.on("/orders", |_, _| paid());
        cluster.start(0, &[]);
        cluster.ready().await;
        let retry = async || Order::new("k").deliver(cluster.gateway(0)).await;
        until("a retry resumes", async || retry().await.text() == "paid").await;
        assert!(retry().await.is_replay());
        assert_eq!(upstream.executions("k"), 2);
    });
}

#[test]
fn duplicates_at_every_node_wait_for_one_execution() {
    run(async {
        let upstream = Upstream::start().await;
        let policy = policy(&["a"], "[defaults]\nwait = '30s'\nrespond = 'early'\n");
        let cluster = Setup::new(policy, upstream.address).start().await;
        let order = Order::new("k").path("/orders?hold=1000");
        let all = (0..9).map(|node| order.deliver(cluster.gateway(node)));
        for response in futures_util::future::join_all(all).await {
            assert_eq!(response.text(), r#"{"n":1}"#);
        }
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
#[ignore = "needs Chromium"]
fn form_submitted_twice_in_chromium_runs_once() {
    run(async {
        let scenario = Scenario::find("forms.cjs");
        let forms = "[defaults]\ntenant = 'guests'\nkey_from = ['form:key']\n\
                     [[operation]]\nmatch = 'POST /pay-and-wait'\nwait = '30s'\n";
        let upstream = Node::reserve().gateway;
        let cluster = Setup::single(policy(&[], forms), upstream).start().await;
        scenario.run(&[cluster.gateway(0), upstream]).await;
    });
}
