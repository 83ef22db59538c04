//! Tests trusted header and JWT authentication.

use std::collections::BTreeSet;
use std::fs;

use super::client::{Served, keyed};
use super::stub::{Step, Stub};
use crate::auth::tenant::issuer::{AUDIENCE, ISSUER, Key, claims, jwks, with};

const CREATED: &str = "HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\nok";

/// A trusted gateway whose secret is `hello`.
pub(super) const TRUSTED: &str = r#"
[auth.trusted_header]
name = "X-Tenant"
secret_header = "X-Gateway-Secret"
secret_sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824"

[[tenant]]
name = "other"
credentials = []

[defaults]
isolate = "tenant"
"#;

/// [`TRUSTED`] without its `[defaults]`.
pub(super) fn unnamed_proxy() -> &'static str {
    TRUSTED.split("[defaults]").next().unwrap()
}

pub(super) fn naming_proxy() -> String {
    unnamed_proxy().replace("secret_header", "caller_header = 'X-User'\nsecret_header")
}

/// A request head in which the trusted gateway asserts `tenant`.
pub(super) fn trusted(line: &str, tenant: &str, key: &str) -> String {
    format!(
        "{line} HTTP/1.1\r\nx-tenant: {tenant}\r\nx-gateway-secret: hello\r\nidempotency-key: {key}"
    )
}

#[tokio::test]
async fn trusted_gateway_names_tenants_and_the_upstream_gets_authorization() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, TRUSTED).await;
    for tenant in ["acme", "other"] {
        let head = trusted("POST /orders", tenant, "k") + "\r\nauthorization: Basic of-upstream";
        for is_replay in [false, true] {
            let got = served.send_request(&head, "{}").await;
            assert_eq!((got.status(), got.is_replay()), (201, is_replay), "{tenant}");
        }
    }
    let seen = stub.seen();
    assert_eq!(seen.len(), 2);
    for one in &seen {
        assert_eq!(one.one("authorization"), Some("Basic of-upstream"));
        assert_eq!((one.one("x-tenant"), one.one("x-gateway-secret")), (None, None));
    }
}

#[tokio::test]
async fn a_client_never_chooses_its_tenant() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, TRUSTED).await;
    for lines in [
        "x-tenant: other",
        "x-tenant: acme",
        "x-tenant: other\r\nx-gateway-secret: guess",
        "x-gateway-secret: hello",
        "x-tenant: other\r\nx-tenant: acme\r\nx-gateway-secret: hello",
        "x-tenant: \r\nx-gateway-secret: hello",
    ] {
        // A valid API key does not excuse invalid trusted gateway headers.
        let head = format!("{}\r\n{lines}", keyed("POST /orders", "k"));
        let got = served.send_request(&head, "{}").await;
        assert_eq!(got.problem(), (401, "unauthenticated".into()), "{lines}");
    }
    assert!(stub.seen().is_empty() && served.backend.kinds().is_empty());
}

#[tokio::test]
async fn the_upstream_never_sees_the_headers_of_a_trusted_gateway() {
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, TRUSTED).await;
    let claimed = "x-tenant: other\r\nx-gateway-secret: hello\r\nx_tenant: other\r\n\
                   x-gateway_secret: hello";
    for line in ["GET /orders", "POST /orders", "PUT /orders/1"] {
        let got = served.send_request(&format!("{line} HTTP/1.1\r\n{claimed}"), "").await;
        assert_eq!(got.status(), 201);
    }
    // The same holds for invalid values: passthrough requests are not authenticated.
    let wrong = "GET /orders HTTP/1.1\r\nx-tenant: other\r\nx-gateway-secret: wrong";
    assert_eq!(served.send_request(wrong, "").await.status(), 201);
    let seen = stub.seen();
    assert_eq!(seen.len(), 4);
    for one in seen {
        let head = one.head.to_ascii_lowercase().replace('_', "-");
        assert!(!head.contains("x-tenant") && !head.contains("x-gateway-secret"), "{head}");
    }
}

#[tokio::test]
async fn upstream_can_receive_the_tenant_in_the_same_header() {
    let stub = Stub::responding(CREATED).await;
    let defaults = "forward = { tenant_header = \"X-Tenant\" }\n";
    let served = Served::new(&stub, &format!("{TRUSTED}{defaults}")).await;
    assert_eq!(
        served.send_request(&trusted("POST /orders", "other", "k"), "{}").await.status(),
        201
    );
    assert_eq!(served.keyed("POST /orders", "k", "{}").await.status(), 201);
    let unverified = "GET /orders HTTP/1.1\r\nx-tenant: other\r\nx-gateway-secret: hello";
    assert_eq!(served.send_request(unverified, "").await.status(), 201);
    let tenants: Vec<_> =
        stub.seen().iter().map(|one| one.one("x-tenant").map(str::to_owned)).collect();
    assert_eq!(tenants, [Some("other".to_owned()), Some("acme".to_owned()), None]);
}

