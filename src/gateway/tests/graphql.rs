//! Tests `profile = "graphql"`.

use protocol::Record;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::API_KEY;
use super::client::{Got, Served, keyed};
use super::stub::{Step, Stub};
use crate::store::tests::Kind;

const LINE: &str = "POST /graphql";
const PROFILE: &str = "[defaults]\nprofile = 'graphql'\n";
const KEY_FROM: &str = "[defaults]\nprofile = 'graphql'\nkey_from = ['/variables/key']\n";
const JSON: &str = "application/json";
const UPLOAD: &str = "multipart/form-data; boundary=b";
const DATA: &str = r#"{"data":{"pay":1}}"#;
const NOT_FOUND: &str = r#"{"errors":[{"message":"PersistedQueryNotFound"}]}"#;

fn reply(body: &str) -> Vec<Step> {
    let head = format!("HTTP/1.1 200 OK\r\ncontent-type: {JSON}\r\ncontent-length: {}", body.len());
    vec![Step::Write(format!("{head}\r\n\r\n{body}").into())]
}

/// An operation with the key `k`, sent as text or as a persisted query.
fn spellings() -> [String; 2] {
    let (query, variables) = ("mutation { pay }", json!({ "key": "k" }));
    let hash: String = Sha256::digest(query).iter().map(|byte| format!("{byte:02x}")).collect();
    let extensions = json!({ "persistedQuery": { "version": 1, "sha256Hash": hash } });
    [
        json!({ "query": query, "variables": variables }).to_string(),
        json!({ "extensions": extensions, "variables": variables }).to_string(),
    ]
}

fn upload(parts: &[(&str, &str)]) -> String {
    let part = |(name, content): &(&str, &str)| {
        format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{content}\r\n")
    };
    parts.iter().map(part).collect::<String>() + "--b--\r\n"
}

async fn post(served: &Served, media_type: &str, body: &str) -> Got {
    let head = format!("{LINE} HTTP/1.1\r\nauthorization: Bearer {API_KEY}");
    served.send_request(&format!("{head}\r\ncontent-type: {media_type}"), body).await
}

async fn post_keyed(served: &Served, body: &str) -> Got {
    served.send_request(&format!("{}\r\ncontent-type: {JSON}", keyed(LINE, "k")), body).await
}

#[tokio::test]
async fn persisted_query_runs_once_in_every_envelope() {
    let [text, hash] = spellings();
    type Wrap = fn(&str) -> String;
    let envelopes: [(&str, Wrap); 4] = [
        (JSON, str::to_owned),
        (JSON, |it| format!(" [{it}]")),
        (UPLOAD, |it| upload(&[("operations", it), ("0", "file")])),
        (UPLOAD, |it| upload(&[("0", "file"), ("operations", &format!("[{it}]"))])),
    ];
    for (media_type, wrap) in envelopes {
        for settings in ["", "stream = true", "respond = 'early'", "money = true"] {
            let stub = Stub::scripted([reply(NOT_FOUND), reply(DATA)]).await;
            let served = Served::new(&stub, &format!("{KEY_FROM}{settings}")).await;
            assert_eq!(post(&served, media_type, &wrap(&hash)).await.body, NOT_FOUND.as_bytes());
            assert_eq!(post(&served, media_type, &wrap(&text)).await.body, DATA.as_bytes());
            assert!(post(&served, media_type, &wrap(&hash)).await.is_replay());
            let other = post(&served, media_type, &wrap(&text.replace("pay", "refund"))).await;
            assert_eq!(other.problem(), (422, "key-reused".into()));
            let bodies: Vec<_> = stub.seen().into_iter().map(|it| it.body).collect();
            assert_eq!(bodies, [wrap(&hash).into_bytes(), wrap(&text).into_bytes()]);
        }
    }
}

