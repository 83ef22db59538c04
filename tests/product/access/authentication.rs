//! Authentication by JWT, including key rotation, and by trusted proxy.

use std::fs;

use http::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::http::{HttpResponse, send};
use crate::support::policy::policy;
use crate::support::signer::Key;
use crate::support::upstream::Upstream;
use crate::support::{run, until};

/// The expiry time of all test tokens, in the year 2100.
const LATE: u64 = 4_102_444_800;

const AUTH: &str = r#"
[auth]
unlisted_tenants = "reject"

[auth.jwt]
issuer = "https://id.example"
audience = "payments"
jwks_file = "jwks.json"
tenant_claim = "tid"

[auth.trusted_header]
name = "X-Tenant"
secret_header = "X-Gateway-Secret"
secret_sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824"

[defaults]
isolate = "tenant"
"#;

/// The trusted proxy's secret header.
const SECRET: (&str, &str) = ("x-gateway-secret", "hello");

impl Key {
    /// Makes this the issuer's only key.
    fn publish(&self, cluster: &Cluster, kid: &str) {
        let new = cluster.folder.path().join("new.json");
        fs::write(&new, json!({ "keys": [self.jwk(kid)] }).to_string()).unwrap();
        fs::rename(new, cluster.folder.path().join("jwks.json")).unwrap();
    }

    fn token(&self, kid: &str, tenant: &str, expires: u64) -> String {
        let claims: Value = json!({
            "iss": "https://id.example", "aud": "payments", "sub": "alice", "tid": tenant,
            "exp": expires,
        });
        format!("Bearer {}", self.sign(Some(kid), &claims))
    }
}

async fn order(cluster: &Cluster, headers: &[(&str, &str)]) -> HttpResponse {
    let sent: Vec<_> = [("idempotency-key", "k")].iter().chain(headers).copied().collect();
    send(cluster.gateway(0), Method::POST, "/orders", &sent, "{}").await.unwrap()
}

async fn started(upstream: &Upstream) -> Cluster {
    let text = policy(&["a", "b"], "") + AUTH;
    let mut cluster = Setup { nodes: 1, ..Setup::new(text, upstream.address) }.prepare();
    Key::rsa().publish(&cluster, "first");
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster
}

#[test]
fn tokens_prove_a_tenant_while_their_issuers_keys_change() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = started(&upstream).await;
        let (first, second) = (Key::rsa(), Key::ed());
        for (tenant, is_replay) in [("a", false), ("a", true), ("b", false)] {
            let token = first.token("first", tenant, LATE);
            let response = order(&cluster, &[("authorization", &token)]).await;
            assert_eq!(
                (response.status.as_u16(), response.is_replay()),
                (201, is_replay),
                "{tenant}"
            );
        }
        for refused in [
            first.token("first", "nobody", LATE),
            first.token("first", "a", 1_700_000_000),
            second.token("first", "a", LATE),
            second.token("second", "a", LATE),
        ] {
            let response = order(&cluster, &[("authorization", &refused)]).await;
            assert_eq!(
                (response.status.as_u16(), response.code().as_str()),
                (401, "unauthenticated")
            );
        }
        second.publish(&cluster, "second");
        let (old, new) = (first.token("first", "a", LATE), second.token("second", "a", LATE));
        until("the new key is known", || async {
            order(&cluster, &[("authorization", &new)]).await.is_replay()
        })
        .await;
        until("the old key is refused", || async {
            order(&cluster, &[("authorization", &old)]).await.status == 401
        })
        .await;
        fs::write(cluster.folder.path().join("jwks.json"), "{").unwrap();
        let response = order(&cluster, &[("authorization", &new)]).await;
        assert!(response.is_replay(), "a broken file changes nothing: {response:?}");
        assert_eq!(upstream.ledger().len(), 2);
    });
}

