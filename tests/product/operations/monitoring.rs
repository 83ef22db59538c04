//! Metrics, alert rules, logs, traces and the webhook.

mod alerts;
mod certificates;
mod logs;
mod metrics;
mod network;
mod traces;
mod traffic;
mod unread_log;
mod webhook;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::routing::post;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::cluster::Cluster;
use crate::support::http::{HttpResponse, claims, send};
use crate::support::{fresh_key, until};

async fn scrape(api: SocketAddr) -> String {
    send(api, Method::GET, "/metrics", &[], "").await.map(|it| it.text()).unwrap_or_default()
}

/// The sum of a metric's series over all running processes.
async fn total(cluster: &Cluster, name: &str) -> f64 {
    let mut sum = 0.0;
    for node in &cluster.nodes {
        let text = scrape(node.api).await;
        let series = text.lines().filter_map(|line| line.strip_prefix(name));
        for rest in series.filter(|rest| rest.starts_with([' ', '{'])) {
            sum += rest.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        }
    }
    sum
}

async fn wait_for_total(cluster: &Cluster, name: &str, value: f64) {
    until(&format!("{name} is {value}"), async || total(cluster, name).await == value).await;
}

/// Claims `count` keys and never completes them.
async fn abandon_claims(api: SocketAddr, count: usize) {
    for _ in 0..count {
        let key = format!("private-{}", fresh_key());
        let claim =
            json!({ "operation": "job", "key": key, "attempt": "1", "lease": "2s", "payload": {} });
        until("the key is claimed", async || {
            let response = claims(api, "a", "/v1/claims", &claim).await.unwrap();
            assert!([201, 409, 503].contains(&response.status.as_u16()), "{response:?}");
            response.status != 503
        })
        .await;
    }
}

/// Posts an order in which everything confidential contains the word "private" or "secret".
async fn post_order(gateway: SocketAddr, header: (&str, &str)) -> HttpResponse {
    let headers =
        [("authorization", "Bearer secret of a"), ("idempotency-key", "private-key"), header];
    loop {
        let response = send(gateway, Method::POST, "/orders?card=private", &headers, "private");
        let response = response.await.unwrap();
        if response.status != 503 {
            assert_eq!(response.status, 201, "{response:?}");
            return response;
        }
    }
}

fn assert_nothing_confidential(text: &str) {
    assert!(!text.contains("private") && !text.contains("secret of"), "{text}");
}

/// A node's JSON log events whose `field` starts with `prefix`.
fn events(cluster: &Cluster, node: usize, field: &str, prefix: &str) -> Vec<Value> {
    let log = cluster.log(node);
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    events.filter(|it| it[field].as_str().is_some_and(|it| it.starts_with(prefix))).collect()
}

/// An HTTP server that keeps the requests posted to one path.
#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) address: SocketAddr,
    status: Arc<AtomicU16>,
    requests: Arc<Mutex<Vec<(HeaderMap, Bytes)>>>,
}

impl Receiver {
    pub(crate) async fn start(path: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let receiver = Self { address, status: Arc::new(200.into()), requests: Arc::default() };
        let Self { status, requests, .. } = receiver.clone();
        let handler = move |headers: HeaderMap, body: Bytes| async move {
            let status = StatusCode::from_u16(status.load(Ordering::SeqCst)).unwrap();
            requests.lock().unwrap().push((headers, body));
            status
        };
        tokio::spawn(axum::serve(listener, Router::new().route(path, post(handler))).into_future());
        receiver
    }

    pub(crate) fn requests(&self) -> Vec<(HeaderMap, Bytes)> {
        self.requests.lock().unwrap().clone()
    }
}
