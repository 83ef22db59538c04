use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::auth::tenant::tests::issuer::{AUDIENCE, ISSUER, Key, NOW, claims, jwks, with, without};
use crate::auth::token::{LEEWAY, SUBJECT_BYTES_MAX};

struct Bench {
    verifier: TokenVerifier,
    _folder: TempDir,
}

impl Bench {
    /// A verifier with a key of every kind.
    fn new() -> Self {
        let restricted = with(Key::ec().jwk("own"), "issuer", json!("https://id.example/other/v2"));
        let keys = [Key::rsa().jwk("rsa"), Key::ec().jwk("ec"), Key::ed().jwk("ed"), restricted];
        Self::with_keys(&keys)
    }

    fn with_keys(keys: &[Value]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let jwks_file = folder.path().join("jwks.json");
        std::fs::write(&jwks_file, jwks(keys)).unwrap();
        let settings = JwtSettings {
            issuer: ISSUER.to_owned(),
            audiences: vec![AUDIENCE.to_owned()],
            keys: JwtKeys::File(jwks_file),
            tenant: JwtTenant::Claim("tid".to_owned()),
            accepts_id_tokens: false,
        };
        Self { verifier: TokenVerifier::new(&settings), _folder: folder }
    }

    async fn verify(&self, token: &str) -> Result<Bearer, TokenError> {
        self.verifier.verify(token, Timestamp::from_millis(NOW * 1000)).await
    }

    /// Signs `claims` with a valid key and verifies the token.
    async fn claims(&self, claims: &Value) -> Result<Bearer, TokenError> {
        self.verify(&Key::ec().sign(Some("ec"), claims)).await
    }
}

fn alice() -> Bearer {
    Bearer { tenant: "acme".to_owned(), subject: "alice".to_owned() }
}

#[tokio::test]
async fn a_token_of_every_kind_of_key_proves_its_tenant_and_subject() {
    let bench = Bench::new();
    for (key, kid) in [(Key::rsa(), "rsa"), (Key::ec(), "ec"), (Key::ed(), "ed")] {
        let token = key.sign(Some(kid), &claims());
        assert_eq!(bench.verify(&token).await, Ok(alice()), "{kid}");
    }
}

#[tokio::test]
async fn a_key_is_used_with_its_own_algorithm_only() {
    let bench = Bench::new();
    let wrong = Err(TokenError::Signature);
    for other in ["RS384", "RS512", "PS256"] {
        let token = Key::rsa().sign_as(other, Some("rsa"), &claims());
        assert_eq!(bench.verify(&token).await, wrong, "{other:?}");
    }
    // The `kid` refers to a key of a different type.
    for (key, kid) in [(Key::ec(), "rsa"), (Key::ed(), "ec"), (Key::rsa(), "ed")] {
        assert_eq!(bench.verify(&key.sign(Some(kid), &claims())).await, wrong, "{kid}");
    }
    // The public key as the secret of a symmetric algorithm.
    let public = serde_json::to_vec(&Key::rsa().jwk("rsa")).unwrap();
    let token = Key::secret(&public).sign(Some("rsa"), &claims());
    assert_eq!(bench.verify(&token).await, wrong);
}

#[tokio::test]
async fn an_unsigned_token_proves_nothing() {
    let bench = Bench::new();
    let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
    for algorithm in ["none", "None", "NONE", "nOnE"] {
        let head = part(json!({ "alg": algorithm, "kid": "ec" }));
        let token = format!("{head}.{}.", part(claims()));
        assert_eq!(bench.verify(&token).await, Err(TokenError::Malformed), "{algorithm}");
    }
    let head = part(json!({ "alg": "ES256", "kid": "ec" }));
    let token = format!("{head}.{}.", part(claims()));
    assert_eq!(bench.verify(&token).await, Err(TokenError::Signature));
}

#[tokio::test]
async fn a_token_that_was_changed_proves_nothing() {
    let bench = Bench::new();
    let token = Key::ec().sign(Some("ec"), &claims());
    let parts: Vec<&str> = token.split('.').collect();
    let forged = with(claims(), "tid", json!("other")).to_string();
    let forged = format!("{}.{}.{}", parts[0], URL_SAFE_NO_PAD.encode(forged), parts[2]);
    assert_eq!(bench.verify(&forged).await, Err(TokenError::Signature));
    for left in 0..parts[2].len() {
        let cut = format!("{}.{}.{}", parts[0], parts[1], &parts[2][..left]);
        assert!(bench.verify(&cut).await.is_err(), "{left} characters of the signature");
    }
    for malformed in ["", "..", "a.b.c", "e30.e30.e30"] {
        assert_eq!(bench.verify(malformed).await, Err(TokenError::Malformed), "{malformed}");
    }
}

