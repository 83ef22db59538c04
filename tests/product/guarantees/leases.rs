//! Crashes, resets and timeouts during an execution fail closed: no key executes twice or stays in
//! progress beyond its lease.

use std::time::Duration;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, Order};
use crate::support::policy::{SHORT_LEASES, policy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run, until};

async fn start(rest: &str) -> (Cluster, Upstream) {
    let upstream = Upstream::start().await;
    let cluster = Setup::new(policy(&["a"], rest), upstream.address).start().await;
    (cluster, upstream)
}

/// Retries until the response is not a transient error.
async fn final_response(order: &Order, cluster: &Cluster, node: usize) -> HttpResponse {
    for _ in 0..300 {
        let response = order.post(cluster.gateway(node)).await;
        if !matches!(response.code().as_str(), "key-in-progress" | "shard-unavailable") {
            return response;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("{} is never settled", order.key);
}

fn assert_indeterminate(response: &HttpResponse) {
    assert_eq!(
        (response.status.as_u16(), response.code().as_str()),
        (409, "outcome-indeterminate")
    );
    let problem = response.json();
    assert_eq!(problem["retryable"], false);
    assert_eq!(problem["executed"], "unknown");
    assert!(problem["type"].as_str().unwrap().ends_with("outcome-indeterminate"));
}

/// Starts a hanging execution on node 1, and kills the node once the upstream has received it.
async fn kill_the_front(cluster: &mut Cluster, upstream: &Upstream, order: &Order) {
    let (posting, gateway) = (order.clone(), cluster.gateway(0));
    let client = tokio::spawn(async move { posting.try_post(gateway).await });
    until("the upstream has executed", || async { upstream.executions(&order.key) == 1 }).await;
    cluster.kill(0);
    assert!(client.await.unwrap().is_err(), "the front node died under its client");
}

/// The lease is separate from retention, so a dead executor does not leave its key in progress for
/// the whole retention. Lease expiry alone must not execute the request again.
#[test]
fn key_fails_closed_soon_after_the_gateway_dies() {
    run(async {
        let (mut cluster, upstream) = start(SHORT_LEASES).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=60000");
        kill_the_front(&mut cluster, &upstream, &order).await;
        let response = final_response(&order, &cluster, 1).await;
        assert_indeterminate(&response);
        for node in [1, 2, 1] {
            assert_indeterminate(&order.post(cluster.gateway(node)).await);
        }
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn request_runs_again_with_an_idempotent_downstream() {
    run(async {
        let rest = format!(
            "{SHORT_LEASES}\non_unknown = \"takeover\"\n\
             downstream = [{{ idempotent = true, retention = \"24h\" }}]\n"
        );
        let (mut cluster, upstream) = start(&rest).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=4000");
        kill_the_front(&mut cluster, &upstream, &order).await;
        let response = final_response(&order, &cluster, 1).await;
        assert_eq!((response.status.as_u16(), response.is_replay()), (201, false));
        let ledger = upstream.ledger();
        assert_eq!(ledger.len(), 2);
        // On a busy machine, a grant may arrive too late and be released unused, skipping an
        // attempt number.
        assert!(ledger[0].attempt == 1 && ledger[1].attempt >= 2, "{ledger:?}");
        assert!(ledger[1].fence > ledger[0].fence, "{ledger:?}");
        assert!(order.post(cluster.gateway(2)).await.is_replay());
    });
}

/// A retention shorter than the execution must not end a running claim.
#[test]
fn retention_counts_from_completion() {
    run(async {
        let rest = "
            [defaults]
            lease = \"10s\"
            max_execution = \"10s\"
            answer_within = \"10s\"
            retention = \"3s\"
            short_retention = true
            retry_budget = { attempts = 1, max_backoff = \"100ms\" }
        ";
        let (cluster, upstream) = start(rest).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=5000");
        let first = tokio::spawn({
            let (order, gateway) = (order.clone(), cluster.gateway(0));
            async move { order.post(gateway).await }
        });
        // Longer than the retention.
        tokio::time::sleep(Duration::from_millis(3_500)).await;
        let second = order.post(cluster.gateway(1)).await;
        assert_eq!((second.status.as_u16(), second.code().as_str()), (409, "key-in-progress"));
        assert_eq!(first.await.unwrap().status, 201);
        assert!(order.post(cluster.gateway(1)).await.is_replay(), "its time begins only now");
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

/// Releasing the key after a storage failure would execute the request again.
#[test]
fn outcome_is_kept_when_it_cannot_be_stored_at_once() {
    run(async {
        let (mut cluster, upstream) = start(SHORT_LEASES).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=1500");
        let client = tokio::spawn({
            let (order, gateway) = (order.clone(), cluster.gateway(0));
            async move { order.post(gateway).await }
        });
        until("the upstream has executed", || async { upstream.executions(&order.key) == 1 }).await;
        cluster.kill(1);
        cluster.kill(2);
        let response = client.await.unwrap();
        let said = (response.status.as_u16(), response.code());
        assert!(
            matches!((said.0, said.1.as_str()), (504, "outcome-unknown" | "outcome-pending")),
            "{response:?}"
        );
        cluster.start(1, &[]);
        cluster.start(2, &[]);
        cluster.ready().await;
        let again = final_response(&order, &cluster, 1).await;
        if again.status == 201 {
            assert!(again.is_replay(), "{again:?}");
        } else {
            assert_indeterminate(&again);
        }
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn client_disconnect_does_not_cancel_the_execution() {
    run(async {
        let (cluster, upstream) = start(SHORT_LEASES).await;
        let order = Order::new(&fresh_key()).path("/orders?delay=2000");
        order.post_and_leave(cluster.gateway(0), Duration::from_millis(500)).await;
        let again = final_response(&order, &cluster, 0).await;
        assert!(again.status == 201 && again.is_replay(), "{again:?}");
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn upstream_reset_after_the_work_does_not_free_the_key() {
    run(async {
        let (cluster, upstream) = start(SHORT_LEASES).await;
        let order = Order::new(&fresh_key()).path("/orders?drop=after");
        let first = order.post(cluster.gateway(0)).await;
        assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
        assert_eq!(first.json()["executed"], "unknown");
        assert_indeterminate(&final_response(&order, &cluster, 1).await);
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

/// A timeout does not show that the request was not executed.
#[test]
fn time_out_is_neither_replayed_nor_run_again() {
    run(async {
        let rest = "
            [defaults]
            lease = \"2s\"
            answer_within = \"2s\"
            max_execution = \"2s\"
        ";
        let (cluster, upstream) = start(rest).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=60000");
        let first = order.post(cluster.gateway(0)).await;
        assert_eq!(first.status, 504, "{first:?}");
        assert!(matches!(first.code().as_str(), "outcome-unknown" | "outcome-pending"));
        assert_indeterminate(&final_response(&order, &cluster, 1).await);
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn response_after_the_client_timeout_is_stored() {
    run(async {
        let rest = "
            [defaults]
            lease = \"5s\"
            answer_within = \"1s\"
            max_execution = \"10s\"
        ";
        let (cluster, upstream) = start(rest).await;
        let order = Order::new(&fresh_key()).path("/orders?hold=2000");
        let first = order.post(cluster.gateway(0)).await;
        assert_eq!((first.status.as_u16(), first.code().as_str()), (504, "outcome-pending"));
        let again = final_response(&order, &cluster, 1).await;
        assert!(again.status == 201 && again.is_replay(), "{again:?}");
        assert_eq!(upstream.executions(&order.key), 1);
    });
}

#[test]
fn no_resend_on_dead_keepalive() {
    run(async {
        let (cluster, upstream) = start(SHORT_LEASES).await;
        for _ in 0..10 {
            // Leaves an idle connection in the gateway's pool.
            let kept = Order::new(&fresh_key());
            assert_eq!(kept.post(cluster.gateway(0)).await.status, 201);
            // Reuses that connection. The upstream reads the request, executes it and closes.
            let order = Order::new(&fresh_key()).path("/orders?drop=after");
            let first = order.post(cluster.gateway(0)).await;
            assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
            assert_eq!(upstream.executions(&order.key), 1);
            // The gateway cannot distinguish a close before execution, so it does not resend then
            // either.
            let order = Order::new(&fresh_key()).path("/orders?drop=before");
            let first = order.post(cluster.gateway(0)).await;
            assert_eq!((first.status.as_u16(), first.code().as_str()), (502, "outcome-unknown"));
            assert_eq!(upstream.executions(&order.key), 0);
        }
    });
}

#[test]
fn an_upstream_that_is_not_there_frees_the_key() {
    run(async {
        let upstream = Upstream::start().await;
        let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let cluster = Setup::new(policy(&["a"], SHORT_LEASES), nobody).start().await;
        let order = Order::new(&fresh_key());
        for _ in 0..2 {
            let response = order.post(cluster.gateway(0)).await;
            let said = (response.status.as_u16(), response.code());
            assert_eq!((said.0, said.1.as_str()), (502, "upstream-unreachable"), "{response:?}");
            assert_eq!(response.json()["executed"], "no");
        }
        assert!(upstream.ledger().is_empty());
    });
}

#[test]
fn busy_response_is_passed_on_and_the_key_stays_free() {
    run(async {
        let (cluster, upstream) = start(SHORT_LEASES).await;
        let order = Order::new(&fresh_key());
        let busy = order.clone().path("/orders?status=429").post(cluster.gateway(0)).await;
        assert_eq!((busy.status.as_u16(), busy.is_replay()), (429, false));
        let served = order.post(cluster.gateway(1)).await;
        assert_eq!((served.status.as_u16(), served.is_replay()), (201, false));
        assert_eq!(upstream.executions(&order.key), 2);
    });
}
