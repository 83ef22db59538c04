//! The reconciler against an API whose lookup response depends on the key.

use std::fs;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::access::audit::await_entry;
use crate::access::encryption::{ENCRYPTION, KEY_ID, reload_keys, write_keys};
use crate::records::record_details::records;
use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::Order;
use crate::support::policy::{admin, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{run, until};

/// The lease, `max_execution` and the allowance for clock skew, less rounding.
const DRAIN: Duration = Duration::from_millis(6990);

/// The key and time of every lookup.
type Lookups = Arc<Mutex<Vec<(String, Instant)>>>;

async fn lookup_api(lookups: Lookups) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: Request<Incoming>| {
        let mut query = form_urlencoded::parse(request.uri().query().unwrap().as_bytes());
        let key = query.next().unwrap().1.into_owned();
        let state = key.split('-').next().unwrap();
        let status = match state {
            _ if request.headers()["authorization"] != "Bearer lookup-token" => 401,
            "lost" => 404,
            "failing" => 500,
            _ => 200,
        };
        let body = json!({ "payment": { "id": 7, "key": key, "state": state } }).to_string();
        lookups.lock().unwrap().push((key, Instant::now()));
        std::future::ready(Response::builder().status(status).body(body))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let connection = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(connection, service.clone()));
        }
    });
    address
}

fn operation(name: &str, api: SocketAddr, more: &str) -> String {
    format!(
        r#"
[[operation]]
match = "POST /{name}"
name = "{name}"
lease = "3s"
max_execution = "3s"
answer_within = "3s"
[operation.reconcile]
url = "http://{api}/payments?key={{upstream_key}}&operation={name}"
headers.Authorization = "Bearer {{secret:token}}"
found."/payment/state" = "paid"
not_found_status = [404]
response.status = 201
response.body = "/payment"
response.headers.Location = "/payments/{{response:/payment/id}}"
{more}
"#
    )
}

async fn start(lookups: &Lookups, encryption: &str) -> (Cluster, Upstream) {
    let (upstream, api) = (Upstream::start().await, lookup_api(lookups.clone()).await);
    let rest = admin("ops", "operator")
        + encryption
        + &operation("derived", api, "[operation.forward]\nkey = 'derived'")
        + &operation("orders", api, "release_after = '1s'\nconfirmations = 2")
        + &operation("resumed", api, "release_after = '1s'").replacen(
            "lease",
            "on_unknown = 'resume'\njournal = 'always'\nlease",
            1,
        )
        + &operation("kept", api, "rate = 1")
        + &operation("aged", api, "max_age = '1s'");
    let mut setup = Setup::single(policy(&["a"], &rest), upstream.address);
    setup.gateway = "[reconciler]\nsecrets_dir = \"secrets\"\n".to_owned();
    if !encryption.is_empty() {
        setup.gateway += ENCRYPTION;
    }
    let mut cluster = setup.prepare();
    write_keys(&cluster, &["ab"]);
    fs::create_dir(cluster.folder.path().join("secrets")).unwrap();
    fs::write(cluster.folder.path().join("secrets/token"), "lookup-token\r\n").unwrap();
    cluster.start(0, &[]);
    cluster.ready().await;
    (cluster, upstream)
}

#[test]
fn reconciler_never_decides_a_request_with_an_open_journal() {
    run(async {
        let lookups = Lookups::default();
        let (cluster, upstream) = start(&lookups, "").await;
        let ops = Admin("ops", cluster.api(0));
        ops.features_active().await;
        upstream.on("/resumed", |_, _| {
            let response = Response::builder().header("idempotency-journal", "blocked; step=\"a\"");
            response.body(whole("")).unwrap()
        });
        for key in ["lost-open", "paid-open"] {
            Order::new(key).path("/resumed").post(cluster.gateway(0)).await;
        }

        // Two lookups of a later request show that the reconciler has passed over these.
        Order::new("pending-1").path("/orders?drop=after").post(cluster.gateway(0)).await;
        until("it is looked up twice", async || lookups.lock().unwrap().len() >= 2).await;
        assert!(lookups.lock().unwrap().iter().all(|(key, _)| key == "pending-1"));
        assert_eq!(ops.get("records?next=reconciler").await["records"][0]["key"], "pending-1");
        assert!(records(&cluster, "list --next operator").await.unwrap().ends_with("2 waiting\n"));

        let by_hand = "lookup --tenant a --operation resumed --key paid-open";
        assert!(records(&cluster, by_hand).await.unwrap_err().contains("open journal"));
    });
}

