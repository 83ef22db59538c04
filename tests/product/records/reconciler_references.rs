//! Lookups by an order number, for callers who share their keys and for a single one.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use futures_util::future::join_all;
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::{run, until};

const SHARED: &str = "[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'\n";
const BY_ORDER: &str = "order={/order}";
const UNIQUE: &str = "unique = true";

/// An API whose first attempt at each key fails with 500. The key's first word says what that
/// attempt has done: `paid`, `declined` or `lost`.
#[derive(Default)]
struct Shop {
    keys: Vec<String>,
    payments: Vec<Value>,
}

type Shared = Arc<Mutex<Shop>>;

async fn serve(
    State(shop): State<Shared>,
    target: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let mut shop = shop.lock().unwrap();
    if let Some(query) = target.query() {
        let (_, order) = form_urlencoded::parse(query.as_bytes()).next().unwrap();
        let found = Vec::from_iter(shop.payments.iter().filter(|it| it["order"] == *order));
        return (StatusCode::OK, json!({ "data": found }).to_string());
    }

    let key = headers["idempotency-key"].to_str().unwrap().to_owned();
    let is_retry = shop.keys.contains(&key);
    let state = if is_retry { "paid" } else { key.split('-').next().unwrap() };
    if state != "lost" {
        let order = serde_json::from_str::<Value>(&body).unwrap()["order"].clone();
        let payer = headers["authorization"].to_str().unwrap();
        shop.payments.push(json!({ "order": order, "state": state, "payer": payer }));
    }
    shop.keys.push(key);
    (if is_retry { StatusCode::CREATED } else { StatusCode::INTERNAL_SERVER_ERROR }, "{}".into())
}

struct Fixture {
    cluster: Cluster,
    shop: Shared,
}

/// One client's request.
#[derive(Clone, Copy)]
struct Payment<'a> {
    user: &'a str,
    path: &'a str,
    key: &'a str,
    order: &'a str,
    account: Option<&'a str>,
    cookie: Option<&'a str>,
}

impl<'a> Payment<'a> {
    /// Alice pays the order that is named like her key.
    fn new(path: &'a str, key: &'a str) -> Self {
        Self { user: "alice", path, key, order: key, account: None, cookie: None }
    }

    async fn post(self, gateway: SocketAddr) -> HttpResponse {
        let token = format!("Bearer {}", self.user);
        let mut headers = vec![
            ("authorization", &*token),
            ("idempotency-key", self.key),
            ("content-type", "application/json"),
        ];
        headers.extend(self.account.map(|account| ("stripe-account", account)));
        headers.extend(self.cookie.map(|cookie| ("cookie", cookie)));
        let body = json!({ "order": self.order }).to_string();
        send(gateway, Method::POST, self.path, &headers, body).await.unwrap()
    }
}

impl Fixture {
    /// Each operation has a route, the query of its lookup and further settings of that lookup.
    async fn start(callers: &str, operations: &[(&str, &str, &str)]) -> Self {
        let shop = Shared::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = listener.local_addr().unwrap();
        let routes = Router::new().fallback(serve).with_state(Arc::clone(&shop));
        tokio::spawn(axum::serve(listener, routes).into_future());

        let mut rules = admin("ops", "operator") + callers;
        for (number, (route, query, more)) in operations.iter().enumerate() {
            rules += &format!(
                "[[operation]]\nmatch = 'POST {route}'\nmoney = true\nstore.500 = 'unknown'\n\
                 lease = '2s'\nmax_execution = '2s'\n\
                 references = ['/order', 'header:Stripe-Account']\n\
                 [operation.reconcile]\nurl = 'http://{api}/{number}?{query}'\n\
                 found.'/data' = {{ empty = false }}\nnot_found.'/data' = {{ empty = true }}\n\
                 response.status.'/data/0/state' = {{ paid = 201, declined = 402 }}\n\
                 response.body = '/data/0'\nrelease_after = '1s'\nconfirmations = 2\n{more}\n"
            );
        }
        let cluster = Setup::single(rules, api).start().await;
        Admin("ops", cluster.api(0)).features_active().await;
        Self { cluster, shop }
    }

    /// Blocks the payment's key, and retries until the reconciler has finished with it.
    async fn settle(&self, payment: Payment<'_>) -> HttpResponse {
        let gateway = self.cluster.gateway(0);
        assert_eq!(payment.post(gateway).await.code(), "outcome-unknown", "{}", payment.key);
        let last = Mutex::new(None);
        until(payment.key, async || {
            let response = payment.post(gateway).await;
            let is_final = response.code() != "key-in-progress";
            *last.lock().unwrap() = Some(response);
            is_final
        })
        .await;
        last.into_inner().unwrap().unwrap()
    }

