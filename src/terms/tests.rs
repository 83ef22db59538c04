use std::path::Path;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::*;

/// A policy in which `capture` overrides every default and private values are marked.
const POLICY: &str = r#"
protect = "listed"
[auth.trusted_header]
name = "X-Private-Tenant"
secret_header = "X-Private-Secret"
secret_sha256 = "1111111111111111111111111111111111111111111111111111111111111111"
[[tenant]]
name = "private-tenant"
[[tenant.credentials]]
name = "private-credential"
api_key_sha256 = "2222222222222222222222222222222222222222222222222222222222222222"
use = ["gateway"]
[[admin]]
name = "private-admin"
token_sha256 = "3333333333333333333333333333333333333333333333333333333333333333"
role = "viewer"
[[operation]]
match = "POST /v1/charges/{id}/capture"
name = "capture"
profile = "paypal"
required = true
headers = ["Pay-Key", "X-Pay-Key"]
key_max = 77
scope_by = ["header:Shop", "json:/account"]
isolate = "credential"
fingerprint = { ignore = ["/sent_at", "query:trace"], headers = ["X-Shop"] }
answer_within = "31s"
max_execution = "61s"
on_unknown = "takeover"
downstream = [{ idempotent = true, retention = "40d", key_max = 77 }]
forward = { tenant_header = "X-Private-Forward" }
indeterminate_status = 503
store = { "404" = "release", "4xx" = "store", "500" = "store" }
store_headers = ["X-Order-Version"]
max_snapshot = "5KiB"
retention = "9d"
replay = "redirect"
mismatch_status = 400
error_body = "stripe"
[[operation]]
match = "PATCH /orders"
name = "orders"
profile = "draft-07"
retention = "3d"
fingerprint = { only = ["/id"] }
"#;

fn policy(text: &str) -> Policy {
    match Policy::parse_accepted(Path::new("policy.toml"), text) {
        Ok((policy, _)) => policy,
        Err(refused) => panic!("{refused:?}"),
    }
}

fn limits() -> Limits {
    let written = ByteSize::mib(2);
    Limits {
        max_request_body: written,
        max_keyed_body: written,
        answers_from: ResponseSource::Proxy,
    }
}

fn operation(name: &str) -> Value {
    let terms = PublishedTerms::of(&policy(POLICY), Some(limits())).to_json();
    let operations = terms["operations"].as_array().unwrap();
    operations.iter().find(|it| it["name"] == name).unwrap().clone()
}

#[test]
fn every_setting_that_clients_notice_is_published() {
    let expected = json!({
        "name": "capture",
        "method": "POST",
        "path": "/v1/charges/{id}/capture",
        "profile": "paypal",
        "header": {
            "names": ["Pay-Key", "X-Pay-Key"],
            "required": true,
            "key_max_bytes": 77,
            "quoted": false,
            "echoed": false,
        },
        "scope": {
            "per": "operation",
            "isolate": "credential",
            "fields": ["header:shop", "json:/account"],
        },
        "replay": {
            "mode": "redirect",
            "marker": "Idempotent-Replayed: true",
            "expires": "Idempotency-Expires",
            "max_snapshot_bytes": 5120,
            "headers": ["X-Order-Version"],
            "store": { "404": "release", "4xx": "store" },
        },
        "retention_ms": 777_600_000,
        "concurrency": { "status": 409, "code": "key-in-progress" },
        "mismatch": {
            "status": 400,
            "code": "key-reused",
            "ignore": ["/sent_at", "query:trace"],
            "headers": ["x-shop"],
        },
        "unknown": { "on_unknown": "takeover", "status": 503, "code": "outcome-indeterminate" },
        "answer_within_ms": 31_000,
        "max_execution_ms": 61_000,
        "error_body": "stripe",
    });
    assert_eq!(operation("capture"), expected);
}

#[test]
fn the_defaults_are_published_as_such() {
    let orders = operation("orders");
    assert_eq!(orders["header"]["names"], json!(["Idempotency-Key"]));
    assert_eq!(orders["header"]["quoted"], true);
    assert_eq!(orders["mismatch"]["only"], json!(["/id"]));
    assert_eq!(orders["mismatch"]["status"], 422);
    assert_eq!(orders["unknown"]["on_unknown"], "fail_closed");
    assert_eq!(orders["error_body"], "problem+json");
}