#[test]
fn only_a_trusted_gateway_chooses_the_tenant() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = started(&upstream).await;
        for (tenant, is_replay) in [("a", false), ("b", false), ("a", true), ("b", true)] {
            let response = order(&cluster, &[("x-tenant", tenant), SECRET]).await;
            assert_eq!(
                (response.status.as_u16(), response.is_replay()),
                (201, is_replay),
                "{tenant}"
            );
        }
        let key = format!("Bearer {}", crate::support::policy::api_key("a"));
        let key = ("authorization", key.as_str());
        for headers in [
            &[("x-tenant", "b"), key][..],
            &[("x-tenant", "b"), ("x-gateway-secret", "guess"), key],
            &[("x-tenant", "nobody"), SECRET, key],
            &[SECRET, key],
        ] {
            let response = order(&cluster, headers).await;
            assert_eq!(
                (response.status.as_u16(), response.code().as_str()),
                (401, "unauthenticated")
            );
        }
        assert_eq!(upstream.ledger().len(), 2);
    });
}

/// A cluster whose `[auth.jwt]` has this `audience`, followed by `more`.
async fn with_audience(upstream: &Upstream, audience: &str, more: &str) -> Cluster {
    let jwt = "[auth.jwt]\nissuer = 'https://id.example'\njwks_file = 'jwks.json'\n\
               tenant_claim = 'org_id'\n";
    let text = format!("{jwt}audience = {audience}\n{more}[defaults]\nisolate = 'credential'\n");
    let mut cluster = Setup::single(text, upstream.address).prepare();
    Key::rsa().publish(&cluster, "first");
    cluster.start(0, &[]);
    cluster.ready().await;
    cluster
}

/// Sends an order with a token of Alice in which `changed` replaces claims.
async fn order_with(cluster: &Cluster, changed: Value) -> HttpResponse {
    let mut claims = json!({
        "iss": "https://id.example", "client_id": "web", "sub": "7", "org_id": "42", "exp": LATE,
    });
    claims.as_object_mut().unwrap().extend(changed.as_object().unwrap().clone());
    let token = format!("Bearer {}", Key::rsa().sign(Some("first"), &claims));
    order(cluster, &[("authorization", &token)]).await
}

fn groups(count: usize) -> Value {
    json!({ "groups": vec!["00000000-0000-0000-0000-000000000000"; count] })
}

#[test]
fn integer_claims_many_groups_and_each_listed_audience_name_the_same_caller() {
    run(async {
        let upstream = Upstream::start().await;
        let cluster = with_audience(&upstream, "['web', 'mobile']", "").await;
        assert_eq!(order_with(&cluster, json!({})).await.status, 201);

        let same =
            [json!({ "org_id": 42, "sub": 7 }), json!({ "client_id": "mobile" }), groups(200)];
        for changed in same {
            assert!(order_with(&cluster, changed.clone()).await.is_replay(), "{changed}");
        }
        for changed in [
            json!({ "org_id": 42.5 }),
            json!({ "org_id": true }),
            json!({ "sub": 7.0 }),
            json!({ "client_id": "other" }),
            groups(1000),
        ] {
            assert_eq!(order_with(&cluster, changed.clone()).await.status, 401, "{changed}");
        }
        assert_eq!(upstream.ledger().len(), 1);
    });
}

#[test]
fn token_of_any_length_is_verified_beside_passthrough() {
    for from in ["header:Authorization", "cookie:session"] {
        run(async {
            let upstream = Upstream::start().await;
            let passthrough = format!(
                "[auth.passthrough]\ntenant = 'app'\ncredentials = 'stable'\nfrom = ['{from}']\n"
            );
            let cluster = with_audience(&upstream, "'web'", &passthrough).await;
            assert_eq!(order_with(&cluster, json!({})).await.status, 201);

            assert!(order_with(&cluster, groups(200)).await.is_replay());
            assert_eq!(order_with(&cluster, groups(1000)).await.status, 401);
            assert_eq!(upstream.ledger().len(), 1);
        });
    }
}
