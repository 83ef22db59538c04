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
