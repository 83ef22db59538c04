//! What a lookup by a key decides, for each kind of key, caller and entry point.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;

use crate::access::encryption::{ENCRYPTION, KEY_ID, write_keys};
use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, claims, send};
use crate::support::policy::{admin, api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// Each operation's name, settings and lookup.
type Operations<'a> = &'a [(&'a str, &'a str, &'a str)];

const DERIVED: &str = "forward.key = 'derived'";
const ACCOUNTS: &str = "scope_by = ['header:Account']\nreferences = ['header:Account']";

struct Fixture {
    cluster: Cluster,
    /// The operation of every lookup.
    lookups: Arc<Mutex<Vec<String>>>,
}

/// Serves `/OPERATION?KEY`. It knows the keys that `upstream` executed, and `order-1`, which
/// another caller has paid.
async fn lookup_api(upstream: Upstream, lookups: Arc<Mutex<Vec<String>>>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = service_fn(move |request: Request<Incoming>| {
        let key = request.uri().query().unwrap().split('&').next().unwrap();
        let is_paid = key == "order-1" || upstream.executions(key) > 0;
        lookups.lock().unwrap().push(request.uri().path()[1..].to_owned());
        let mut response = Response::new(json!({ "paid": is_paid }).to_string());
        *response.status_mut() = if is_paid { 200 } else { 404 }.try_into().unwrap();
        std::future::ready(Ok::<_, Infallible>(response))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let connection = TokioIo::new(stream);
            tokio::spawn(http1::Builder::new().serve_connection(connection, service.clone()));
        }
    });
    address
}

impl Fixture {
    async fn start(more: &str, operations: Operations<'_>) -> Self {
        let (upstream, lookups) = (Upstream::start().await, Arc::default());
        let api = lookup_api(upstream.clone(), Arc::clone(&lookups)).await;
        let mut rest = admin("ops", "operator") + more;
        rest += "[defaults]\nlease = '3s'\nmax_execution = '3s'\n";
        for (name, settings, lookup) in operations {
            rest += &format!(
                "[[operation]]\nmatch = 'POST /{name}'\nname = '{name}'\n{settings}\n\
                 [operation.reconcile]\nurl = 'http://{api}/{name}?{lookup}'\n\
                 found = {{ '/paid' = true }}\nnot_found_status = [404]\n\
                 release_after = '1s'\nconfirmations = 2\n"
            );
        }
        let policy = policy(&["a"], &rest);
        let setup = Setup::single(policy, upstream.address);
        let mut cluster = Setup { gateway: ENCRYPTION.to_owned(), ..setup }.prepare();
        write_keys(&cluster, &["ab"]);
        cluster.start(0, &[]);
        cluster.ready().await;
        let status = format!("cluster status --json --api {}", cluster.api(0));
        until("request details are stored", async || {
            let status: serde_json::Value = cluster.cli(&status).await.unwrap().parse().unwrap();
            status["feature_version"]["active"].as_u64() >= Some(6)
        })
        .await;
        Self { cluster, lookups }
    }

    async fn post(&self, target: &str, key: &str, token: &str) -> HttpResponse {
        let token = format!("Bearer {token}");
        let mut headers = vec![("authorization", &*token), ("idempotency-key", key)];
        headers.extend(target.contains("accounts").then_some(("account", "b")));
        let gateway = self.cluster.gateway(0);
        send(gateway, Method::POST, target, &headers, r#"{"order":"A-7"}"#).await.unwrap()
    }

    async fn make_indeterminate(&self, target: &str, key: &str, token: &str) {
        until(target, async || self.post(target, key, token).await.code().starts_with("outcome-"))
            .await;
    }

    /// Claims a key, and never completes it.
    async fn abandon(&self, path: &str, claim: serde_json::Value) {
        let api = self.cluster.api(0);
        until(path, async || claims(api, "a", path, &claim).await.unwrap().status == 201).await;
    }

    fn lookups(&self, operation: &str) -> usize {
        self.lookups.lock().unwrap().iter().filter(|it| *it == operation).count()
    }

    fn has_logged(&self, operation: &str, text: &str) -> bool {
        let (log, name) = (self.cluster.log(0), format!(r#""operation":"{operation}""#));
        log.lines().any(|line| line.contains(&name) && line.contains(text))
    }

    async fn expect_skipped(&self, operation: &str, reason: &str) {
        let was_tried = || self.lookups(operation) > 0 || self.has_logged(operation, reason);
        until(operation, async || was_tried()).await;
        assert_eq!(self.lookups(operation), 0, "{operation}");
    }

    async fn expect_ambiguous(&self, operation: &str) {
        until(operation, async || self.has_logged(operation, "that of another request")).await;
        assert!(!self.has_logged(operation, "record resolved"), "{operation}");
    }

    async fn expect_verdict(&self, operation: &str, verdict: &str) {
        until(operation, async || self.has_logged(operation, "record resolved")).await;
        assert!(self.has_logged(operation, &format!(r#""verdict":"{verdict}""#)), "{operation}");
    }
}

#[test]
fn passthrough_caller_is_completed_only_by_a_key_of_its_own() {
    run(async {
        let auth = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'stable'\n";
        let operations = [("raw", "", "{upstream_key}"), ("derived", DERIVED, "{upstream_key}")];
        let fixture = Fixture::start(auth, &operations).await;
        fixture.make_indeterminate("/raw?drop=before", "order-1", "bob").await;
        fixture.make_indeterminate("/derived?drop=after", "order-1", "bob").await;
        fixture.expect_verdict("derived", "completed").await;
        fixture.expect_ambiguous("raw").await;
        fixture.make_indeterminate("/raw?drop=before", "order-1", "bob").await;
    });
}

async fn check_every_entry_point(encryption: &str) {
    let natural = "natural_key = ['/order']\nreferences = ['/order']";
    let operations = [
        ("natural", natural, "{key}"),
        ("natural-job", natural, "{key}"),
        ("derived", DERIVED, "{key}"),
        ("accounts", ACCOUNTS, "{key}"),
        ("middleware", "", "{key}"),
        ("money", "money = true", "{key}"),
        ("quoted", "", "{key}"),
        ("safe-natural", natural, "{upstream_key}"),
        ("safe-accounts", &format!("{ACCOUNTS}\nscope = 'account'"), "{key}&{header:Account}"),
        ("safe-middleware", DERIVED, "{upstream_key}"),
        ("safe-job", "", "{key}"),
    ];
    let (fixture, token) = (Fixture::start(encryption, &operations).await, api_key("a"));
    for (operation, key) in [("money", "lost"), ("quoted", "\"lost\""), ("accounts", "order-1")] {
        fixture.make_indeterminate(&format!("/{operation}?drop=before"), key, &token).await;
    }
    for operation in ["natural", "derived", "safe-natural", "safe-accounts"] {
        fixture.make_indeterminate(&format!("/{operation}?drop=after"), "order-2", &token).await;
    }
    for target in ["/middleware", "/safe-middleware"] {
        let request = json!({
            "caller": "bob", "attempt": "1", "method": "POST", "target": target,
            "headers": [["Idempotency-Key", "order-1"]], "body_base64": "",
        });
        fixture.abandon("/v1/claims/http", request).await;
    }
    for (operation, key) in [("natural-job", r#"["A-7"]"#), ("safe-job", "order-1")] {
        let job = json!({ "operation": operation, "key": key, "attempt": "1", "fingerprint": "f" });
        fixture.abandon("/v1/claims", job).await;
    }

    for operation in ["natural", "natural-job", "derived"] {
        fixture.expect_skipped(operation, "does not receive").await;
    }
    fixture.expect_skipped("accounts", "two sub-accounts").await;
    fixture.expect_ambiguous("middleware").await;
    for operation in ["safe-natural", "safe-accounts", "safe-job"] {
        fixture.expect_verdict(operation, "completed").await;
    }
    fixture.expect_verdict("safe-middleware", "released").await;
    for operation in ["money", "quoted"] {
        let is_resolved = || fixture.has_logged(operation, "record resolved");
        until(operation, async || fixture.lookups(operation) > 2 || is_resolved()).await;
        assert!(!is_resolved(), "{operation}");
    }
}

#[test]
fn only_lookups_that_identify_the_request_decide() {
    run(check_every_entry_point(""));
}

#[test]
fn only_lookups_that_identify_the_request_decide_with_key_digests() {
    run(check_every_entry_point(&format!("[encryption]\ndigest_key = '{KEY_ID}'\n")));
}