#[test]
fn reconciler_resolves_only_conclusive_lookups() {
    run(async {
        let lookups = Lookups::default();
        let (cluster, upstream) = start(&lookups, "").await;
        let cases = [
            ("orders", "paid-a&b=%41+/#", "completed"),
            ("orders", "lost-1", "released"),
            ("orders", "pending-1", "indeterminate"),
            ("orders", "failing-1", "indeterminate"),
            ("kept", "lost-kept-1", "indeterminate"),
            ("kept", "lost-kept-2", "indeterminate"),
            ("aged", "pending-aged", "indeterminate"),
        ];
        let (begin, gateway) = (Instant::now(), cluster.gateway(0));
        for (operation, key, _) in cases {
            let order = Order::new(key).path(&format!("/{operation}?drop=after"));
            until(key, || async { order.post(gateway).await.code().starts_with("outcome-") }).await;
        }
        let times = |prefix: &str| -> Vec<Duration> {
            let lookups = lookups.lock().unwrap();
            lookups.iter().filter(|it| it.0.starts_with(prefix)).map(|it| it.1 - begin).collect()
        };
        until("two verdicts", || async { cluster.log(0).matches("record resolved").count() >= 2 })
            .await;
        until("repeated misses", || async { times("lost-kept").len() >= 7 }).await;

        for (operation, key, state) in cases {
            let get = format!("get --tenant a --operation {operation} --key {key}");
            let record: Value = records(&cluster, &get).await.unwrap().parse().unwrap();
            assert_eq!(record["state"], state, "{key}");
            assert_eq!(
                record["history"][0]["by"] == "oncegate:reconciler",
                state != "indeterminate"
            );
            assert!(!cluster.log(0).contains(key));
        }
        // Only lower bounds, which a slow machine cannot break.
        assert!(times("lost-1").last() >= Some(&(2 * DRAIN)));
        for (earlier, time) in (0..).zip(times("lost-kept")) {
            assert!(time >= Duration::from_secs(earlier), "the rate is exceeded");
        }
        assert!(times("pending-aged").len() <= 1, "a second lookup would be past max_age");
        assert!(!cluster.log(0).contains("lookup-token"));

        let paid = cases[0].1;
        let replay = Order::new(paid).path("/orders?drop=after").post(gateway).await;
        assert_eq!((replay.status.as_u16(), replay.header("location")), (201, Some("/payments/7")));
        assert_eq!(replay.json(), json!({ "id": 7, "key": paid, "state": "paid" }));
        assert_eq!(upstream.executions(paid), 1);
    });
}

#[test]
fn lookups_use_the_forwarded_key_when_names_hold_digests() {
    run(async {
        let (lookups, digests) =
            (Lookups::default(), format!("[encryption]\ndigest_key = '{KEY_ID}'\n"));
        let (cluster, upstream) = start(&lookups, &digests).await;
        let gateway = cluster.gateway(0);
        let orders = ["/orders", "/derived"]
            .map(|it| Order::new("paid-1").path(&format!("{it}?drop=after")));
        for order in &orders {
            until("a reset", || async { order.post(gateway).await.code().starts_with("outcome-") })
                .await;
        }
        assert_eq!(upstream.ledger().len(), 2);
        for execution in upstream.ledger() {
            let looked_up = || lookups.lock().unwrap().iter().any(|it| it.0 == execution.key);
            until("the forwarded key is looked up", || async { looked_up() }).await;
        }
        until("a replay", || async { orders[0].post(gateway).await.is_replay() }).await;
        let record = records(&cluster, "get --tenant a --operation orders --key paid-1").await;
        let record: Value = record.unwrap().parse().unwrap();
        let log_id = record["log_id"].as_str().unwrap();
        until("the log names the record", || async { cluster.log(0).contains(log_id) }).await;
        let query = format!("by=oncegate:reconciler&record={}", record["record"].as_str().unwrap());
        let entry = await_entry(Admin("ops", cluster.api(0)), &query, "succeeded").await;
        assert_eq!(entry["details"]["verdict"], "completed");
    });
}

#[test]
fn no_response_is_stored_without_the_required_key() {
    run(async {
        let required = format!("[encryption]\nrequired_key = '{KEY_ID}'\n");
        let (cluster, _upstream) = start(&Lookups::default(), &required).await;
        let (gateway, token) = (cluster.gateway(0), cluster.folder.path().join("secrets/token"));
        // Lookups fail until the required key is gone. The other key still decrypts the details.
        fs::remove_file(&token).unwrap();
        reload_keys(&cluster, &["cd", "ab"]).await;
        let order = Order::new("paid-1").path("/orders?drop=after");
        until("a reset", async || order.post(gateway).await.code().starts_with("outcome-")).await;
        reload_keys(&cluster, &["cd"]).await;
        fs::write(token, "lookup-token").unwrap();
        until("a refusal", async || cluster.log(0).contains("completed is unconfirmed")).await;
        reload_keys(&cluster, &["cd", "ab"]).await;
        until("a replay", async || order.post(gateway).await.is_replay()).await;
    });
}