#[test]
fn natural_key_operation_publishes_its_fields_and_no_header() {
    let text = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n\
                natural_key = [\"/order_id\", \"/sku\"]\nretention = \"forever\"\n";
    let terms = PublishedTerms::of(&policy(text), None);
    let orders = &terms.to_json()["operations"][0];
    assert_eq!(orders["header"]["natural_key"], json!(["/order_id", "/sku"]));
    assert_eq!(
        (&orders["header"]["names"], &orders["header"]["required"]),
        (&json!([]), &json!(true))
    );
    assert_eq!(orders["retention_ms"], "forever");
    assert_eq!(orders["replay"]["store"]["4xx"], "release");
    let page = terms.to_markdown();
    for line in [
        "It is formed from `/order_id`, `/sku` in the JSON body. Key headers are ignored.",
        "A key is kept forever.",
    ] {
        assert!(page.contains(line), "{page}");
    }
    let operation = &terms.to_openapi()["paths"]["/orders"]["post"];
    assert_eq!(operation["parameters"], json!([]));
    assert!(
        operation["responses"]["400"]["description"].as_str().unwrap().contains("`key-missing`")
    );
}

#[test]
fn operation_with_shared_keys_publishes_its_scope_and_responses() {
    let text = "[[operation]]\nmatch = \"POST /refunds\"\nname = \"refund\"\n\
                scope = \"account\"\nmismatch_status = 400\n";
    let terms = PublishedTerms::of(&policy(text), None);
    let scope = &terms.to_json()["operations"][0]["scope"];
    assert_eq!(scope["per"], "account");
    assert_eq!(scope["mismatch"], json!({ "status": 400, "code": "operation-mismatch" }));
    let line = "The same key on another route gets `400 operation-mismatch`.";
    assert!(terms.to_markdown().contains(line), "{}", terms.to_markdown());
    let responses = &terms.to_openapi()["paths"]["/refunds"]["post"]["responses"];
    let text = responses["400"]["description"].as_str().unwrap();
    assert!(text.contains("`operation-mismatch`"));
    assert!(terms.to_json()["unlisted"]["scope"].get("mismatch").is_none());
}

#[test]
fn gateway_headers_and_unprotected_routes_are_published() {
    let terms = PublishedTerms::of(&policy(POLICY), Some(limits())).to_json();
    assert_eq!(terms["methods"], json!(["POST", "PATCH"]));
    assert_eq!(terms["max_request_body_bytes"], 2 << 20);
    assert_eq!(terms["answers_from"], "proxy");
    assert_eq!(
        terms["not_honoured"]["methods"],
        json!(["GET", "HEAD", "OPTIONS", "PUT", "DELETE"])
    );
    assert_eq!(terms["not_honoured"]["unlisted_routes"], true);
    assert_eq!(terms["unlisted"], Value::Null);
    let keyed = PublishedTerms::of(&policy("[defaults]\nretention = \"5d\"\n"), None).to_json();
    assert_eq!(keyed["not_honoured"]["unlisted_routes"], false);
    assert_eq!(keyed["unlisted"]["retention_ms"], 432_000_000);
    assert_eq!(keyed["max_request_body_bytes"], Value::Null);
}

#[test]
fn tenants_credentials_and_upstream_headers_are_not_published() {
    let terms = PublishedTerms::of(&policy(POLICY), Some(limits()));
    let texts = [terms.to_json().to_string(), terms.to_markdown(), terms.to_openapi().to_string()];
    for text in texts {
        let text = text.to_lowercase();
        for secret in ["private", "1111", "2222", "3333", "admin"] {
            assert!(!text.contains(secret), "{secret}: {text}");
        }
    }
}

#[test]
fn markdown_says_all_that_is_published() {
    let page = PublishedTerms::of(&policy(POLICY), Some(limits())).to_markdown();
    for expected in [
        "is limited to 2 MiB",
        "`POST /v1/charges/{id}/capture`",
        "It is required, and has at most 77 bytes.",
        "Send it in the header `Pay-Key` or the header `X-Pay-Key`.",
        "Each caller has separate keys, for each value of `header:shop`, `json:/account`.",
        "It gets `409 replay-redirect` with the `Location`",
        "A replay has `Idempotent-Replayed: true`, and `Idempotency-Expires` gives the seconds",
        "more than 5 KiB is not replayed",
        "A key is kept for 9 days",
        "It gets `409 key-in-progress`",
        "It gets `400 key-reused`",
        "except for `/sent_at`, `query:trace`, and the same headers `x-shop`.",
        "a retry may run it again",
        "within 31 seconds. A slower request continues for up to 61 seconds",
        "in the format of Stripe's API",
        "A replay also has `X-Order-Version`.",
        "A 404 response frees the key, so that a retry runs. A 4xx response is stored.",
        "`Idempotency-Key`, in quotes (RFC 9651).",
        "media type and `/id`.",
        "`409 outcome-indeterminate` until the API's operators",
        "its response includes `Idempotency-Status: ignored`",
        "| `outcome-indeterminate` | Outcome indeterminate | later |",
        "**only your retry runs it.**",
        "| 400 | `key-reused` |",
        "| 422 | `key-reused` |",
    ] {
        assert!(page.contains(expected), "{expected}\n{page}");
    }
    assert!(!page.contains("stale-fence"), "only workers get that error");
}

#[test]
fn markdown_warns_that_a_retry_with_a_refreshed_token_may_have_run() {
    for (credentials, warns) in [("rotating", true), ("stable", false)] {
        let text = format!(
            "[auth.passthrough]\ntenant = 'app'\nfrom = ['header:Authorization']\n\
             credentials = '{credentials}'\n"
        );
        let page = PublishedTerms::of(&policy(&text), None).to_markdown();
        assert_eq!(page.contains("`other-credential`"), warns, "{page}");
    }
}

#[test]
fn markdown_states_shared_terms_once() {
    let text = "[defaults]\nprofile = 'stripe'\nretention = '24h'\n\
                [[operation]]\nmatch = 'POST /slow'\nretention = '7d'\n\
                [[operation]]\nmatch = ['POST /a', 'POST /b']\n\
                [[operation]]\nmatch = 'PATCH /files'\nname = 'upload'\nprotect = false\n";
    let page = PublishedTerms::of(&policy(text), None).to_markdown();
    assert_eq!(page.matches("| Topic | Rule |").count(), 1, "{page}");
    for expected in [
        "- `POST /a`\n- `POST /b`\n- Every route that this page does not name\n",
        "| Retention | A key is kept for 24 hours",
        "### `POST /slow`\n\n- **Retention.** A key is kept for 7 days after its request \
         completes. A later retry runs again.\n\n## Routes that ignore keys",
        "- `PATCH /files`\n",
    ] {
        assert!(page.contains(expected), "{expected}\n{page}");
    }
}

#[test]
fn fragment_lists_parameters_and_every_gateway_response() {
    let fragment = PublishedTerms::of(&policy(POLICY), Some(limits())).to_openapi();
    let capture = &fragment["paths"]["/v1/charges/{id}/capture"]["post"];
    let names: Vec<_> = capture["parameters"].as_array().unwrap().iter().collect();
    let names: Vec<_> = names.iter().map(|it| (it["in"].as_str(), it["name"].as_str())).collect();
    let expected = [("path", "id"), ("header", "Pay-Key"), ("header", "X-Pay-Key")];
    assert_eq!(names, expected.map(|(place, name)| (Some(place), Some(name))));
    // Either of the two headers will do.
    assert_eq!(capture["parameters"][1]["required"], false);
    assert_eq!(capture["parameters"][1]["schema"]["maxLength"], 77);
    let responses = capture["responses"].as_object().unwrap();
    let statuses: Vec<_> = responses.keys().map(String::as_str).collect();
    let expected = ["400", "401", "408", "409", "413", "429", "502", "503", "504"];
    assert_eq!(statuses, expected);
    let text = |status: &str| responses[status]["description"].as_str().unwrap();
    assert!(text("400").contains("`key-reused`") && text("400").contains("`key-missing`"));
    assert!(text("409").contains("`replay-redirect`"));
    assert!(!text("409").contains("`outcome-indeterminate`"));
    assert!(text("503").contains("`outcome-indeterminate`"));
    assert!(responses["409"]["content"].get("application/json").is_some());
    let orders = &fragment["paths"]["/orders"]["patch"];
    assert!(orders["responses"]["422"]["content"].get("application/problem+json").is_some());
    assert_eq!(orders["parameters"][0]["schema"]["maxLength"], 512);
    assert_eq!(orders["x-idempotency"], operation("orders"));
}

#[test]
fn paths_that_differ_in_the_names_of_parameters_are_one_path_of_the_fragment() {
    let text = "[[operation]]\nmatch = \"POST /orders/{id}/{id}\"\n\
                [[operation]]\nmatch = \"PATCH /orders/{order}/{line}\"\n\
                [[operation]]\nmatch = \"PATCH /orders/{order}/lines\"\n";
    let fragment = PublishedTerms::of(&policy(text), None).to_openapi();
    let paths = fragment["paths"].as_object().unwrap();
    assert_eq!(paths.len(), 2, "{paths:?}");
    for (path, item) in paths {
        for (method, operation) in item.as_object().unwrap() {
            let named = operation["parameters"].as_array().unwrap().iter();
            let named: Vec<_> = named.filter(|it| it["in"] == "path").collect();
            let names = named.iter().map(|it| it["name"].as_str().unwrap());
            let unique: std::collections::BTreeSet<_> = names.collect();
            assert_eq!(unique.len(), named.len(), "{method} {path}");
            let in_path = path.matches('{').count();
            assert!(unique.iter().all(|it| path.contains(&format!("{{{it}}}"))), "{path}");
            assert!(!named.is_empty() && named.len() <= in_path, "{method} {path}");
        }
    }
    assert_eq!(paths.values().map(|item| item.as_object().unwrap().len()).sum::<usize>(), 3);
}

#[test]
fn every_reference_of_the_fragment_leads_somewhere() {
    let fragment = PublishedTerms::of(&policy(POLICY), Some(limits())).to_openapi();
    let text = fragment.to_string();
    let references: Vec<_> = text.split("\"$ref\":\"#").skip(1).collect();
    assert!(!references.is_empty());
    for reference in references {
        let pointer = reference.split('"').next().unwrap();
        assert!(fragment.pointer(pointer).is_some(), "{pointer}");
    }
}

#[tokio::test]
async fn terms_have_a_cache_lifetime_and_a_validator() {
    let policy = policy(POLICY);
    let published = TermsPage::new(Some(limits()));
    let none = HeaderMap::new();
    let response =
        |headers: &HeaderMap| published.answer(&policy, &Method::GET, PATH, headers).unwrap();
    let (head, body) = response(&none).into_parts();
    assert_eq!(head.headers[CONTENT_TYPE], "application/json");
    assert_eq!(head.headers[CACHE_CONTROL], "public, max-age=300");
    let body: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(body, PublishedTerms::of(&policy, Some(limits())).to_json());
    let tag = head.headers[ETAG].to_str().unwrap();
    for (line, status) in [
        (tag.to_owned(), StatusCode::NOT_MODIFIED),
        (format!("\"other\", W/{tag}"), StatusCode::NOT_MODIFIED),
        ("*".to_owned(), StatusCode::NOT_MODIFIED),
        ("\"other\"".to_owned(), StatusCode::OK),
    ] {
        let line = HeaderValue::from_str(&line).unwrap();
        let response = response(&HeaderMap::from_iter([(IF_NONE_MATCH, line)]));
        assert_eq!(response.status(), status);
        assert_eq!(response.headers()[ETAG], tag);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.is_empty(), status == StatusCode::NOT_MODIFIED);
    }
    for (method, path) in [(Method::POST, PATH), (Method::GET, "/.well-known/idempotency/")] {
        assert!(published.answer(&policy, &method, path, &none).is_none(), "{method} {path}");
    }
}

#[test]
fn validator_depends_on_the_policy_alone() {
    let tag = |policy: &Policy| {
        let published = TermsPage::new(None);
        let response = published.answer(policy, &Method::HEAD, PATH, &HeaderMap::new()).unwrap();
        response.headers()[ETAG].clone()
    };
    let (one, other) = (policy(POLICY), policy(""));
    let first = tag(&one);
    assert_ne!(tag(&other), first);
    assert_eq!(tag(&one), first);
}
