//! A lookup can miss a payment that has run. Under the policy of `policy init`, that must not
//! release its key.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use futures_util::future::join_all;
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, claims, send};
use crate::support::policy::{admin, initial_policy, policy};
use crate::support::proxy::Kind;
use crate::support::{run, until};

/// With these, the grace period is five seconds.
const SHORT_WAITS: &str = "[defaults]\nlease = '2s'\nmax_execution = '2s'\nanswer_within = '2s'\n";

/// An API whose first attempt at a key fails with 500, after a charge if the key starts with
/// `paid`. If the key is `queued`, that attempt never ends.
#[derive(Default)]
struct Shop {
    keys: Vec<String>,
    /// The order of each charge.
    charges: Vec<String>,
    lookups: usize,
}

type Shared = Arc<Mutex<Shop>>;

async fn pay(State(shop): State<Shared>, headers: HeaderMap, body: String) -> StatusCode {
    let key = headers["idempotency-key"].to_str().unwrap().to_owned();
    // Like JavaScript, it reads `1003.0` as 1003.
    let order = match &serde_json::from_str::<Value>(&body).unwrap()["order"] {
        Value::String(text) => text.clone(),
        number => number.as_f64().unwrap().to_string(),
    };
    {
        let mut shop = shop.lock().unwrap();
        let is_retry = shop.keys.contains(&key);
        shop.keys.push(key.clone());
        if is_retry || key.starts_with("paid") {
            shop.charges.push(order);
        }
        if is_retry {
            return StatusCode::CREATED;
        }
    }
    if key == "queued" {
        std::future::pending::<()>().await;
    }
    StatusCode::INTERNAL_SERVER_ERROR
}

async fn look_up(State(shop): State<Shared>, target: Uri) -> String {
    let (_, order) = form_urlencoded::parse(target.query().unwrap().as_bytes()).next().unwrap();
    let mut shop = shop.lock().unwrap();
    shop.lookups += 1;
    match &*order {
        "unreachable" => json!({ "paid": false, "error": "the provider has timed out" }),
        "no-error" => json!({ "paid": false, "error": null }),
        _ => json!({ "paid": shop.charges.iter().any(|charged| *charged == order) }),
    }
    .to_string()
}

async fn start_shop() -> (Shared, SocketAddr) {
    let shop = Shared::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new()
        .route("/", get(async || ()))
        .route("/pay", post(pay))
        .route("/paid", get(look_up))
        .with_state(Arc::clone(&shop));
    tokio::spawn(axum::serve(listener, routes).into_future());
    (shop, address)
}

/// Starts a new cluster on the generated policy, with shorter waits and `unique`.
async fn start_cluster(api: SocketAddr, lookup: SocketAddr) -> Cluster {
    let lookup = format!("--lookup=http://{lookup}/paid");
    let flags = ["--money=POST /pay", "--reference=/order", &lookup, "--release-after=1s"];
    let rules = initial_policy(&flags)
        .replace("[defaults]\n", SHORT_WAITS)
        .replace("# unique = true", "unique = true\nconfirmations = 2");
    let middleware = policy(&["app"], "").replace("\"gateway\", ", "");
    let rules = rules + &middleware + &admin("ops", "operator");
    let cluster = Setup::single(rules, api).start().await;
    Admin("ops", cluster.api(0)).features_active().await;
    cluster
}

