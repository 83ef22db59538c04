//! The reconciler's example of a lookup by key, and the switch to it from scoped keys.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::configuration::namings::apply;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, send};
use crate::support::policy::admin;
use crate::support::{run, until};

const SHORT_RETENTION: &str = "[defaults]\nretention = '3s'\nshort_retention = true\n\
    retry_budget = { attempts = 1, max_backoff = '1s' }\n";

/// An API whose every response is lost after its commit, so that only a lookup can finish a key.
#[derive(Default)]
struct Shop {
    /// By the key that the API received.
    payments: HashMap<String, Value>,
    requests: usize,
    is_lookup_down: bool,
}

type Shared = Arc<Mutex<Shop>>;

async fn charge(State(shop): State<Shared>, headers: HeaderMap, body: String) -> StatusCode {
    let header = |name: &str| headers[name].to_str().unwrap().to_owned();
    let mut payment: Value = serde_json::from_str(&body).unwrap();
    payment["state"] = "paid".into();
    payment["payer"] = header("authorization").into();

    let mut shop = shop.lock().unwrap();
    shop.requests += 1;
    shop.payments.entry(header("idempotency-key")).or_insert(payment);
    StatusCode::BAD_GATEWAY
}

async fn look_up(State(shop): State<Shared>, target: Uri) -> Result<String, StatusCode> {
    let shop = shop.lock().unwrap();
    if shop.is_lookup_down {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    let key = target.query().unwrap().strip_prefix("key=").unwrap();
    Ok(json!({ "data": Vec::from_iter(shop.payments.get(key)) }).to_string())
}

/// Starts a cluster with scoped keys. Also returns the guide's policy.
async fn start(credentials: &str, defaults: &str) -> (Shared, Cluster, String) {
    let shop = Shared::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = listener.local_addr().unwrap();
    let routes = Router::new().route("/payments", post(charge)).fallback(get(look_up));
    tokio::spawn(axum::serve(listener, routes.with_state(Arc::clone(&shop))).into_future());

    let guide = include_str!("../../../docs/guides/reconciler.md");
    let example = guide
        .split("```toml\n")
        .find(|it| it.starts_with("[[") && it.contains("{upstream_key}\""))
        .unwrap();
    let example = example.split_once("```").unwrap().0;
    let example = example.replace("https://api.example", &format!("http://{api}"));
    let auth = format!("[auth.passthrough]\ntenant = 'app'\ncredentials = '{credentials}'\n");
    let policy = [&admin("ops", "operator"), &auth, defaults, &example].concat();

    let setup = Setup::single(policy.replace("\"derived\"", "\"scoped\""), api);
    let gateway = "[reconciler]\nsecrets_dir = 'secrets'\n".to_owned();
    let mut cluster = Setup { gateway, ..setup }.prepare();
    fs::create_dir(cluster.folder.path().join("secrets")).unwrap();
    fs::write(cluster.folder.path().join("secrets/payments-token"), "token").unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
    Admin("ops", cluster.api(0)).features_active().await;
    (shop, cluster, policy)
}

/// The key is also the order's ID.
async fn attempt(gateway: SocketAddr, user: &str, key: &str) -> HttpResponse {
    let headers =
        [("authorization", user), ("idempotency-key", key), ("content-type", "application/json")];
    let body = json!({ "order_id": key }).to_string();
    send(gateway, Method::POST, "/payments", &headers, body).await.unwrap()
}

/// Retries until the user gets a payment, even through the refusals of another user's live key.
async fn payment(gateway: SocketAddr, user: &str, key: &str) -> Value {
    loop {
        let response = attempt(gateway, user, key).await;
        if response.status == 201 {
            return response.json();
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

#[test]
fn shared_key_gets_a_found_payment_only_once_it_is_derived() {
    run(async {
        let (_, cluster, derived) = start("rotating", SHORT_RETENTION).await;
        let gateway = cluster.gateway(0);
        let checked = cluster.cli("config check policy.toml --json").await.unwrap();
        assert!(checked.contains("shared-key-lookup"), "{checked}");
        attempt(gateway, "alice", "shared").await;
        let ops = Admin("ops", cluster.api(0));
        let record = async || ops.get("records?key=shared").await["records"][0].clone();
        until("it is looked up", async || record().await["reconciler"]["may_be_pending"] == true)
            .await;
        assert_eq!(record().await["state"], "indeterminate");

        assert!(!apply(&cluster, &derived).await.to_string().contains("shared-key-lookup"));
        for user in ["carol", "dave"] {
            assert_eq!(payment(gateway, user, "k").await["payer"], user);
        }
    });
}

#[test]
fn switch_under_traffic_repeats_and_loses_no_payment() {
    run(async {
        let (shop, cluster, derived) = start("stable", "").await;
        let gateway = cluster.gateway(0);
        payment(gateway, "alice", "finished").await;
        shop.lock().unwrap().is_lookup_down = true;

        let is_over = AtomicBool::new(false);
        let client = async |name: &str| {
            let mut keys = Vec::new();
            while !is_over.load(Ordering::SeqCst) && keys.len() < 40 {
                keys.push(format!("{name}-{}", keys.len()));
                for key in keys.iter().rev().take(3) {
                    attempt(gateway, "alice", key).await;
                }
            }
            keys
        };
        let switch = async {
            until("payments are open", async || shop.lock().unwrap().requests > 6).await;
            apply(&cluster, &derived).await;
            is_over.store(true, Ordering::SeqCst);
        };
        let (one, other, ()) = tokio::join!(client("a"), client("b"), switch);
        shop.lock().unwrap().is_lookup_down = false;

        let keys = [one, other, vec!["finished".into(), "new".into()]].concat();
        for key in &keys {
            assert_eq!(payment(gateway, "alice", key).await["order_id"], **key);
        }
        let shop = shop.lock().unwrap();
        let orders: HashSet<_> = shop.payments.values().map(|paid| &paid["order_id"]).collect();
        assert_eq!((shop.requests, orders.len()), (keys.len(), keys.len()));
    });
}