/// An upstream may trust the tenant header on any route.
#[tokio::test]
async fn client_tenant_header_is_stripped_if_any_operation_forwards_it() {
    let stub = Stub::responding(CREATED).await;
    let operations = "[[operation]]\nmatch = \"POST /told\"\n\
                      forward = { tenant_header = \"X-Tenant\" }\n\
                      [[operation]]\nmatch = \"POST /untold\"\n\
                      [[operation]]\nmatch = \"POST /observed\"\nmode = \"shadow\"\n";
    let served = Served::new(&stub, operations).await;
    let lines =
        ["GET /told", "PUT /told", "POST /told", "POST /untold", "POST /observed", "POST /"];
    for line in lines {
        for head in [format!("{line} HTTP/1.1"), keyed(line, "k")] {
            let head = format!("{head}\r\nx-tenant: victim\r\nx_tenant: victim");
            assert_eq!(served.send_request(&head, "{}").await.status(), 201, "{head}");
        }
    }
    let seen = stub.seen();
    assert_eq!(seen.len(), 2 * lines.len());
    for one in seen {
        assert!(!one.head.contains("victim"), "{}", one.head);
        let received = one.head.starts_with("POST /told") && one.one("idempotency-key").is_some();
        assert_eq!(one.one("x-tenant"), received.then_some("acme"), "{}", one.head);
    }
}

#[tokio::test]
async fn a_token_is_a_credential_of_its_subject() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("jwks.json");
    fs::write(&file, jwks(&[Key::ec().jwk("k")])).unwrap();
    let policy = format!(
        "[auth.jwt]\nissuer = \"{ISSUER}\"\naudience = \"{AUDIENCE}\"\ntenant_claim = \"tid\"\n\
         jwks_file = \"{}\"\n[[operation]]\nmatch = \"POST /apart\"\nisolate = \"credential\"\n",
        file.display()
    );
    let stub = Stub::responding(CREATED).await;
    let served = Served::new(&stub, &policy).await;
    let head = |path: &str, input: &str| {
        let token = Key::ec().sign(Some("k"), &with(claims(), "sub", input.into()));
        format!("POST {path} HTTP/1.1\r\nauthorization: Bearer {token}\r\nidempotency-key: k")
    };
    for (path, input, is_replay) in [
        ("/shared", "alice", false),
        ("/shared", "alice", true),
        ("/apart", "alice", false),
        ("/apart", "bob", false),
        ("/apart", "web", false),
        ("/apart", "alice", true),
    ] {
        let got = served.send_request(&head(path, input), "{}").await;
        assert_eq!((got.status(), got.is_replay()), (201, is_replay), "{path} {input}");
    }
    // The API key `web` and the JWT subject `web` are different credentials.
    let got = served.keyed("POST /apart", "k", "{}").await;
    assert_eq!((got.status(), got.is_replay()), (201, false));
    let expired = Key::ec().sign(Some("k"), &with(claims(), "exp", 1.into()));
    let head = format!("POST /shared HTTP/1.1\r\nauthorization: Bearer {expired}\r\n");
    let got = served.send_request(&(head + "idempotency-key: k"), "{}").await;
    assert_eq!(got.problem(), (401, "unauthenticated".into()));
}

/// With derived keys, the upstream gets one key per execution and never sees the client's.
#[tokio::test]
async fn a_policy_can_have_the_upstream_get_derived_keys() {
    let unready = b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n".to_vec();
    let ok = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_vec();
    let stub = Stub::scripted([vec![Step::Write(unready)], vec![Step::Write(ok)]]).await;
    let operation = "[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n\
                     forward = { key = \"derived\" }\n";
    let served = Served::new(&stub, operation).await;
    for (key, status) in [("k1", 429), ("k1", 200), ("k1", 200), ("k2", 200)] {
        assert_eq!(served.keyed("POST /orders", key, "{}").await.status(), status);
    }
    let seen = stub.seen();
    let keys: BTreeSet<&str> =
        seen.iter().map(|seen| seen.one("idempotency-key").unwrap()).collect();
    assert_eq!((seen.len(), keys.len()), (3, 3), "{keys:?}");
    assert!(keys.iter().all(|key| key.len() == 36), "{keys:?}");
}
