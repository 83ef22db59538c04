//! An API that counts the executions of each `X-Action`, and names that action in its response.

use std::collections::HashMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode};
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
    if head.headers.values().any(|value| value == "revoked") {
        return StatusCode::FORBIDDEN.into_response();
    }

    let action = header(&head, "x-action").unwrap_or_default();
    *shop.executions.lock().unwrap().entry(action.to_owned()).or_default() += 1;

    let receipt = json!({ "id": 1, "result": action });
    match head.uri.path() {
        "/proxied" if head.method != Method::OPTIONS => {
            StatusCode::SERVICE_UNAVAILABLE.into_response()
        }
        "/own" => {
            let name = header(&head, "x-own-key").map_or_else(fresh_key, str::to_owned);
            // Only `verify` counts these, and it sends no action.
            if action.is_empty() {
                fs::write(shop.own_orders().join(name), "").unwrap();
            }
            Json(receipt).into_response()
        }
        _ => Json(receipt).into_response(),
    }
}
