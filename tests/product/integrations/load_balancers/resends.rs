//! A write is sent once, even if its connection is lost, unless its route is listed as protected.
//!
//! Stubs stand in for the gateways, because a real one that drops a connection is dead, and could
//! not show that the request came again. `sdk/tests/test_load_balancers.py` covers TLS.

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;

use super::{ID, executions, request, start_all};
use crate::support::http::send;
use crate::support::proxy::{Kind, Proxy};
use crate::support::upstream::Upstream;
use crate::support::{fresh_key, run};

/// The method, the header that holds a key, and the body.
type Write = (Method, Option<&'static str>, &'static str);

const WRITES: [Write; 9] = [
    (Method::POST, None, "{}"),
    (Method::POST, Some("idempotency-key"), "{}"),
    (Method::POST, Some("idempotency-key"), ""),
    (Method::PATCH, Some("idempotency-key"), "{}"),
    (Method::POST, Some("x-idempotency-key"), ""),
    (Method::PUT, None, "{}"),
    (Method::PUT, Some("idempotency-key"), "{}"),
    (Method::DELETE, None, ""),
    (Method::DELETE, Some("idempotency-key"), ""),
];

/// Sends all writes at once, and checks that each gets `status` and executes once.
async fn assert_each_runs_once(proxy: &Proxy, gateways: &[Upstream], path: &str, status: u16) {
    let send = async |(method, key_header, body): Write| {
        let id = fresh_key();
        let mut headers = vec![(ID, &*id)];
        headers.extend(key_header.map(|name| (name, &*id)));
        let response = request(proxy, &method, path, &headers, body).await;

        let case = format!("{:?}, {method}, {key_header:?}: {response:?}", proxy.kind);
        let count: usize = gateways.iter().map(|gateway| executions(gateway, &id).len()).sum();
        assert_eq!(count, 1, "{case}");
        assert_eq!(response.status, status, "{case}");
    };
    join_all(WRITES.map(send)).await;
}

#[test]
#[ignore = "needs five load balancers"]
fn unprotected_write_is_not_resent_after_a_lost_connection() {
    run(async {
        let gateways = [Upstream::start().await, Upstream::start().await, Upstream::start().await];
        let addresses = gateways.each_ref().map(|gateway| gateway.address);
        let proxies = start_all(addresses, addresses[0].port()).await;

        let check = async |proxy: &Proxy| {
            // These leave idle connections behind, if the load balancer keeps any.
            assert_each_runs_once(proxy, &gateways, "/unlisted?hold=200", 201).await;

            // The API's own 502 looks like the one that Traefik gives for a lost connection.
            assert_each_runs_once(proxy, &gateways, "/unlisted?status=502", 502).await;

            // Without TLS, only `proxy_next_upstream_timeout` keeps nginx from resending.
            let hold = if proxy.kind == Kind::Nginx { 3500 } else { 1000 };
            let path = format!("/unlisted?hold={hold}&drop=after");
            let status = if proxy.kind == Kind::Envoy { 503 } else { 502 };
            assert_each_runs_once(proxy, &gateways, &path, status).await;
        };
        join_all(proxies.iter().map(check)).await;
    });
}

#[test]
#[ignore = "needs five load balancers"]
fn largest_body_arrives_whole_and_so_does_its_resend() {
    const LARGEST: usize = 16 << 20;
    run(async {
        let gateway = Upstream::start().await;
        let body = Bytes::from(vec![b'x'; LARGEST]);

        let check = async |proxy: &Proxy| {
            let upload = async |path| {
                let id = fresh_key();
                let headers = [(ID, &*id), ("idempotency-key", &*id)];
                let response = send(proxy.address, Method::POST, path, &headers, body.clone());
                let status = response.await.map(|response| response.status.as_u16());
                let received = executions(&gateway, &id).into_iter();
                (status, Vec::from_iter(received.map(|execution| execution.body_bytes)))
            };
            let kind = proxy.kind;
            assert_eq!(upload("/photos").await, (Ok(201), vec![LARGEST]), "{kind:?}");

            let (status, sizes) = upload("/payments?drop=first").await;
            if [Kind::Envoy, Kind::Caddy, Kind::Traefik].contains(&kind) {
                assert_eq!((status, sizes), (Ok(201), vec![LARGEST; 2]), "{kind:?}");
            } else {
                assert_eq!((status, sizes), (Ok(502), vec![LARGEST]), "{kind:?}");
            }
        };
        join_all(start_all([gateway.address; 3], gateway.address.port()).await.iter().map(check))
            .await;
    });
}
