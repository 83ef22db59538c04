//! Responses that look like refusals although the handler has run: late errors, 429 and redirects.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::support::cluster::{Cluster, Setup};
use crate::support::console::Admin;
use crate::support::http::{Order, claims, parse, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::{Upstream, whole};
use crate::support::{fresh_key, run, until};

const LATE: Duration = Duration::from_secs(1);

const ACCOUNT: &str = "[defaults]\nscope = 'account'\n";

async fn start(rest: &str) -> (Cluster, Upstream) {
    let api = Upstream::start().await;
    let text = policy(&["a"], rest) + &admin("ops", "operator");
    (Setup::single(text, api.address).start().await, api)
}

fn redirect(api: &Upstream, path: &str, location: &'static str) {
    respond(api, path, 307, ("location", location));
}

fn respond(api: &Upstream, path: &str, status: u16, (name, value): (&'static str, &'static str)) {
    api.on(path, move |_, _| {
        Response::builder().status(status).header(name, value).body(whole("")).unwrap()
    });
}

async fn middleware(cluster: &Cluster, step: &str, body: Value) -> Value {
    let path = format!("/v1/claims/http{step}");
    claims(cluster.api(0), "a", &path, &body).await.unwrap().json()
}

async fn claim(cluster: &Cluster, key: &str, target: &str) -> Value {
    let request = json!({
        "method": "POST", "target": target, "headers": [("idempotency-key", key)],
        "body_base64": "", "caller": "ann", "attempt": fresh_key(),
    });
    middleware(cluster, "", request).await
}

fn completion(grant: &Value, status: u16, headers: &[(&str, &str)]) -> Value {
    let response = json!({ "status": status, "headers": headers, "body_base64": "" });
    json!({ "handle": grant["handle"], "response": response })
}

/// Sends a request whose body comes a second after its head, and returns the response's status.
async fn upload_slowly(address: SocketAddr, target: &str, key: &str, body: &str) -> u16 {
    let head = format!(
        "POST {target} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\nidempotency-key: {key}\r\n\
         authorization: Bearer {}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
        api_key("a"),
        body.len()
    );
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(head.as_bytes()).await.unwrap();
    sleep(LATE).await;
    socket.write_all(body.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap();
    parse(&received).status.as_u16()
}

#[test]
fn late_503_blocks_its_key_and_a_prompt_one_releases_it() {
    run(async {
        let operations = "[[operation]]\nmatch = 'POST /queue'\nstore = { 503 = 'release' }\n\
            [[operation]]\nmatch = 'POST /hook'\nprofile = 'webhook'\nstore.500 = 'release'\n";
        let (cluster, api) = start(operations).await;
        let gateway = cluster.gateway(0);
        let cases = [
            ("/orders?status=503&hold=1000", 1),
            ("/hook?status=503&hold=1000", 1),
            ("/queue?status=503&hold=1000", 2),
            ("/orders?status=503", 2),
            ("/hook?status=503", 2),
        ];
        let twice = cases.map(async |(path, expected)| {
            let order = Order::new(&fresh_key()).path(path);
            for _ in 0..2 {
                order.try_post(gateway).await.unwrap();
            }
            assert_eq!(api.executions(&order.key), expected, "{path}");
        });
        join_all(twice).await;

        assert_eq!(upload_slowly(gateway, "/orders?status=503", "slow", "{}").await, 503);
    });
}

#[test]
fn late_503_of_middleware_blocks_its_key_unless_only_the_report_was_slow() {
    run(async {
        let (cluster, _api) = start("").await;
        let late = claim(&cluster, "late", "/orders").await;
        let prompt = completion(&claim(&cluster, "prompt", "/orders").await, 503, &[]).to_string();
        let status = upload_slowly(cluster.api(0), "/v1/claims/http/complete", "", &prompt).await;
        assert_eq!(status, 200);
        assert_eq!(claim(&cluster, "prompt", "/orders").await["state"], "claimed");

        let report = completion(&late, 503, &[("retry-after", "1")]);
        assert_eq!(middleware(&cluster, "/complete", report).await["response"]["status"], 504);
        assert_eq!(claim(&cluster, "late", "/orders").await["response"]["status"], 409);
    });
}

#[test]
fn payment_that_passes_on_a_providers_refusal_runs_once() {
    run(async {
        let rest = "[defaults]\nmoney = true\n\
            [[operation]]\nmatch = 'POST /declared'\nstore = { 401 = 'release', 429 = 'release' }\n\
            [[operation]]\nmatch = 'POST /guest'\ntenant = 'guests'\n\
            [[operation]]\nmatch = 'POST /ordinary'\nmoney = false\n";
        let (cluster, api) = start(rest).await;
        respond(&api, "/provider", 429, ("retry-after", "1"));
        respond(&api, "/last-admitted", 429, ("x-ratelimit-remaining", "0"));
        respond(&api, "/limiter", 429, ("idempotency-outcome", "retryable"));
        let cases = [
            ("/provider", 1),
            ("/last-admitted", 1),
            ("/pay?status=401&hold=1200", 1),
            ("/guest?status=403&hold=1200", 1),
            ("/limiter", 2),
            ("/pay?status=401", 2),
            ("/guest?status=403", 2),
            ("/declared?status=429", 2),
            ("/declared?status=401&hold=1200", 2),
            ("/ordinary?status=429", 2),
            ("/ordinary?status=401&hold=1200", 2),
        ];
        let twice = cases.map(async |(path, _)| {
            let key = fresh_key();
            let token = format!("Bearer {}", api_key("a"));
            let mut headers = vec![("idempotency-key", &*key)];
            headers.extend((!path.starts_with("/guest")).then_some(("authorization", &*token)));
            for _ in 0..2 {
                send(cluster.gateway(0), Method::POST, path, &headers, "").await.unwrap();
            }
            (path, api.executions(&key))
        });
        assert_eq!(join_all(twice).await, cases);

        let listed = Admin("ops", cluster.api(0)).get("records?state=indeterminate").await;
        assert_eq!(listed.to_string().matches("takes a second or more").count(), 2, "{listed}");
    });
}

#[test]
fn blocked_429_names_its_remedies_in_the_record_and_the_advice() {
    run(async {
        let rest = "[defaults]\nmoney = true\n\
            [[operation]]\nmatch = 'POST /observed'\nmode = 'shadow'\n";
        let (cluster, api) = start(rest).await;
        for path in ["/pay", "/observed"] {
            respond(&api, path, 429, ("retry-after", "1"));
            Order::new("k").path(path).try_post(cluster.gateway(0)).await.unwrap();
        }
        let grant = claim(&cluster, "k", "/embedded").await;
        middleware(&cluster, "/complete", completion(&grant, 429, &[("retry-after", "1")])).await;

        let operator = Admin("ops", cluster.api(0));
        let listed = operator.get("records?state=indeterminate").await;
        assert_eq!(listed["records"].as_array().unwrap().len(), 2, "{listed}");
        for record in listed["records"].as_array().unwrap() {
            let advice = record["next"]["advice"].as_str().unwrap();
            assert!(advice.contains("Idempotency-Outcome: retryable"), "{advice}");
            assert!(advice.contains("in front of oncegate"), "{advice}");
        }
        until("each route has the advice", async || {
            let report = operator.get("policy/advice").await;
            let entries = report["advice"].as_array().unwrap().iter();
            entries.filter(|entry| entry["code"] == "blocked-429").count() == 3
        })
        .await;
    });
}

#[test]
fn payments_308_to_another_page_is_stored_and_followed() {
    run(async {
        let rest = format!("{ACCOUNT}[[operation]]\nmatch = 'POST /pay'\nmoney = true\n");
        let (cluster, api) = start(&rest).await;
        respond(&api, "/pay/", 308, ("location", "/pay"));
        respond(&api, "/pay", 308, ("location", "/receipt"));
        respond(&api, "/ordinary", 308, ("location", "/receipt"));
        let post = async |key, path| Order::new(key).path(path).post(cluster.gateway(0)).await;

        assert_eq!(post("k", "/pay/").await.header("location"), Some("/pay"));
        for is_retry in [false, true] {
            let (paid, receipt) = (post("k", "/pay").await, post("k", "/receipt").await);
            assert_eq!((paid.header("location"), paid.is_replay()), (Some("/receipt"), is_retry));
            assert_eq!((receipt.status.as_u16(), receipt.is_replay()), (201, is_retry));
            assert!(!post("other", "/ordinary").await.is_replay());
        }
        assert_eq!((api.executions("k"), api.executions("other")), (3, 2));
    });
}

#[test]
fn each_request_of_a_chain_of_redirects_runs_once() {
    let ignoring = "[defaults]\nfingerprint = { ignore = ['query:done'] }\n";
    let derived = format!("{ACCOUNT}forward = {{ key = 'derived' }}\n");
    for rest in ["", ACCOUNT, ignoring, &derived] {
        run(async {
            let (cluster, api) = start(rest).await;
            redirect(&api, "/pay", "https://shop.test/confirm");
            redirect(&api, "/confirm", "?done=1");
            let post = async |path| Order::new("k").path(path).post(cluster.gateway(0)).await;

            for is_retry in [false, true] {
                for path in ["/pay", "/confirm"] {
                    let response = post(path).await;
                    assert_eq!((response.status.as_u16(), response.is_replay()), (307, is_retry));
                    assert_eq!(response.header("idempotency-redirect"), None);
                }
                api.on("/confirm", |_, _| Response::new(whole("paid")));
                let last = post("/confirm?done=1").await;
                assert_eq!((&*last.text(), last.is_replay()), ("paid", is_retry), "{rest}");
            }
            let mut keys = Vec::from_iter(api.ledger().into_iter().map(|it| it.key));
            assert_eq!(keys.len(), 3, "{rest}");
            keys.dedup();
            assert_eq!(keys.len(), if rest == derived { 3 } else { 1 });

            assert_eq!(post("/confirm?other").await.code(), mismatch_under(rest));
        });
    }
}

fn mismatch_under(rest: &str) -> &str {
    if rest.starts_with(ACCOUNT) { "operation-mismatch" } else { "key-reused" }
}

#[test]
fn follower_that_crashes_is_blocked_and_can_be_resolved() {
    run(async {
        let (cluster, api) = start(ACCOUNT).await;
        redirect(&api, "/pay", "/receipt?drop=after");
        let post = async |path| Order::new("k").path(path).post(cluster.gateway(0)).await;
        post("/pay").await;
        assert_eq!(post("/receipt?drop=after").await.code(), "outcome-unknown");
        assert_eq!(post("/receipt?drop=after").await.code(), "outcome-indeterminate");

        let operator = Admin("ops", cluster.api(0));
        let listed = operator.get("records?state=indeterminate").await;
        let blocked = &listed["records"][0];
        let decision = json!({
            "record": blocked["record"], "fence": blocked["fence"], "verdict": "completed",
            "response": { "status": 201 }, "reason": "paid",
        });
        assert_eq!(operator.post("records/resolve", &decision).await.status, 200);
        assert_eq!(post("/receipt?drop=after").await.status, 201);
        assert_eq!((post("/pay").await.status.as_u16(), api.executions("k")), (307, 2));
    });
}

#[test]
fn follower_is_replayed_after_its_redirect_has_expired() {
    run(async {
        let short = "[[operation]]\nmatch = 'POST /pay'\nretention = '3s'\nshort_retention = true\n\
            lease = '2s'\nretry_budget = { attempts = 1, max_backoff = '500ms' }\n";
        let (cluster, api) = start(&format!("{ACCOUNT}{short}")).await;
        redirect(&api, "/pay", "/receipt");
        let post = async |path| Order::new("k").path(path).post(cluster.gateway(0)).await;
        assert_eq!(post("/pay").await.status, 307);
        assert_eq!(post("/receipt").await.status, 201);

        sleep(Duration::from_secs(4)).await;
        assert!(post("/receipt").await.is_replay());
        assert_eq!(api.executions("k"), 2);
    });
}

#[test]
fn middleware_stores_a_handlers_307_and_releases_a_routers() {
    run(async {
        let (cluster, _api) = start(ACCOUNT).await;
        for (target, location) in [("/pay/", "http://shop/pay"), ("/pay", "/receipt")] {
            let grant = claim(&cluster, "k", target).await;
            let report = completion(&grant, 307, &[("location", location)]);
            assert_eq!(middleware(&cluster, "/complete", report).await["state"], "pass");
        }
        let grant = claim(&cluster, "k", "/receipt").await;
        middleware(&cluster, "/complete", completion(&grant, 200, &[])).await;

        assert_eq!(claim(&cluster, "k", "/pay").await["response"]["status"], 307);
        assert_eq!(claim(&cluster, "k", "/receipt").await["response"]["status"], 200);
    });
}

#[test]
fn request_that_fly_reroutes_runs_in_its_second_region() {
    run(async {
        let (cluster, api) = start("[defaults]\nmoney = true\n").await;
        api.on("/pay", |number, _| {
            let header = if number == 1 { "fly-replay" } else { "x-accel-redirect" };
            Response::builder().header(header, "there").body(whole("")).unwrap()
        });
        let order = Order::new("k").path("/pay");
        assert_eq!(order.post(cluster.gateway(0)).await.header("fly-replay"), Some("there"));
        for is_retry in [false, true] {
            let response = order.post(cluster.gateway(0)).await;
            assert_eq!(response.is_replay(), is_retry);
            assert_eq!(response.header("x-accel-redirect"), Some("there"));
        }
    });
}
