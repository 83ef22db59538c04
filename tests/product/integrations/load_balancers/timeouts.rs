//! Load balancers tell a slow API from a frozen gateway.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use nix::sys::signal::{Signal, kill};
use tokio::time::sleep;

use super::failover::{
    API_PORT, LOCAL_GATEWAY, LOCAL_NODE, REMOTE_NODE, deliver, send_order, start_cluster,
};
use super::start_all_with_timeout;
use crate::support::http::send;
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

/// The timeout of keyed requests, and a read that takes longer.
const TIMEOUT: &str = "5s";
const SLOW_READ: &str = "/report?slow-read=6000";

async fn assert_slow_reads_cost_no_payment(proxy: &Proxy) {
    let reads = join_all((0..4).map(async |second| {
        sleep(Duration::from_secs(second)).await;
        let headers = [("authorization", "Bearer key-of-a")];
        let read = send(proxy.address, Method::GET, SLOW_READ, &headers, "").await.unwrap();

        let times_out = matches!(proxy.kind, Kind::Haproxy | Kind::Traefik);
        assert!(read.status == 200 || times_out, "{:?}: {read:?}", proxy.kind);
    }));
    let payments = async {
        loop {
            let response = send_order(proxy, "/orders", &fresh_key(), true).await;
            if response.status != 201 && response.header("idempotency-problem").is_none() {
                return response;
            }
            sleep(Duration::from_millis(200)).await;
        }
    };

    tokio::select! {
        _ = reads => {}
        failure = payments => panic!("{:?}: {failure:?}", proxy.kind),
    }
}

#[test]
#[ignore = "needs five load balancers"]
fn slow_reads_take_no_gateway_out_and_payments_leave_a_frozen_one() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = start_cluster(&upstream).await;
        let gateways = [LOCAL_GATEWAY, LOCAL_NODE, REMOTE_NODE].map(|it| cluster.gateway(it));
        let proxies = start_all_with_timeout(gateways, API_PORT, TIMEOUT).await;
        join_all(proxies.iter().map(assert_slow_reads_cost_no_payment)).await;

        // With the timeout of other requests, these would outlast the test.
        kill(cluster.nodes[LOCAL_GATEWAY].pid(), Signal::SIGSTOP).unwrap();
        let payments = proxies.iter().flat_map(|proxy| [proxy; 4]).map(async |proxy| {
            let key = fresh_key();
            assert!(deliver(proxy, &key).await, "{:?}", proxy.kind);
            assert_eq!(upstream.executions(&key), 1, "{:?}", proxy.kind);
        });
        join_all(payments).await;
    });
}
