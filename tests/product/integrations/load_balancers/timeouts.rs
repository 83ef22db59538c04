//! Load balancers tell a slow API from a frozen gateway.

use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use nix::sys::signal::{Signal, kill};
use tokio::time::sleep;

use super::failover::{
    API_PORT, LOCAL_GATEWAY, LOCAL_NODE, REMOTE_NODE, deliver, send_order, start_cluster_with,
};
use super::{ID, executions, request, shipped, start_all_with};
use crate::support::http::HttpResponse;
use crate::support::proxy::Proxy;
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

/// The gateway's default `upstream_response_timeout`, as the generated reference gives it.
fn default_response_timeout() -> &'static str {
    let reference = include_str!("../../../../docs/reference/configuration.md");
    let (_, row) = reference.split_once("| `gateway.upstream_response_timeout` | `\"").unwrap();
    row.split_once('"').unwrap().0
}

/// Shortens a word that is a long timeout. Those around `answer_within` keep their proportions, as
/// do those around `upstream_response_timeout`: 40 s become 5 s, and five minutes become 10 s.
fn shorten(word: &str) -> String {
    match humantime::parse_duration(word).map(|timeout| timeout.as_secs()) {
        Ok(seconds @ 30..=40) => format!("{}s", seconds / 8),
        Ok(seconds @ 300..) => format!("{}s", seconds / 30),
        _ => word.to_owned(),
    }
}

fn with_short_timeouts(text: &str) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let shorten_piece = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        shorten(word) + &piece[word.len()..]
    };
    // To nginx, `16m` is also a size.
    let shorten_line = |line: &str| match line.contains("_size") {
        true => line.to_owned(),
        false => line.split_inclusive(is_separator).map(shorten_piece).collect(),
    };
    text.split_inclusive('\n').map(shorten_line).collect()
}

/// Sends a request, and checks that it executes once unless it is a read.
async fn send_once(
    proxy: &Proxy,
    upstream: &Upstream,
    method: &Method,
    path: &str,
    is_keyed: bool,
) -> HttpResponse {
    let id = fresh_key();
    let mut headers = vec![(ID, &*id)];
    headers.extend(is_keyed.then_some(("idempotency-key", &*id)));
    let body = if [Method::GET, Method::DELETE].contains(method) { "" } else { "{}" };
    let response = request(proxy, method, path, &headers, body).await;

    let count = executions(upstream, &id).len();
    let expected = usize::from(method != Method::GET);
    assert_eq!(count, expected, "{:?}, {method}, keyed: {is_keyed}: {response:?}", proxy.kind);
    response
}

/// Sends requests that outlast the timeout of payments, and others that the API never answers.
async fn assert_slow_requests_get_the_gateways_answer(proxy: &Proxy, upstream: &Upstream) {
    let check = async |(method, is_keyed): (Method, bool)| {
        let slow = "/report?status=200&slow-read=6000&hold=6000";
        let hanging = "/report?slow-read=170000&hold=170000";
        let (slow, hanging) = tokio::join!(
            send_once(proxy, upstream, &method, slow, is_keyed),
            send_once(proxy, upstream, &method, hanging, is_keyed),
        );

        let case = format!("{:?}, {method}, keyed: {is_keyed}", proxy.kind);
        assert_eq!(slow.status, 200, "{case}: {slow:?}");
        assert_eq!(hanging.status, 504, "{case}: {hanging:?}");
        assert_eq!(hanging.code(), "outcome-unknown", "{case}: {hanging:?}");
    };
    let with_and_without_key = [Method::GET, Method::PUT, Method::DELETE]
        .into_iter()
        .flat_map(|method| [(method.clone(), false), (method, true)]);
    let others = join_all(with_and_without_key.chain([(Method::POST, false)]).map(check));

    // This looks like a payment, so it may get that timeout, but nothing protects it from a resend.
    let lookalike = send_once(proxy, upstream, &Method::POST, "/unprotected?hold=6000", true);
    tokio::join!(others, lookalike);
}

/// Sends payments until the load balancer fails one.
async fn first_failed_payment(proxy: &Proxy) -> HttpResponse {
    loop {
        let response = send_order(proxy, "/payments", &fresh_key(), true).await;
        if response.status != 201 && response.header("idempotency-problem").is_none() {
            return response;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
#[ignore = "needs five load balancers"]
fn slow_requests_are_sent_once_and_fail_no_payment_and_payments_leave_a_frozen_gateway() {
    run(async {
        let upstream = Upstream::start().await;
        let operation = "[[operation]]\nmatch = 'POST /unprotected'\nprotect = false\n";
        let timeout = shorten(default_response_timeout());
        let settings = format!("upstream_response_timeout = '{timeout}'\n");
        let cluster = start_cluster_with(&upstream, operation, &settings).await;
        let gateways = [LOCAL_GATEWAY, LOCAL_NODE, REMOTE_NODE].map(|it| cluster.gateway(it));
        let edit = |_: &str, text: String| with_short_timeouts(&text);
        let proxies = start_all_with(&shipped(), gateways, API_PORT, &edit).await;
        let earlier_reads = upstream.reads();

        let check = async |proxy: &Proxy| {
            tokio::select! {
                () = assert_slow_requests_get_the_gateways_answer(proxy, &upstream) => {}
                failure = first_failed_payment(proxy) => panic!("{:?}: {failure:?}", proxy.kind),
            }
        };
        join_all(proxies.iter().map(check)).await;
        assert_eq!(upstream.reads() - earlier_reads, 4 * proxies.len(), "no read is resent");

        // A payment that the frozen gateway holds times out, and its retry reaches another.
        kill(cluster.nodes[LOCAL_GATEWAY].pid(), Signal::SIGSTOP).unwrap();
        let payments = proxies.iter().flat_map(|proxy| [proxy; 4]).map(async |proxy| {
            let key = fresh_key();
            assert!(deliver(proxy, &key).await, "{:?}", proxy.kind);
            assert_eq!(upstream.executions(&key), 1, "{:?}", proxy.kind);
        });
        join_all(payments).await;
    });
}