    async fn record(&self, key: &str) -> Value {
        let ops = Admin("ops", self.cluster.api(0));
        ops.get(&format!("records?key={key}")).await["records"][0].clone()
    }

    fn paid(&self, order: &str) -> usize {
        let payments = &self.shop.lock().unwrap().payments;
        payments.iter().filter(|it| it["order"] == order && it["state"] == "paid").count()
    }
}

#[test]
fn order_number_settles_the_payments_of_callers_who_share_their_keys() {
    run(async {
        let operations = [
            ("/pay", BY_ORDER, UNIQUE),
            ("/instalments", BY_ORDER, ""),
            ("/orders/{id}/pay", "order={path:id}", UNIQUE),
            ("/connect", "order={/order}&account={header:Stripe-Account}", UNIQUE),
        ];
        let fixture = Fixture::start(SHARED, &operations).await;
        let in_account = |payment| Payment { account: Some("acct_2"), ..payment };
        let cases = [
            (Payment::new("/pay", "paid-1"), "response-not-replayable", 1),
            (Payment::new("/pay", "lost-1"), "", 1),
            (Payment::new("/pay", "declined-1"), "outcome-indeterminate", 0),
            (Payment::new("/instalments", "lost-2"), "", 1),
            (Payment::new("/instalments", "paid-2"), "outcome-indeterminate", 1),
            (Payment::new("/orders/paid-3/pay", "paid-3"), "response-not-replayable", 1),
            (in_account(Payment::new("/pay", "lost-4")), "outcome-indeterminate", 0),
            (in_account(Payment::new("/connect", "lost-5")), "", 1),
        ];
        let responses = join_all(cases.map(|(payment, ..)| fixture.settle(payment))).await;
        for ((payment, code, paid), response) in cases.into_iter().zip(responses) {
            assert_eq!(response.code(), code, "{}: {response:?}", payment.key);
            assert_eq!(fixture.paid(payment.order), paid, "{}", payment.key);
        }

        // Whoever knows an order's number gets neither its receipt nor a second payment.
        let bob = Payment { user: "bob", order: "paid-1", ..Payment::new("/pay", "lost-6") };
        let response = fixture.settle(bob).await;
        assert_eq!(response.code(), "response-not-replayable");
        assert!(!response.text().contains("alice"), "{response:?}");
        assert_eq!(fixture.paid("paid-1"), 1);

        assert_eq!(fixture.record("lost-4").await["reconciler"]["result"], "unproven");
        let record = fixture.record("declined-1").await;
        assert_eq!(record["next"]["actor"], "operator", "{record}");
        assert_eq!(record["reconciler"]["result"], "ambiguous", "{record}");
        assert_eq!(record["reconciler"]["answer"]["/data/0/state"], "declined", "{record}");
        let release = json!({
            "record": record["record"], "fence": record["fence"], "verdict": "released",
            "reason": "not checked",
        });
        let ops = Admin("ops", fixture.cluster.api(0));
        assert_eq!(ops.post("records/resolve", &release).await.status, 409);
    });
}

#[test]
fn only_caller_gets_the_response_of_a_unique_order_and_never_of_an_earlier_instalment() {
    run(async {
        let operations = [("/pay", BY_ORDER, UNIQUE), ("/instalments", BY_ORDER, "")];
        let fixture = Fixture::start(&policy(&["a"], ""), &operations).await;
        let user = &api_key("a");

        let paid = fixture.settle(Payment { user, ..Payment::new("/pay", "paid-1") }).await;
        assert!(paid.is_replay() && paid.json()["order"] == "paid-1", "{paid:?}");

        let second = Payment { user, order: "paid-1", ..Payment::new("/instalments", "lost-1") };
        assert_eq!(fixture.settle(second).await.code(), "outcome-indeterminate");
    });
}

#[test]
fn user_behind_an_api_key_gets_no_other_users_response_although_the_session_is_ignored() {
    run(async {
        let callers = policy(&["a"], "[defaults]\nfingerprint.ignore = ['cookie:sessionid']\n");
        let fixture = Fixture::start(&callers, &[("/pay", BY_ORDER, UNIQUE)]).await;
        let user = &api_key("a");

        for (key, session) in [("paid-1", "sessionid=alice"), ("lost-1", "sessionid=bob")] {
            let cookie = Some(session);
            let payment = Payment { user, cookie, order: "7", ..Payment::new("/pay", key) };
            assert_eq!(fixture.settle(payment).await.code(), "response-not-replayable");
        }
        assert_eq!(fixture.paid("7"), 1);
    });
}
