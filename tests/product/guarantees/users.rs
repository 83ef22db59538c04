//! Under the README's policy, each user of an API has keys of their own.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::routing::{get, post};
use axum::{Json, Router};
use http::{HeaderMap, Method, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::cluster::Setup;
use crate::support::http::send;
use crate::support::run;

fn readme_policy() -> String {
    let (_, block) = include_str!("../../../README.md").split_once("```toml\n").unwrap();
    block.split_once("```").unwrap().0.to_owned()
}

async fn signed_in_user(headers: HeaderMap) -> Result<Json<Value>, StatusCode> {
    match headers["authorization"].as_bytes() {
        b"Bearer first" | b"Bearer first-refreshed" => Ok(Json(json!({ "id": 1 }))),
        b"Bearer second" => Ok(Json(json!({ "id": 2 }))),
        _ => Err(StatusCode::UNAUTHORIZED),
    }
}

/// Starts an API that responds to each order with the number of orders before it.
async fn start_api() -> SocketAddr {
    let orders = Arc::new(AtomicUsize::new(0));
    let create = move || async move { orders.fetch_add(1, Ordering::SeqCst).to_string() };
    let api = Router::new().route("/v1/me", get(signed_in_user)).route("/orders", post(create));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, api).into_future());
    address
}

#[test]
fn key_belongs_to_its_user_whichever_token_they_send() {
    run(async {
        let cluster = Setup::single(readme_policy(), start_api().await).start().await;
        let order = async |token| {
            let headers = [("authorization", token), ("idempotency-key", "k")];
            send(cluster.gateway(0), Method::POST, "/orders", &headers, "{}").await.unwrap()
        };

        assert_eq!(order("Bearer first").await.text(), "0");
        assert_eq!(order("Bearer second").await.text(), "1");
        assert_eq!(order("Bearer first-refreshed").await.text(), "0");
        assert_eq!(order("Bearer second").await.text(), "1");
        assert_eq!(order("Bearer revoked").await.status, 401);
    });
}
