//! An API that counts the executions of each `X-Action`, and names that action in its response.
//!
//! A route's path decides how it answers, and `X-Manner` makes one attempt slow or refused.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use http::request::Parts;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::support::fresh_key;

#[derive(Clone)]
pub(super) struct Shop {
    pub(super) address: SocketAddr,
    pub(super) folder: Arc<TempDir>,
    executions: Arc<Mutex<HashMap<String, usize>>>,
}

impl Shop {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let shop = Self {
            address: listener.local_addr().unwrap(),
            folder: Arc::new(TempDir::new().unwrap()),
            executions: Arc::default(),
        };
        fs::create_dir(shop.own_orders()).unwrap();

        let routes = Router::new().route("/me", get(describe_caller)).fallback(execute);
        tokio::spawn(axum::serve(listener, routes.with_state(shop.clone())).into_future());
        shop
    }

    pub(super) fn executions(&self, action: &str) -> usize {
        self.executions.lock().unwrap().get(action).copied().unwrap_or(0)
    }

    /// A file for each order of `/own`, which deduplicates by a header of its own.
    pub(super) fn own_orders(&self) -> PathBuf {
        self.folder.path().join("orders")
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name).map(|value| value.to_str().unwrap())
}

async fn describe_caller(head: Parts) -> Response {
    let sent = |name, text: String| header(&head, name).is_some_and(|it| it.contains(&text));
    for user in ["ann", "bob"] {
        let caller = Json(json!({ "id": user }));
        if sent("authorization", format!("Bearer {user}")) {
            return caller.into_response();
        }
        if sent("cookie", format!("session={user}")) {
            return ([("set-cookie", format!("session={user}"))], caller).into_response();
        }
    }
    StatusCode::UNAUTHORIZED.into_response()
}

async fn execute(State(shop): State<Shop>, head: Parts, _body: Bytes) -> Response {
    let manner = header(&head, "x-manner").unwrap_or_default();
    if head.headers.values().any(|value| value == "revoked") {
        return StatusCode::FORBIDDEN.into_response();
    } else if manner == "locked" {
        return (StatusCode::CONFLICT, [("retry-after", "1")]).into_response();
    } else if manner == "unrouted" {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    } else if manner == "read-only" {
        let status = if head.uri == "/regional" { StatusCode::CONFLICT } else { StatusCode::OK };
        return (status, [("fly-replay", "region=ams")]).into_response();
    } else if manner == "busy" {
        return Json(json!({ "status": "RETRY" })).into_response();
    }

    let action = header(&head, "x-action").unwrap_or_default();
    *shop.executions.lock().unwrap().entry(action.to_owned()).or_default() += 1;

    let receipt = json!({ "id": 1, "result": action });
    let pause = Duration::from_millis(if manner == "slow" { 2200 } else { 0 });
    match head.uri.path() {
        "/chat" | "/feed" => events(format!("data: {receipt}\n\n"), pause),
        "/export" | "/v1/7" => (receipt.to_string() + &" ".repeat(70_000)).into_response(),
        "/archive" => " ".repeat(1_100_000).into_response(),
        "/limited" => ([("retry-after", "1")], Json(receipt)).into_response(),
        "/login" => ([("cache-control", "no-store")], Json(receipt)).into_response(),
        "/signin" => ([("set-cookie", "visit=1")], Json(receipt)).into_response(),
        "/vanished" => (StatusCode::NOT_FOUND, Json(receipt)).into_response(),
        "/silent" => StatusCode::OK.into_response(),
        "/proxied" => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        "/own" => {
            let name = header(&head, "x-own-key").map_or_else(fresh_key, str::to_owned);
            // Only `verify` counts these, and it sends no action.
            if action.is_empty() {
                fs::write(shop.own_orders().join(name), "").unwrap();
            }
            Json(receipt).into_response()
        }
        _ => {
            tokio::time::sleep(pause).await;
            Json(receipt).into_response()
        }
    }
}

fn events(event: String, pause: Duration) -> Response {
    let parts = [(Duration::ZERO, event.clone()), (pause, event)];
    let events = stream::iter(parts).then(async |(pause, event)| {
        tokio::time::sleep(pause).await;
        Ok::<_, Infallible>(event)
    });
    ([("content-type", "text/event-stream")], Body::from_stream(events)).into_response()
}