#[tokio::test]
async fn field_that_cannot_be_honoured_is_refused() {
    let [text, _] = spellings();
    let stub = Stub::always(reply(DATA)).await;
    for setting in ["key_from", "natural_key", "scope_by"] {
        let settings = format!("{PROFILE}required = true\n{setting} = ['json:/variables/key']");
        let optional = settings.replace("required = true\n", "");
        let served =
            Served::new(&stub, if setting == "key_from" { &optional } else { &settings }).await;
        for (media_type, body) in [
            (JSON, format!("[{{}},{text}]")),
            (JSON, format!("[{text},]")),
            (UPLOAD, upload(&[("operations", &format!("[{text},{text}]"))])),
            (UPLOAD, upload(&[("variables", r#"{"key":"k"}"#)])),
            (UPLOAD, upload(&[("operations", "{}"), ("operations", &text)])),
            ("application/x-www-form-urlencoded", "variables=%7B%22key%22:1%7D".to_owned()),
        ] {
            let head = format!("{}\r\ncontent-type: {media_type}", keyed(LINE, "k"));
            let got = match setting {
                "scope_by" => served.send_request(&head, &body).await,
                _ => post(&served, media_type, &body).await,
            };
            assert_eq!(got.problem(), (400, "invalid-request".into()), "{setting}: {body}");
        }
    }
    assert!(stub.seen().is_empty());
}

#[tokio::test]
async fn scope_is_read_from_the_operation_of_a_batch() {
    let stub = Stub::always(reply(DATA)).await;
    let served = Served::new(&stub, &format!("{PROFILE}scope_by = ['json:/variables/shop']")).await;
    for (body, status) in [("[@1}}]", 200), ("[@2}}]", 200), ("@1}}", 422)] {
        let got = post_keyed(&served, &body.replace('@', r#"{"variables":{"shop":"#)).await;
        assert_eq!((got.status(), got.is_replay()), (status, false), "{body}");
    }
}

#[tokio::test]
async fn requests_without_a_key_pass_at_any_size() {
    let stub = Stub::always(reply(DATA)).await;
    let served = Served::new(&stub, KEY_FROM).await;
    let large = upload(&[("operations", "{}"), ("0", &"x".repeat(200 << 10))]);
    for (media_type, body) in [(JSON, "[{},{}]"), (UPLOAD, &large)] {
        assert_eq!(post(&served, media_type, body).await.status(), 200);
        let seen = stub.seen().pop().unwrap();
        assert!(seen.body == body.as_bytes() && seen.one("content-length").is_some());
    }
    assert_eq!(served.backend.submitted(Kind::Claim), 0);
}

#[tokio::test]
async fn retry_is_replayed_after_the_profile_changes() {
    let [text, hash] = spellings();
    for (before, after, retry) in [("", PROFILE, &text), (PROFILE, "", &text), (PROFILE, "", &hash)]
    {
        let stub = Stub::always(reply(DATA)).await;
        let first = Served::new(&stub, before).await;
        post_keyed(&first, &text).await;
        let second = Served::requesting(first.backend.clone(), stub.address, after).await;
        assert!(post_keyed(&second, retry).await.is_replay());
        assert_eq!(post_keyed(&second, "{}").await.status(), 422);
    }
}

#[tokio::test]
async fn shadow_mode_releases_a_rejected_operation() {
    let stub = Stub::always(reply(NOT_FOUND)).await;
    let served = Served::new(&stub, &format!("{KEY_FROM}mode = 'shadow'")).await;
    post(&served, JSON, &format!("[{}]", spellings()[1])).await;
    served.backend.until_record(|record| matches!(record, Record::Tombstone(_))).await;
}

/// Whether a retry of `query` executes after this response.
async fn executes_again(query: &str, status: u16, header: &str, body: &[u8]) -> bool {
    let head = format!("HTTP/1.1 {status} X\r\n{header}\r\ncontent-length: {}\r\n\r\n", body.len());
    let stub = Stub::always(vec![Step::Write([head.as_bytes(), body].concat())]).await;
    // Without this rule, no 429 would release the key of a payment.
    let policy = format!("{PROFILE}money = true\nstore.429 = 'release'");
    let served = Served::new(&stub, &policy).await;
    for _ in 0..2 {
        post_keyed(&served, &json!({ "query": query }).to_string()).await;
    }
    stub.seen().len() == 2
}

#[tokio::test]
async fn error_releases_the_key_only_if_no_other_field_can_have_run() {
    let (one, nested, two) = ("mutation{pay{id}}", "mutation{pay{a{id}}}", "mutation{pay ship}");
    let error = |code| json!({ "errors": [{ "extensions": { "path": "$", "code": code } }] });
    let failed = |data, path| json!({ "data": data, "errors": [{ "path": path }] });
    for (query, status, body, expected) in [
        (two, 200, error("FORBIDDEN"), false),
        (two, 200, error("UNAUTHENTICATED"), false),
        (nested, 200, error("FORBIDDEN"), false),
        ("", 200, error("FORBIDDEN"), false),
        (two, 200, json!({ "errors": [{ "locations": [{}] }] }), false),
        (two, 429, error("LIMITED"), false),
        (two, 429, json!({ "data": null, "errors": ["limited"] }), false),
        (two, 429, failed(json!({ "pay": null, "ship": null }), json!(["ship"])), false),
        (one, 429, failed(json!({ "pay": null }), json!("pay.id")), false),
        (one, 429, failed(json!({ "pay": null }), json!(null)), false),
        (one, 429, failed(json!({ "pay": null }), json!(["pay"])), true),
        (one, 200, error("FORBIDDEN"), true),
        (nested, 403, error("FORBIDDEN"), true),
        (two, 200, error("invalid-jwt"), true),
        (two, 500, error("UNAUTHENTICATED"), true),
        (two, 400, error("BAD_USER_INPUT"), true),
        (two, 429, json!({ "message": "rate limit exceeded" }), true),
    ] {
        let (header, body) = (format!("content-type: {JSON}"), body.to_string());
        let again = executes_again(query, status, &header, body.as_bytes()).await;
        assert_eq!(again, expected, "{query} {status} {body}");
    }
}

#[tokio::test]
async fn result_is_recognized_in_any_encoding() {
    let gzip = |text: &str| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        std::io::Write::write_all(&mut encoder, text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let encoded = "content-type: application/json\r\ncontent-encoding: gzip";
    for (header, body) in [
        (encoded, gzip(DATA)),
        ("content-type: text/plain", DATA.into()),
        ("content-type: text/event-stream", format!("data: {DATA}\n\n").into()),
    ] {
        assert!(!executes_again("mutation{pay}", 429, header, &body).await, "{header}");
    }
    assert!(executes_again("", 200, encoded, &gzip(NOT_FOUND)).await);
}
