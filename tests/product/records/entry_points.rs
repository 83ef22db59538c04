//! The gateway, middleware, shadow mode and `policy explain` agree on generated requests.

mod responses;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use ::http::Method;

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::claims;
use crate::support::policy::{api_key, policy};
use crate::support::upstream::Upstream;
use crate::support::verdicts::{Request, ShadowVerdicts, problem_code, response_in};
use crate::support::{fresh_key, run_within};

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const MULTIPART: &str = "multipart/form-data; boundary=b";

/// The gateway's `max_request_body`.
const BODY_BYTES_MAX: usize = 4096;

/// The media type and text of a body. `KEY` stands for a new key, and `FILL` for too many bytes.
type Body = (&'static str, &'static str);

macro_rules! parts {
    ($($name:literal = $value:literal),*) => {
        (MULTIPART, concat!(
            $("--b\r\ncontent-disposition: form-data; name=", $name, "\r\n\r\n", $value, "\r\n",)*
            "--b--\r\n"
        ))
    };
}

const FIELDS: &[Body] = &[
    (JSON, r#"{"key":"KEY"}"#),
    (JSON, r#"{"Key":"KEY"}"#),
    (JSON, r#"{"key":true}"#),
    (JSON, r#"{"amount":5}"#),
    (JSON, r#"{"note":"FILL"}"#),
    (FORM, "key=KEY"),
    (FORM, "amount=5"),
    parts!("key" = "KEY"),
    parts!("photo" = "FILL"),
    ("text/xml", "<key>KEY</key>"),
];

const GRAPHQL: &[Body] = &[
    (JSON, r#"{"variables":{"key":"KEY"}}"#),
    (JSON, r#"[{"variables":{"key":"KEY"}},{}]"#),
    (JSON, r#"{"query":"mutation { pay(key: 1) }"}"#),
    parts!("operations" = r#"{"variables":{"key":"KEY"}}"#, "0" = "FILL"),
    parts!("operations" = "{}", "0" = "FILL"),
];

const JSON_RPC: &[Body] = &[
    (JSON, r#"{"id":1,"method":"pay","params":{"key":"KEY"}}"#),
    (JSON, r#"{"id":1,"method":"pay"}"#),
    (JSON, r#"{"id":1,"method":"ping","params":{"key":"KEY"}}"#),
    (JSON, r#"{"method":"pay","params":{"key":"KEY"}}"#),
    (JSON, r#"[{"id":1,"method":"pay","params":{"key":"KEY"}}]"#),
    (JSON, r#"{"params":{"key":"KEY"}}"#),
];

const STRICTNESS: [&str; 3] = ["", "money = true", "required = true"];

/// Whether the caller has a credential, and its other headers. Every body gets the first two, and
/// the others in turn.
const HEADS: [(bool, &[(&str, &str)]); 7] = [
    (true, &[]),
    (true, &[("idempotency-key", "KEY")]),
    (false, &[]),
    (false, &[("idempotency-key", "a,b")]),
    (true, &[("idempotency-key", "a,b")]),
    (true, &[("content-type", "text/plain")]),
    (true, &[("authorization", "Bearer other")]),
];

fn new_request(target: &str, (is_known, more): (bool, &[(&str, &str)]), body: Body) -> Request {
    let key = fresh_key();
    let fill = "x".repeat(BODY_BYTES_MAX);
    let mut headers = vec![("content-type".to_owned(), body.0.to_owned())];
    headers.extend(is_known.then(|| ("authorization".into(), format!("Bearer {}", api_key("a")))));
    headers.extend(more.iter().map(|&(name, value)| (name.into(), value.replace("KEY", &key))));
    let body = body.1.replace("KEY", &key).replace("FILL", &fill);
    Request { method: Method::POST, target: target.to_owned(), headers, body }
}

/// One policy, enforced by one cluster and observed by another. All verdicts are given in the words
/// of shadow mode.
struct EntryPoints {
    upstream: Upstream,
    enforcing: Cluster,
    observing: Cluster,
    verdicts: ShadowVerdicts,
}

impl EntryPoints {
    async fn start(operations: &str) -> Self {
        let upstream = Upstream::start().await;
        let start = |mode| {
            let text = policy(&["a"], &format!("[defaults]\nmode = '{mode}'\n{operations}"));
            let gateway = format!("max_request_body = '{BODY_BYTES_MAX}B'");
            Setup { gateway, ..Setup::single(text, upstream.address) }.start()
        };
        let (enforcing, observing) = tokio::join!(start("enforce"), start("shadow"));
        Self { upstream, enforcing, observing, verdicts: ShadowVerdicts::default() }
    }

    async fn gateway(&self, request: &Request) -> String {
        let before = self.upstream.ledger().len();
        let response = request.send(self.enforcing.gateway(0)).await;
        match self.upstream.ledger().get(before) {
            Some(execution) if execution.fence > 0 => "new".to_owned(),
            Some(_) => "keyless".to_owned(),
            None if response.as_ref().unwrap().is_replay() => "replay".to_owned(),
            None => problem_code(&response.unwrap()).unwrap(),
        }
    }

    async fn shadow(&self, request: &Request) -> String {
        let before = self.upstream.ledger().len();
        let response = request.send(self.observing.gateway(0)).await;
        assert_eq!(self.upstream.ledger().len(), before + 1, "{request:?} {response:?}");
        self.next_verdict().await.replace("keyless-twin", "keyless")
    }

    async fn next_verdict(&self) -> String {
        self.verdicts.next(self.observing.api(0)).await.0
    }

    async fn middleware(&self, request: &Request) -> String {
        let claim = request.claim(Some("alice"), BODY_BYTES_MAX);
        let decision =
            claims(self.enforcing.api(0), "a", "/v1/claims/http", &claim).await.unwrap().json();
        match decision["state"].as_str().unwrap() {
            "claimed" => "new".to_owned(),
            "pass" => "keyless".to_owned(),
            _ => problem_code(&response_in(&decision)).unwrap(),
        }
    }
}

fn explain(operation: &str, request: &Request) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, policy(&["a"], operation)).unwrap();
    let report = request.explain(env!("CARGO_BIN_EXE_oncegate").as_ref(), file.path()).unwrap();
    match report["action"].as_str().unwrap() {
        "protect" => "new".to_owned(),
        "pass" => "keyless".to_owned(),
        _ => report["problem"].as_str().unwrap().to_owned(),
    }
}

fn operation(path: &str, settings: &str) -> String {
    format!("[[operation]]\nmatch = 'POST {path}'\n{settings}\n")
}

/// Returns the gateway's verdict, which the others share apart from their documented differences.
async fn common_verdict(points: &EntryPoints, operation: &str, request: &Request) -> String {
    let verdict = points.gateway(request).await;
    let is_large = request.body.len() > BODY_BYTES_MAX;
    assert_eq!(points.shadow(request).await, verdict, "shadow mode: {operation}{request:?}");
    // It does not know the size limit, which is not part of the policy.
    if !is_large {
        assert_eq!(explain(operation, request), verdict, "explain: {operation}{request:?}");
    }
    // The application authenticates its users, and cannot send only the start of an upload.
    if verdict != "unauthenticated" && !(is_large && operation.contains("graphql")) {
        assert_eq!(points.middleware(request).await, verdict, "middleware: {operation}{request:?}");
    }
    verdict
}

/// Combines each operation with every strictness, and with the bodies that it tells apart.
fn assert_agreement(operations: &[(&str, &[Body])]) {
    let mut table = Vec::new();
    for (settings, bodies) in operations {
        for strictness in STRICTNESS {
            let path = format!("/{}", table.len());
            table.push((operation(&path, &format!("{settings}\n{strictness}")), path, bodies));
        }
    }
    let mut verdicts = BTreeSet::new();
    // Each request starts a process, which is slow on a busy machine.
    run_within(Duration::from_secs(600), async {
        let points = EntryPoints::start(&String::from_iter(table.iter().map(|it| &*it.0))).await;
        for (row, (operation, path, bodies)) in table.iter().enumerate() {
            for (body, other) in bodies.iter().zip(HEADS[2..].iter().cycle().skip(row)) {
                for head in [HEADS[0], HEADS[1], *other] {
                    let request = new_request(path, head, *body);
                    verdicts.insert(common_verdict(&points, operation, &request).await);
                }
            }
        }
    });
    for expected in ["new", "keyless", "key-missing", "invalid-request", "unauthenticated"] {
        assert!(verdicts.contains(expected), "{expected} is not among {verdicts:?}");
    }
}

#[test]
fn entry_points_agree_on_header_natural_and_protobuf_keys() {
    assert_agreement(&[
        ("", &[(JSON, "{}"), parts!("photo" = "FILL")]),
        ("natural_key = ['/key']", &[(JSON, r#"{"key":"KEY"}"#), (JSON, "{}")]),
        ("key_from = ['proto:1']", &[("application/proto", "\n\x24KEY"), (JSON, "{}")]),
    ]);
}

/// Combines a route with each kind of catch-all around it, and sends its spellings.
#[test]
fn entry_points_give_a_spelling_its_route_beside_any_catch_all() {
    let catch_alls = ["", "protect = false", "natural_key = ['/other']"];
    let tables = catch_alls.iter().enumerate().map(|(row, settings)| {
        operation(&format!("/{row}/pay"), "key_from = ['/key']\nrequired = true")
            + &operation(&format!("/{row}/{{*rest}}"), settings)
    });
    let tables = Vec::from_iter(tables);
    run_within(Duration::from_secs(600), async {
        let points = EntryPoints::start(&tables.concat()).await;
        for (row, operations) in tables.iter().enumerate() {
            for spelling in ["pay/", "PAY", "/pay"] {
                let target = format!("/{row}/{spelling}");
                let keyless = new_request(&target, HEADS[0], (JSON, "{}"));
                assert_eq!(common_verdict(&points, operations, &keyless).await, "key-missing");
                let first = new_request(&target, HEADS[0], FIELDS[0]);
                assert_eq!(common_verdict(&points, operations, &first).await, "new");
                let retry = Request { target: format!("/{row}/pay"), ..first };
                assert_eq!(points.gateway(&retry).await, "replay", "{operations}{target}");
            }
        }
    });
}

#[test]
fn entry_points_agree_on_json_keys() {
    assert_agreement(&[("key_from = ['/key']", FIELDS)]);
}

#[test]
fn entry_points_agree_on_form_keys() {
    assert_agreement(&[("key_from = ['form:key']", FIELDS)]);
}

#[test]
fn entry_points_agree_on_graphql_and_json_rpc() {
    assert_agreement(&[
        ("profile = 'graphql'\nkey_from = ['/variables/key']", GRAPHQL),
        ("profile = 'json-rpc'\nkey_from = ['/params/key']", JSON_RPC),
    ]);
}