#[tokio::test]
async fn the_key_is_the_issuers_and_never_the_tokens() {
    let bench = Bench::new();
    assert_eq!(bench.verify(&Key::ec().sign(None, &claims())).await, Err(TokenError::Unnamed));
    let unknown = Key::ec().sign(Some("other"), &claims());
    assert_eq!(bench.verify(&unknown).await, Err(TokenError::UnknownKey));
}

#[tokio::test]
async fn a_token_is_good_within_its_time_and_a_little_around_it() {
    let bench = Bench::new();
    let leeway = LEEWAY.get() / 1000;
    let expired = Err(TokenError::Expired);
    for (exp, wanted) in [
        (json!(NOW - leeway), expired.clone()),
        (json!(NOW - leeway + 1), Ok(alice())),
        (json!((NOW - leeway) as f64 + 0.5), Ok(alice())),
        (json!(u64::MAX), Ok(alice())),
        (json!((NOW + 300).to_string()), expired.clone()),
        (json!(null), expired.clone()),
        (json!(-1), expired.clone()),
        (json!([NOW + 300]), expired.clone()),
    ] {
        assert_eq!(bench.claims(&with(claims(), "exp", exp.clone())).await, wanted, "{exp}");
    }
    assert_eq!(bench.claims(&without(claims(), "exp")).await, expired);
    let early = Err(TokenError::Early);
    for (nbf, wanted) in [
        (json!(NOW + leeway), Ok(alice())),
        (json!(NOW + leeway + 1), early.clone()),
        (json!("soon"), early.clone()),
        (json!(null), early),
    ] {
        assert_eq!(bench.claims(&with(claims(), "nbf", nbf.clone())).await, wanted, "{nbf}");
    }
}

#[tokio::test]
async fn issuer_audience_subject_and_tenant_are_required_as_they_are() {
    let bench = Bench::new();
    let many = json!(["others", AUDIENCE]);
    assert_eq!(bench.claims(&with(claims(), "aud", many)).await, Ok(alice()));
    let long = "s".repeat(SUBJECT_BYTES_MAX + 1);
    for (name, error, values) in [
        ("iss", TokenError::Issuer, [json!("https://id.example/"), json!([ISSUER]), json!(1)]),
        ("aud", TokenError::Audience, [json!("payment"), json!(["x"]), json!({ "payments": 1 })]),
        ("sub", TokenError::Subject, [json!(""), json!(long), json!("a\nb")]),
        ("tid", TokenError::Tenant, [json!(1.5), json!(["acme", "other"]), json!(null)]),
    ] {
        assert_eq!(bench.claims(&without(claims(), name)).await, Err(error), "{name}");
        for value in values {
            let changed = with(claims(), name, value.clone());
            assert_eq!(bench.claims(&changed).await, Err(error), "{name} {value}");
        }
    }
}

#[tokio::test]
async fn ed25519_is_accepted_by_name_but_critical_extensions_are_not() {
    let bench = Bench::new();
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    for (header, expected) in [
        (json!({ "alg": "Ed25519", "kid": "ed" }), Ok(alice())),
        (json!({ "alg": "Ed25519", "kid": "ec" }), Err(TokenError::Signature)),
        (json!({ "alg": "EdDSA", "kid": "ed", "crit": ["b64"] }), Err(TokenError::Malformed)),
    ] {
        let token = Key::ed().sign_message(&format!("{}.{}", part(&header), part(&claims())));
        assert_eq!(bench.verify(&token).await, expected, "{header}");
    }
}

#[tokio::test]
async fn the_tenant_claim_may_be_nested_or_have_a_single_member() {
    let mut bench = Bench::new();
    for (setting, name, value, is_valid) in [
        ("org", "org", json!(["acme"]), true),
        ("org", "org", json!({ "acme": { "id": "1" } }), true),
        ("org.id", "org", json!({ "id": "acme" }), true),
        ("/org/id", "org", json!({ "id": "acme" }), true),
        ("https://a.example/org", "https://a.example/org", json!("acme"), true),
        ("org", "org", json!({ "id": "acme" }), false),
        ("org", "org", json!({ "acme": {}, "other": {} }), false),
        ("org", "org", json!([]), false),
    ] {
        bench.verifier.settings.tenant = JwtTenant::Claim(setting.to_owned());
        let verified = bench.claims(&with(claims(), name, value.clone())).await;
        assert_eq!(verified, is_valid.then(alice).ok_or(TokenError::Tenant), "{setting} {value}");
    }
}