/// `order` is the JSON text of the order's number.
async fn try_pay(gateway: SocketAddr, key: &str, order: &str) -> Result<HttpResponse, String> {
    let headers = [
        ("authorization", "Bearer alice"),
        ("idempotency-key", key),
        ("content-type", "application/json"),
    ];
    send(gateway, Method::POST, "/pay", &headers, format!(r#"{{"order":{order}}}"#)).await
}

/// Retries until the reconciler has finished with the key.
async fn last_response(cluster: &Cluster, key: &str, order: &str) -> HttpResponse {
    let last = Mutex::new(None);
    until(key, async || {
        let response = try_pay(cluster.gateway(0), key, order).await.unwrap();
        let is_final = response.code() != "key-in-progress";
        *last.lock().unwrap() = Some(response);
        is_final
    })
    .await;
    last.into_inner().unwrap().unwrap()
}

async fn block(cluster: &Cluster, key: &str, order: &str) {
    let response = try_pay(cluster.gateway(0), key, order).await.unwrap();
    assert_eq!(response.code(), "outcome-unknown", "{key}: {response:?}");
}

async fn record(cluster: &Cluster, key: &str) -> Value {
    Admin("ops", cluster.api(0)).get(&format!("records?key={key}")).await["records"][0].clone()
}

#[test]
fn answer_with_an_error_is_no_miss() {
    run(async {
        let (shop, api) = start_shop().await;
        let cluster = start_cluster(api, api).await;
        block(&cluster, "paid", r#""unreachable""#).await;
        block(&cluster, "lost", r#""no-error""#).await;

        assert_eq!(last_response(&cluster, "lost", r#""no-error""#).await.status, 201);
        let retry = try_pay(cluster.gateway(0), "paid", r#""unreachable""#).await.unwrap();
        assert_eq!(retry.code(), "key-in-progress", "{retry:?}");
        assert_eq!(record(&cluster, "paid").await["reconciler"]["result"], "inconclusive");
        assert_eq!(shop.lock().unwrap().charges, ["unreachable", "no-error"]);
    });
}

#[test]
fn miss_proves_nothing_for_a_whole_number_with_a_fraction_or_an_exponent() {
    run(async {
        let (shop, api) = start_shop().await;
        let cluster = start_cluster(api, api).await;
        let cases = [
            ("paid-fraction", "1003.0", "outcome-indeterminate"),
            ("paid-exponent", "1.004e3", "outcome-indeterminate"),
            ("lost-integer", "1005", ""),
            ("lost-price", "19.99", ""),
            ("lost-string", r#""1006.0""#, ""),
        ];
        join_all(cases.map(async |(key, order, code)| {
            block(&cluster, key, order).await;
            assert_eq!(last_response(&cluster, key, order).await.code(), code, "{key}");
        }))
        .await;

        let mut charges = shop.lock().unwrap().charges.clone();
        charges.sort();
        assert_eq!(charges, ["1003", "1004", "1005", "1006.0", "19.99"]);
        assert_eq!(record(&cluster, "paid-fraction").await["reconciler"]["result"], "unproven");
    });
}

#[test]
#[ignore = "needs nginx"]
fn cache_of_nginx_does_not_repeat_the_first_miss() {
    run(async {
        let (shop, api) = start_shop().await;
        let configure = |address| {
            vec![format!(
                "pid nginx.pid;
                events {{}}
                http {{
                    proxy_cache_path cache keys_zone=answers:1m;
                    server {{
                        listen {address};
                        location / {{
                            proxy_pass http://{api};
                            proxy_cache answers;
                            proxy_cache_valid 200 10m;
                        }}
                    }}
                }}"
            )]
        };
        let nginx = Kind::Nginx.start(configure).await;
        let cluster = start_cluster(api, nginx.address).await;
        block(&cluster, "slow", "7").await;

        until("the first lookup misses", async || shop.lock().unwrap().lookups > 0).await;
        shop.lock().unwrap().charges.push("7".to_owned());

        assert_eq!(last_response(&cluster, "slow", "7").await.code(), "response-not-replayable");
        assert_eq!(shop.lock().unwrap().charges, ["7"]);
    });
}

#[test]
fn payment_of_a_killed_gateway_stays_blocked_while_the_api_may_have_it_in_a_queue() {
    run(async {
        let (shop, api) = start_shop().await;
        let mut cluster = start_cluster(api, api).await;
        let gateway = cluster.gateway(0);
        let is_queued = until("the API has it", async || !shop.lock().unwrap().keys.is_empty());
        tokio::select! {
            response = try_pay(gateway, "queued", "7") => panic!("{response:?}"),
            () = is_queued => cluster.kill(0),
        }
        cluster.start(0, &[]);
        cluster.ready().await;

        // Middleware waits for no late response, so its later key is released as usual.
        let claim = |attempt: &str| {
            json!({
                "caller": "bob", "attempt": attempt, "method": "POST", "target": "/pay",
                "headers": [["Idempotency-Key", "embedded"], ["Content-Type", "application/json"]],
                "body_base64": "eyJvcmRlciI6OH0=",
            })
        };
        for attempt in ["1", "2"] {
            until("the middleware gets the key", async || {
                let response =
                    claims(cluster.api(0), "app", "/v1/claims/http", &claim(attempt)).await;
                response.unwrap().status == 201
            })
            .await;
        }

        let retry = try_pay(gateway, "queued", "7").await.unwrap();
        assert_eq!(retry.code(), "key-in-progress", "{retry:?}");
        let record = record(&cluster, "queued").await;
        assert_eq!(record["cause"], "lease_expired", "{record}");
        assert_eq!(record["reconciler"]["result"], "not_found", "{record}");
        assert_eq!(record["next"]["actor"], "reconciler", "{record}");
        assert!(record["next"]["advice"].as_str().unwrap().contains("ten minutes"), "{record}");

        // The queue reaches the payment.
        shop.lock().unwrap().charges.push("7".to_owned());
        let body = json!({ "record": record["record"] });
        Admin("ops", cluster.api(0)).post("records/lookup", &body).await;
        assert_eq!(last_response(&cluster, "queued", "7").await.code(), "response-not-replayable");
        assert_eq!(shop.lock().unwrap().charges, ["7"]);
    });
}
