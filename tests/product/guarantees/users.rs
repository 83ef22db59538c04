//! Under the guide's policy, a response goes only to the credential that has received it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::post;
use http::{HeaderMap, Method, StatusCode};
use tokio::net::TcpListener;

use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::policy::guide_policy;
use crate::support::run;

/// Starts an API that responds to each order with the number of orders before it.
async fn start_api() -> SocketAddr {
    let orders = Arc::new(AtomicUsize::new(0));
    let create = move |headers: HeaderMap| async move {
        if headers.get("authorization").is_some_and(|token| token == "Bearer expired") {
            return (StatusCode::UNAUTHORIZED, "sign in again".to_owned());
        }
        (StatusCode::CREATED, orders.fetch_add(1, Ordering::SeqCst).to_string())
    };
    let api = Router::new().route("/orders", post(create));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, api).into_future());
    address
}

#[test]
fn another_credential_neither_runs_a_key_nor_gets_its_response() {
    run(async {
        let cluster = Setup::single(guide_policy(), start_api().await).start().await;
        let order = async |credential, key| {
            let headers = [credential, ("idempotency-key", key)];
            send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
        };
        let token = ("authorization", "Bearer test");
        let session = ("cookie", "sessionid=1");

        assert_eq!(order(("authorization", "Bearer expired"), "k").await.text(), "sign in again");
        assert_eq!(order(token, "k").await.text(), "0");
        for other in [("authorization", "Bearer live"), session] {
            assert_eq!(order(other, "k").await.code(), "key-reused");
        }
        assert_eq!(order(token, "k").await.text(), "0");
        assert_eq!(order(session, "new").await.text(), "1");
    });
}