#[tokio::test]
async fn a_per_tenant_issuer_must_match_the_tenant_claim_and_the_key() {
    let mut bench = Bench::new();
    bench.verifier.settings.issuer = format!("{ISSUER}/{{tenantid}}/v2");
    for (kid, issuer, tenant, is_valid) in [
        ("ec", "acme", "acme", true),
        ("ec", "other", "acme", false),
        ("ec", "{tenantid}", "acme", false),
        ("own", "other", "other", true),
        ("own", "acme", "acme", false),
    ] {
        let claims = with(claims(), "iss", json!(format!("{ISSUER}/{issuer}/v2")));
        let token = Key::ec().sign(Some(kid), &with(claims, "tid", json!(tenant)));
        let expected = (!is_valid).then_some(TokenError::Issuer);
        assert_eq!(bench.verify(&token).await.err(), expected, "{kid} {issuer} {tenant}");
    }
}

#[tokio::test]
async fn client_id_is_the_audience_only_without_aud() {
    let bench = Bench::new();
    let token = with(without(claims(), "aud"), "client_id", json!(AUDIENCE));
    assert_eq!(bench.claims(&token).await, Ok(alice()));
    for name in ["aud", "client_id"] {
        let other = with(token.clone(), name, json!("other"));
        assert_eq!(bench.claims(&other).await, Err(TokenError::Audience), "{name}");
    }
}

#[tokio::test]
async fn every_rsa_algorithm_and_es384_are_accepted() {
    let (rsa, ec) = (Key::rsa(), Key::ec384());
    let named = with(rsa.jwk("named"), "alg", json!("PS256"));
    let bench = Bench::with_keys(&[without(rsa.jwk("any"), "alg"), named, ec.jwk("ec")]);
    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"] {
        for (kid, is_valid) in [("any", true), ("named", algorithm == "PS256")] {
            let token = rsa.sign_as(algorithm, Some(kid), &claims());
            assert_eq!(bench.verify(&token).await.is_ok(), is_valid, "{algorithm} {kid}");
        }
    }
    assert_eq!(bench.verify(&ec.sign(Some("ec"), &claims())).await, Ok(alice()));
    assert_eq!(bench.claims(&claims()).await, Err(TokenError::Signature));
}

#[tokio::test]
async fn entra_v1_tokens_are_accepted_with_either_key_set_and_audience() {
    let v2 = |kid, tenant: &str| {
        let issuer = format!("https://login.microsoftonline.com/{tenant}/v2.0");
        with(Key::ec().jwk(kid), "issuer", json!(issuer))
    };
    let keys = [Key::ec().jwk("v1"), v2("v2", "{tenantid}"), v2("other", "other")];
    let mut bench = Bench::with_keys(&keys);
    let uri = format!("api://{AUDIENCE}");
    let with_uri = Key::ec().sign(Some("v1"), &with(claims(), "aud", json!(uri)));
    assert_eq!(bench.verify(&with_uri).await, Err(TokenError::Audience));
    bench.verifier.settings.issuer = "https://sts.windows.net/{tenantid}/".to_owned();
    for (kid, audience, expected) in [
        ("v1", AUDIENCE, None),
        ("v2", &uri, None),
        ("v2", "api://other", Some(TokenError::Audience)),
        ("other", AUDIENCE, Some(TokenError::Issuer)),
    ] {
        let claims = with(claims(), "iss", json!("https://sts.windows.net/acme/"));
        let token = Key::ec().sign(Some(kid), &with(claims, "aud", json!(audience)));
        assert_eq!(bench.verify(&token).await.err(), expected, "{kid} {audience}");
    }
}

#[tokio::test]
async fn cognito_id_tokens_need_a_setting() {
    let mut bench = Bench::new();
    let [id, access] = ["id", "access"].map(|it| with(claims(), "token_use", json!(it)));
    assert_eq!(bench.claims(&access).await, Ok(alice()));
    assert_eq!(bench.claims(&id).await, Err(TokenError::IdToken));
    bench.verifier.settings.accepts_id_tokens = true;
    assert_eq!(bench.claims(&id).await, Ok(alice()));
}
