//! Payments whose handler fails, against a provider that deduplicates by key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{HttpResponse, Order};
use crate::support::policy::{admin, policy};
use crate::support::{run, until};

const RECORD: &str = "--tenant a --operation pay --key k";

/// The drain period outlasts any test.
const SLOW: &str = "max_execution = '10m'\n";
/// The drain period is 7 s.
const FAST: &str = "lease = '3s'\nmax_execution = '3s'\nanswer_within = '3s'\n";

/// In place of a status, for a handler that never responds.
const HANGS: u16 = 0;

const LOOKUP: &str = "
[operation.reconcile]
url = 'http://API/payments/{upstream_key}'
found = { '/state' = { exists = true } }
not_found = { '/missing' = true }
response.status = { '/state' = { paid = 201, declined = 402 } }
";

#[derive(Default)]
struct Ledger {
    /// The handler's next statuses, and the row that it commits with each. After them it succeeds.
    script: Vec<(u16, Option<&'static str>)>,
    /// The key and request ID of every call of the handler.
    calls: Vec<(String, String)>,
    /// The provider charges once for each key.
    charges: BTreeSet<String>,
    rows: BTreeMap<String, &'static str>,
}

type Shared = Arc<Mutex<Ledger>>;

async fn pay(State(ledger): State<Shared>, headers: HeaderMap, _body: String) -> StatusCode {
    let [key, id] = ["idempotency-key", "x-request-id"].map(|it| headers[it].to_str().unwrap());
    let status = charge(&mut ledger.lock().unwrap(), key, id);
    if status == HANGS {
        std::future::pending::<()>().await;
    }
    StatusCode::from_u16(status).unwrap()
}

fn charge(ledger: &mut Ledger, key: &str, id: &str) -> u16 {
    let (status, row) = *ledger.script.get(ledger.calls.len()).unwrap_or(&(201, Some("paid")));
    ledger.calls.push((key.to_owned(), id.to_owned()));
    ledger.charges.extend((status != 429).then(|| key.to_owned()));
    ledger.rows.extend(row.map(|state| (key.to_owned(), state)));
    status
}

async fn look_up(State(ledger): State<Shared>, Path(key): Path<String>) -> Json<Value> {
    let row = ledger.lock().unwrap().rows.get(&key).copied();
    Json(row.map_or(json!({ "missing": true }), |state| json!({ "state": state })))
}

fn shop_policy(api: SocketAddr, settings: &str) -> String {
    let operation = "[[operation]]\nname = 'pay'\nmatch = 'POST /payments'\n\
                     references = ['/order']\nforward = { key = 'derived' }\n";
    let admins = admin("ops", "operator") + &admin("bob", "operator") + &admin("vic", "viewer");
    policy(&["a"], &(admins + operation + &settings.replace("API", &api.to_string())))
}

struct Shop {
    cluster: Cluster,
    api: SocketAddr,
    ledger: Shared,
    /// Stops the API.
    stop: Arc<Notify>,
    server: JoinHandle<std::io::Result<()>>,
}

impl Shop {
    async fn start(settings: &str, script: &[(u16, Option<&'static str>)]) -> Self {
        let ledger = Arc::new(Mutex::new(Ledger { script: script.to_vec(), ..Ledger::default() }));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let api = listener.local_addr().unwrap();
        let routes = Router::new().route("/payments", post(pay));
        let routes = routes.route("/payments/{key}", get(look_up)).with_state(ledger.clone());
        let stop = Arc::new(Notify::new());
        let server =
            axum::serve(listener, routes).with_graceful_shutdown(stop.clone().notified_owned());
        let server = tokio::spawn(server.into_future());
        let mut setup = Setup::single(shop_policy(api, settings), api);
        setup.gateway = ENCRYPTION.to_owned();
        let mut cluster = setup.prepare();
        write_keys(&cluster, &["ab"]);
        cluster.start(0, &[]);
        cluster.ready().await;
        Admin("ops", cluster.api(0)).features_active().await;
        Self { cluster, api, ledger, stop, server }
    }

    fn admin(&self, name: &'static str) -> Admin {
        Admin(name, self.cluster.api(0))
    }

    async fn pay(&self, order: u32) -> HttpResponse {
        let order = Order::new("k").path("/payments").body(&json!({ "order": order }).to_string());
        loop {
            let response = order.post(self.cluster.gateway(0)).await;
            if response.status != 503 {
                return response;
            }
        }
    }

    /// Retries as a client does, and fails if it is told to stop.
    async fn outcome(&self) -> HttpResponse {
        until("the payment has an outcome", async || {
            let response = self.pay(1).await;
            assert!(response.status != 409 || response.code() == "key-in-progress");
            response.status != 409
        })
        .await;
        self.pay(1).await
    }

    async fn record(&self) -> Value {
        self.admin("ops").get("record?tenant=a&operation=pay&key=k").await
    }

    async fn release(&self, flags: &str) {
        until("the key is blocked", async || self.record().await["state"] == "indeterminate").await;
        let fence = &self.record().await["fence"];
        let resolve = format!("resolve {RECORD} --fence {fence} --released --force --reason x");
        records(&self.cluster, &(resolve + flags)).await.unwrap();
    }

    fn calls_and_charges(&self) -> (usize, usize) {
        let ledger = self.ledger.lock().unwrap();
        (ledger.calls.len(), ledger.charges.len())
    }

    /// Asserts that the record lists every call of the handler, and is found by each.
    async fn assert_timeline(&self, outcomes: &[&str]) {
        let (record, calls) = (self.record().await, self.ledger.lock().unwrap().calls.clone());
        assert_eq!((&record["attempts"], calls.len()), (&json!(outcomes.len()), outcomes.len()));
        for (at, (key, id)) in calls.iter().enumerate() {
            let shown = ["upstream_key", "request_id", "outcome"];
            let shown = shown.map(|it| record["timeline"][at][it].as_str().unwrap_or_default());
            assert_eq!(shown, [key, id, outcomes[at]], "{record}");
            for search in [format!("list --key {key}"), format!("list --request-id {id}")] {
                let found = records(&self.cluster, &(search + " --json")).await.unwrap();
                assert_eq!(found.matches(record["log_id"].as_str().unwrap()).count(), 1, "{found}");
            }
        }
    }
}

#[test]
fn a_released_payment_is_not_reported_as_unexecuted_while_the_api_is_down() {
    run(async {
        let mut shop = Shop::start(SLOW, &[(502, None)]).await;
        assert_eq!(shop.pay(1).await.code(), "outcome-unknown");
        shop.stop.notify_one();
        (&mut shop.server).await.unwrap().unwrap();
        shop.release("").await;
        // The second order is another request, and has never run.
        for (order, executed) in [(1, "unknown"), (2, "no"), (1, "unknown")] {
            let response = shop.pay(order).await;
            assert_eq!(response.code(), "upstream-unreachable");
            assert_eq!(response.json()["executed"], executed);
        }
    });
}

#[test]
fn a_charge_that_the_lookup_cannot_see_is_not_repeated() {
    run(async {
        let settings = format!("{FAST}{LOOKUP}release_after = '1s'\nconfirmations = 2");
        let shop = Shop::start(&settings, &[(502, None)]).await;
        assert_eq!(shop.pay(1).await.code(), "outcome-unknown");
        assert_eq!(shop.outcome().await.status, 201);
        assert_eq!(shop.calls_and_charges(), (2, 1));
    });
}

#[test]
fn a_payment_that_ends_in_a_500_is_found_before_the_drain_period_ends() {
    run(async {
        let settings = format!("money = true\n{SLOW}{LOOKUP}");
        let shop = Shop::start(&settings, &[(500, Some("paid"))]).await;
        assert_eq!(shop.pay(1).await.status, 504);
        assert_eq!(shop.outcome().await.status, 201);
        assert_eq!(shop.calls_and_charges(), (1, 1));
        shop.assert_timeline(&["unknown"]).await;
    });
}

#[test]
fn a_success_after_a_timeout_is_stored_only_after_the_drain_period() {
    run(async {
        let timed_out = async |status| {
            let shop = Shop::start(&format!("{FAST}{LOOKUP}"), &[(status, Some("paid"))]).await;
            let started = Instant::now();
            shop.pay(1).await;
            // An operator's lookup must not cut the wait short either.
            drop(records(&shop.cluster, &format!("lookup {RECORD}")).await);
            assert_eq!(shop.outcome().await.status, 201);
            assert!(started.elapsed() >= Duration::from_millis(6990), "{status}");
            assert_eq!(shop.calls_and_charges(), (1, 1));
        };
        tokio::join!(timed_out(HANGS), timed_out(504));
    });
}

#[test]
fn a_decline_is_stored_after_the_drain_period() {
    run(async {
        let shop = Shop::start(&format!("{FAST}{LOOKUP}"), &[(502, Some("declined"))]).await;
        let started = Instant::now();
        shop.pay(1).await;
        let replay = shop.outcome().await;
        assert_eq!((replay.status.as_u16(), replay.json()), (402, json!({ "state": "declined" })));
        assert!(started.elapsed() >= Duration::from_millis(6990));
        assert_eq!(shop.calls_and_charges().0, 1);
    });
}

#[test]
fn a_released_request_keeps_its_key_across_renaming_and_resharding() {
    run(async {
        let digests = format!("[encryption]\ndigest_key = '{KEY_ID}'\n");
        let shop = Shop::start(&digests, &[(502, None), (429, None), (502, None)]).await;
        shop.pay(1).await;
        shop.release("").await;
        let renamed = shop_policy(shop.api, &format!("scope = 'account'\n{digests}"));
        let applied = shop.cluster.apply(0, &renamed, false).await;
        assert_eq!(applied.status, 200, "{}", applied.text());
        assert_eq!(shop.pay(1).await.status, 429);
        let resharded = shop.admin("ops").post("cluster/reshard", &json!({ "shards": 4 })).await;
        assert!(resharded.status.is_success(), "{}", resharded.text());
        until("the draining set counts the released record", async || {
            let sets = &shop.admin("ops").get("cluster").await["shard_sets"];
            sets.as_array()
                .unwrap()
                .iter()
                .any(|it| it["state"] == "draining" && it["records"] == 1)
        })
        .await;
        shop.pay(1).await;
        shop.release("").await;
        assert_eq!(shop.pay(1).await.status, 201);
        assert!(shop.pay(1).await.is_replay());
        assert_eq!(shop.calls_and_charges(), (4, 1));
        shop.assert_timeline(&["unknown", "not_executed", "unknown", "completed"]).await;
    });
}

#[test]
fn only_the_same_request_gets_the_released_key_even_under_other_fingerprint_rules() {
    run(async {
        let shop = Shop::start("", &[(502, None), (429, None)]).await;
        shop.pay(1).await;
        shop.release("").await;
        assert_eq!(shop.pay(2).await.status, 429);
        let changed = shop_policy(shop.api, "fingerprint = { ignore = ['/note'] }");
        let applied = shop.cluster.apply(0, &changed, false).await;
        assert_eq!(applied.status, 200, "{}", applied.text());
        assert_eq!(shop.pay(1).await.status, 201);
        assert_eq!(shop.calls_and_charges(), (3, 1));
        let calls = &shop.ledger.lock().unwrap().calls;
        assert_ne!(calls[0].0, calls[1].0);
    });
}

#[test]
fn a_new_key_needs_both_approvers_and_the_record_shows_both_charges_until_it_is_erased() {
    run(async {
        let shop = Shop::start("second_approval = true", &[(502, None)]).await;
        shop.pay(1).await;
        shop.release(" --new-key").await;
        let record = shop.record().await;
        for (new_key, status) in [(false, 409), (true, 200)] {
            let body = json!({ "record": record["record"], "fence": record["fence"], "force": true,
                "verdict": "released", "reason": "agreed", "new_key": new_key,
                "approves": record["pending_approval"]["id"] });
            assert_eq!(shop.admin("bob").post("records/resolve", &body).await.status, status);
        }
        assert_eq!(shop.pay(1).await.status, 201);
        assert_eq!(shop.calls_and_charges(), (2, 2));
        shop.assert_timeline(&["unknown", "completed"]).await;
        assert_eq!(shop.record().await["timeline"][0]["upstream_status"], 502);

        records(&shop.cluster, "erase --tenant a --reason asked").await.unwrap();
        assert!(!shop.record().await.to_string().contains("request_id"));
    });
}

#[test]
fn each_takeover_has_its_own_request_id_and_cause() {
    run(async {
        let settings = "on_unknown = 'takeover'\n\
            downstream = [{ idempotent = true, retention = '30d', key_max = 255 }]";
        let shop = Shop::start(settings, &[(502, None), (504, None)]).await;
        until("a takeover succeeds", async || shop.pay(1).await.status == 201).await;
        shop.assert_timeline(&["unknown", "unknown", "completed"]).await;
        let timeline = &shop.record().await["timeline"];
        assert_eq!([0, 1].map(|at| timeline[at]["upstream_status"].clone()), [502, 504]);
    });
}

#[test]
fn an_operator_looks_up_a_record_that_the_reconciler_has_given_up() {
    run(async {
        let settings = format!("{SLOW}{LOOKUP}max_age = '1s'");
        let shop = Shop::start(&settings, &[(502, Some("pending"))]).await;
        shop.pay(1).await;
        until("it gives up", async || shop.pay(1).await.code() == "outcome-indeterminate").await;
        let body = json!({ "record": shop.record().await["record"] });
        let look_up = async |name| shop.admin(name).post("records/lookup", &body).await;
        assert_eq!(look_up("vic").await.status, 403);
        assert_eq!(look_up("ops").await.json()["result"], "inconclusive");
        assert_eq!(shop.record().await["reconciler"]["answer"], json!({ "/state": "pending" }));

        shop.ledger.lock().unwrap().rows.values_mut().for_each(|state| *state = "paid");
        let printed = records(&shop.cluster, &format!("lookup {RECORD}")).await.unwrap();
        assert_eq!(printed.trim(), "completed");
        assert_eq!(look_up("ops").await.status, 409);
        assert_eq!(shop.pay(1).await.status, 201);
        assert_eq!(shop.calls_and_charges(), (1, 1));
    });
}
