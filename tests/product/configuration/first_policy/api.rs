//! An API in which every credential belongs to the ID 7, but each may do something else.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use http::request::Parts;
use serde_json::json;
use tokio::net::TcpListener;

#[derive(Clone)]
pub(super) struct Api {
    pub(super) address: SocketAddr,
    effects: Arc<AtomicUsize>,
    is_endpoint_down: Arc<AtomicBool>,
}

impl Api {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let api = Self { address, effects: Arc::default(), is_endpoint_down: Arc::default() };
        let routes = Router::new().route("/v1/me", get(describe_caller)).fallback(create);
        tokio::spawn(axum::serve(listener, routes.with_state(api.clone())).into_future());
        api
    }

    pub(super) fn effects(&self) -> usize {
        self.effects.load(Ordering::SeqCst)
    }

    pub(super) fn break_endpoint(&self) {
        self.is_endpoint_down.store(true, Ordering::SeqCst);
    }
}

fn credential(head: &Parts) -> &str {
    let mut names = ["authorization", "x-service-key", "cookie"].into_iter();
    let value = names.find_map(|name| head.headers.get(name));
    value.map_or("", |value| value.to_str().unwrap().trim_start_matches("Bearer "))
}

async fn describe_caller(State(api): State<Api>, head: Parts) -> Response {
    if api.is_endpoint_down.load(Ordering::SeqCst) {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    let caller =
        |kind: &str, is_live: bool| Json(json!({ "id": 7, "kind": kind, "livemode": is_live }));
    match credential(&head) {
        "live" | "refreshed" | "read-only" => caller("user", true).into_response(),
        "test" => caller("user", false).into_response(),
        "service" => caller("service", true).into_response(),
        "sessionid=user" => {
            ([("set-cookie", "sessionid=renewed; HttpOnly")], caller("user", true)).into_response()
        }
        "pay-only" => StatusCode::FORBIDDEN.into_response(),
        _ => StatusCode::UNAUTHORIZED.into_response(),
    }
}

async fn create(State(api): State<Api>, head: Parts) -> Response {
    match credential(&head) {
        "read-only" => return StatusCode::FORBIDDEN.into_response(),
        "stale" => return (StatusCode::BAD_REQUEST, "refresh your session").into_response(),
        _ => {}
    }
    let number = api.effects.fetch_add(1, Ordering::SeqCst) + 1;
    if head.uri.query() == Some("crash") {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    (StatusCode::CREATED, [("set-cookie", "sessionid=new")], format!("receipt {number}"))
        .into_response()
}
