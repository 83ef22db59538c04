//! The gateways name what does not fit, and the settings that they ask about cure it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::{Value, json};

use super::findings::{AS_LIVE, line, verify};
use super::*;
use crate::configuration::namings::apply;
use crate::replication::standalone_gateways::Gateway;
use crate::support::console::Admin;
use crate::support::upstream::{Reply, Upstream, whole};
use crate::support::{fresh_key, run, until};

const MISFIT: &str = "did not fit the policy";

const LISTED: &str = "[[operation]]\nmatch = 'POST /tokens'\nmax_snapshot = '0B'\n";
const UNFIT: &str = "[[operation]]\nmatch = 'POST /slow'\nanswer_within = '2s'\n\
    [[operation]]\nmatch = 'POST /refunds'\nmoney = true\n";

/// What [`send_misfits`] causes: each route, its code and the setting that its question leads to.
const EXPECTED: [(&str, &str, &str); 10] = [
    ("POST /carts/{id}/order", "stored-refusal", r#"store = { "409" = "release" }"#),
    ("POST /chat", "buffered-stream", "stream = true"),
    ("POST /export", "large-response", r#"max_snapshot = "128KiB""#),
    ("POST /import", "large-request", "gateway.max_request_body=8KiB"),
    ("PUT /messages", "ignored-key", ""),
    ("POST /refunds", "no-references", r#"references = ["/FIELD"]"#),
    ("POST /rpc", "json-rpc-id", r#"profile = "json-rpc""#),
    ("POST /service", "unlisted-credential", r#""cookie:sessionid", "header:NAME"]"#),
    ("POST /slow", "slow-response", r#"answer_within = "10s""#),
    (
        "POST /typo",
        "misspelled-key",
        r#"headers = ["idempotency-key", "x-idempotency-key", "NAME"]"#,
    ),
];

fn events(pause: Duration) -> Reply {
    let events = stream::iter([Duration::ZERO, pause]).then(async |pause| {
        tokio::time::sleep(pause).await;
        Ok::<_, Infallible>(Frame::data(Bytes::from("data: {}\n\n")))
    });
    let response = Response::builder().header("content-type", "text/event-stream");
    response.body(StreamBody::new(events).boxed_unsync()).unwrap()
}

async fn api() -> Upstream {
    let api = Upstream::start().await;
    let later = |status: u16| {
        Response::builder().status(status).header("retry-after", "1").body(whole("")).unwrap()
    };
    api.on("/carts/hunter2/order", move |_, _| later(409));
    api.on("/limited", move |_, request| later(if request.key == "taken" { 409 } else { 201 }));
    api.on("/chat", |_, _| events(Duration::from_millis(200)));
    api.on("/rpc", |_, _| Response::new(whole(r#"{"id":1,"result":[7]}"#)));
    for path in ["/export", "/tokens"] {
        api.on(path, |_, _| Response::new(whole("x".repeat(100_000))));
    }
    api
}

async fn call(gateway: SocketAddr, target: &str, key: &str, body: Value) -> HttpResponse {
    let headers = [LIVE, ("idempotency-key", key), ("content-type", "application/json")];
    send(gateway, Method::POST, target, &headers, body.to_string()).await.unwrap()
}

fn rpc(id: u32, amount: u32) -> Value {
    json!({ "id": id, "method": "sale.create", "params": [amount] })
}

async fn send_misfits(gateway: SocketAddr) {
    for target in
        ["/carts/hunter2/order?hunter2", "/chat", "/export", "/refunds", "/slow?delay=2100"]
    {
        call(gateway, target, &fresh_key(), json!({ "orderId": "hunter2" })).await;
    }
    call(gateway, "/import", &fresh_key(), "x".repeat(5000).into()).await;

    let key = fresh_key();
    for id in [1, 2] {
        call(gateway, "/rpc", &key, rpc(id, 5)).await;
    }
    for (method, path, headers) in [
        (Method::PUT, "/messages", [LIVE, ("idempotency-key", "hunter2")]),
        (Method::POST, "/typo", [LIVE, ("idempotency-token", "hunter2")]),
        (Method::POST, "/service", [("x-api-key", "hunter2"), ("idempotency-key", "k")]),
    ] {
        send(gateway, method, path, &headers, "").await.unwrap();
    }
}

/// Each of these resembles a misfit.
async fn send_fitting(gateway: SocketAddr) {
    for (target, key, body) in [
        ("/v1/payments", "payment", json!({})),
        ("/orders?status=409", "conflict", json!({})),
        ("/limited", "free", json!({})),
        ("/limited", "taken", json!({})),
        ("/tokens", "token", json!({})),
        ("/calls", "call", rpc(1, 5)),
        ("/calls", "call", rpc(2, 6)),
        ("/cards", "card", json!({ "id": 1, "method": "visa" })),
        ("/cards", "card", json!({ "id": 2, "method": "visa" })),
    ] {
        call(gateway, target, key, body).await;
    }
    send(gateway, Method::GET, "/orders", &[("idempotency-key", "k")], "").await.unwrap();
    send(gateway, Method::PUT, "/orders", &[LIVE], "").await.unwrap();
}

async fn listed(cluster: &Cluster) -> Vec<Value> {
    let list = Admin("ops", cluster.api(0)).get("policy/advice").await;
    list["advice"].as_array().unwrap().clone()
}

/// Sends the same requests through a node and a standalone gateway.
async fn advised_cluster(api: &Upstream, defaults: &str) -> (Cluster, Gateway) {
    let limit = "max_request_body = '4KiB'\n";
    let policy = with_admin(&first_policy(&[defaults, LISTED, UNFIT, &listed_api_key()].concat()));
    let setup = Setup { gateway: limit.into(), ..Setup::single(policy, api.address) };
    let cluster = setup.start().await;
    let other = Gateway::start_with(&cluster, api, "other", limit).await;

    send_fitting(cluster.gateway(0)).await;
    tokio::join!(send_misfits(cluster.gateway(0)), send_misfits(other.listen));
    until("both gateways have reported every symptom", async || {
        listed(&cluster).await.iter().filter(|it| it["count"] == 2).count() >= EXPECTED.len()
    })
    .await;

    let advice = listed(&cluster).await;
    assert_eq!(advice.len(), EXPECTED.len(), "{advice:#?}");
    for (found, (route, code, setting)) in advice.iter().zip(EXPECTED) {
        assert!(found["route"] == route && found["code"] == code, "{found:#}");
        let (_, answer) = found["remedy"].as_str().unwrap().split_once("? If so, ").unwrap();
        assert!(answer.contains(setting), "{found:#}");
        assert_eq!(found["lines"].is_string(), code == "slow-response", "{found:#}");
        assert!(!found.to_string().contains("hunter2"), "{found:#}");
    }
    (cluster, other)
}

#[test]
fn cluster_asks_questions_whose_settings_cure_the_routes() {
    run(async {
        let api = api().await;
        let (cluster, _other) = advised_cluster(&api, "").await;
        let printed = cluster.cli(&format!("policy advice --api {}", cluster.api(0))).await;
        assert!(printed.unwrap().contains("- buffered-stream, seen 2 times"));
        cluster.logged(0, r#""operation":"POST /typo""#).await;

        let has_other_cure =
            |route| ["POST /import", "PUT /messages", "POST /service"].contains(&route);
        let cured = EXPECTED.into_iter().filter(|(route, ..)| !has_other_cure(route));
        let tables = Vec::from_iter(cured.map(|(route, _, setting)| {
            let setting = setting.replace("NAME", "Idempotency-Token");
            format!("[[operation]]\nmatch = '{route}'\n{setting}")
        }));
        apply(&cluster, &with_admin(&first_policy(&[LISTED, &tables.join("\n")].concat()))).await;
        let left = EXPECTED.len() - tables.len();
        until("cured advice is gone", async || listed(&cluster).await.len() == left).await;

        let gateway = cluster.gateway(0);
        for (path, executions) in [("/carts/hunter2/order", 2), ("/chat", 1), ("/export", 1)] {
            call(gateway, path, path, json!({})).await;
            assert_eq!(call(gateway, path, path, json!({})).await.is_replay(), executions == 1);
            assert_eq!(api.executions(path), executions);
        }
        for id in [1, 2] {
            let response = call(gateway, "/rpc", "rpc", rpc(id, 5)).await;
            assert_eq!(response.json(), json!({ "id": id, "result": [7] }));
        }
        assert_eq!(api.executions("rpc"), 1);

        // The cure has a cost of its own, which must not pass for a policy that fits.
        let batch = call(gateway, "/rpc", "batch", json!([rpc(1, 5), rpc(2, 6)])).await;
        assert_eq!(batch.status, 400);
        until("the batch gets advice", async || {
            listed(&cluster).await.iter().any(|advice| advice["code"] == "keyed-batch")
        })
        .await;
    });
}

#[test]
fn shadow_mode_gives_the_same_advice() {
    run(async {
        let (cluster, _other) = advised_cluster(&api().await, "mode = 'shadow'\n").await;
        cluster.logged(0, r#""operation":"POST /rpc","verdict":"key-reused""#).await;
    });
}

#[test]
fn instance_leads_to_its_record_before_and_after_it_is_resolved() {
    run(async {
        let (_, cluster) = start(&first_policy("")).await;
        let admin = Admin("ops", cluster.api(0));
        admin.features_active().await;

        // The payment is indexed, and the other route is not.
        for path in ["/v1/payments", "/comments"] {
            let target = format!("{path}?crash");
            let first = post(&cluster, &target, path, &[LIVE]).await.json();
            let instance = first["instance"].as_str().unwrap();
            cluster.logged(0, instance).await;
            cluster.logged(0, &format!(r#""tenant":"app","operation":"POST {path}""#)).await;

            let search = async || admin.get(&format!("records?q={instance}")).await;
            until("it is blocked", async || {
                search().await["records"][0]["state"] == "indeterminate"
            })
            .await;
            let found = search().await;
            let [record] = &found["records"].as_array().unwrap()[..] else { panic!("{found}") };
            assert_eq!(record["key"], path);

            let resolution = json!({
                "record": record["record"], "fence": record["fence"], "reason": "checked",
                "verdict": "completed", "response": { "status": 201, "json": {} },
            });
            assert_eq!(admin.post("records/resolve", &resolution).await.status, 200);
            until("it is found again", async || search().await["records"][0]["key"] == path).await;
        }
    });
}

#[test]
fn verify_sees_a_stream_as_its_client_does() {
    run(async {
        let check = async |defaults| {
            // Only the third request, which `verify` retries, outlasts the gateway's buffer.
            let api = Upstream::start().await;
            api.on("/chat", |number, _| {
                events(Duration::from_millis(if number == 3 { 8000 } else { 300 }))
            });
            verify(api.address, &first_policy(defaults), "/chat", &[AS_LIVE]).await
        };
        let (before, after) = tokio::join!(check(""), check("stream = true"));

        let found = line(&before, "advice buffered-stream", MISFIT);
        assert!(found["advice"].as_str().unwrap().contains("? If so, set stream = true"));
        assert!(found["cure"].is_null());
        assert_eq!(found["failed"], true);
        assert!(after["passed"] == true && !after.to_string().contains(MISFIT), "{after:#}");
        assert!(line(&after, "retry", "ran once")["detail"].is_null());
    });
}

#[test]
fn verify_recognizes_json_rpc_and_its_errors() {
    run(async {
        let api = Upstream::start().await;
        api.on("/rpc", |_, _| Response::new(whole(r#"{"id":1,"error":["UserError",[]]}"#)));
        let body = format!("--body={}", rpc(1, 5));
        let report = verify(api.address, &first_policy(""), "/rpc", &[AS_LIVE, &body]).await;
        assert_eq!(line(&report, "errors in successes", "not checked")["warning"], true);
        assert_eq!(line(&report, "advice json-rpc-id", MISFIT)["warning"], true);
    });
}
