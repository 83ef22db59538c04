//! A money route whose API answers 503: `OPTIONS` shows how long that lasts, instead of payments.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{Request, State};
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::net::TcpListener;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::initial_policy;
use crate::support::{fresh_key, run};

#[derive(Default)]
struct Api {
    /// The requests that get 503.
    is_unavailable: Option<fn(&Parts) -> bool>,
    requests: Vec<Parts>,
}

type Shared = Arc<Mutex<Api>>;

async fn serve(State(api): State<Shared>, request: Request) -> StatusCode {
    let (head, _) = request.into_parts();
    let mut api = api.lock().unwrap();
    let status = match api.is_unavailable {
        Some(is_unavailable) if is_unavailable(&head) => StatusCode::SERVICE_UNAVAILABLE,
        _ if head.method == Method::OPTIONS => StatusCode::METHOD_NOT_ALLOWED,
        _ => StatusCode::CREATED,
    };
    api.requests.push(head);
    status
}

async fn start(is_unavailable: fn(&Parts) -> bool) -> (Cluster, Shared) {
    let api =
        Shared::new(Api { is_unavailable: Some(is_unavailable), requests: Vec::new() }.into());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new().fallback(serve).with_state(Arc::clone(&api));
    tokio::spawn(axum::serve(listener, routes).into_future());

    let policy = initial_policy(&["--money", "POST /shops/{id}/pay", "--reference", "/order_id"]);
    (Setup::single(policy, address).start().await, api)
}

async fn pay(gateway: SocketAddr, shop: &str, key: &str) -> HttpResponse {
    let token = format!("Bearer {key}");
    let headers = [("authorization", &*token), ("cookie", "sessionid=1"), ("idempotency-key", key)];
    send(gateway, Method::POST, &format!("/shops/{shop}/pay?card=1"), &headers, "{}").await.unwrap()
}

#[test]
fn maintenance_blocks_one_key_and_its_end_is_noticed_at_once() {
    run(async {
        let (cluster, api) = start(|_| true).await;
        let gateway = cluster.gateway(0);
        assert_eq!(pay(gateway, "1", "first").await.code(), "outcome-unknown");
        let keys = [(); 40].map(|()| fresh_key());
        for key in &keys {
            let refused = pay(gateway, "1", key).await;
            assert_eq!(refused.code(), "upstream-unreachable");
            assert_eq!(refused.json()["executed"], "no");
        }

        let requests = std::mem::take(&mut *api.lock().unwrap()).requests;
        for probe in &requests[1..] {
            assert_eq!((&probe.method, probe.uri.to_string()), (&Method::OPTIONS, path("1")));
            for name in ["authorization", "cookie", "idempotency-key"] {
                assert!(!probe.headers.contains_key(name), "{probe:?}");
            }
        }

        for key in &keys {
            assert_eq!(pay(gateway, "1", key).await.status, 201);
        }
        assert_eq!(api.lock().unwrap().requests.len(), 1 + keys.len(), "one probe ends the doubt");
        assert_eq!(pay(gateway, "1", "first").await.code(), "outcome-indeterminate");
    });
}

fn path(shop: &str) -> String {
    format!("/shops/{shop}/pay")
}

#[test]
fn one_shops_or_one_callers_503_refuses_nobody_else() {
    run(async {
        let (cluster, _) = start(|head| {
            let caller = head.headers.get("authorization");
            head.uri.path() == path("closed") || caller.is_some_and(|it| it == "Bearer unlucky")
        })
        .await;
        let gateway = cluster.gateway(0);
        for (shop, key) in [("closed", "first"), ("open", "unlucky")] {
            assert_eq!(pay(gateway, shop, key).await.code(), "outcome-unknown");
            assert_eq!(pay(gateway, "open", &fresh_key()).await.status, 201);
        }
    });
}
