use std::collections::BTreeSet;
use std::path::Path;

use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::AUTHORIZATION;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use self::provider::{DISCOVERY, MockProvider, sign};
use super::*;
use crate::auth::tenant::issuer::{Key, NOW, with, without};

pub(crate) mod provider;

const GROUPS: &str = "\
    [[admin]]\nname = 'support'\ngroup = 'support'\nrole = 'viewer'\n\
    [[admin]]\nname = 'team a'\ngroup = 'team-a'\nrole = 'operator'\ntenants = ['a']\n\
    [[admin]]\nname = 'team b'\ngroup = 'team-b'\nrole = 'viewer'\ntenants = ['b']\n";

/// An `[[admin]]` whose name is also its token.
pub(crate) fn static_admin(name: &str, settings: &str) -> String {
    let digest: String = Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("[[admin]]\nname = '{name}'\ntoken_sha256 = '{digest}'\n{settings}\n")
}

fn admins(text: &str) -> Admins {
    Admins::new(&Policy::parse(Path::new("policy.toml"), text).unwrap().0)
}

fn headers(token: &str) -> HeaderMap {
    HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {token}").parse().unwrap())])
}

fn now() -> Timestamp {
    Timestamp::from_millis(NOW * 1000)
}

/// The status and the detail.
async fn describe(problem: Problem) -> String {
    let (head, body) = problem.into_response().into_parts();
    let body: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    format!("{} {}", head.status.as_u16(), body["detail"].as_str().unwrap())
}

/// The admin's name, or a description of the problem.
async fn identify(admins: &Admins, token: &str) -> String {
    match admins.identify(&headers(token), now()).await {
        Ok(admin) => admin.name,
        Err(problem) => describe(problem).await,
    }
}

#[track_caller]
fn assert_starts(text: &str, start: &str) {
    assert!(text.starts_with(start), "{text:?} does not start with {start:?}");
}

#[tokio::test]
async fn claims_decide_whether_a_token_is_an_admins_and_whose() {
    let provider = MockProvider::start().await;
    let tenants = format!(
        "[auth.jwt]\nissuer = '{0}'\naudience = 'shop'\njwks_url = '{0}/keys'\ntenant = 'a'\n",
        provider.issuer
    );
    let admins = admins(&format!("{tenants}{}audience = 'api'\n{GROUPS}", provider.settings()));
    let valid = provider.claims("ann", &["other", "support"]);
    for (changes, expected) in [
        (json!({}), "sso:ann@example.com"),
        (json!({ "groups": "support", "azp": "console" }), "sso:ann@example.com"),
        (json!({ "aud": ["api", "other"], "azp": "cli" }), "sso:ann@example.com"),
        (json!({ "email_verified": false, "preferred_username": "ann" }), "sso:ann"),
        (json!({ "email": "a\nb" }), "sso:id-ann"),
        (json!({ "iss": "https://other.example" }), "401 the token's issuer"),
        (json!({ "aud": "other" }), "401 the token was not issued to"),
        (json!({ "aud": null }), "401 the token was not issued to"),
        (json!({ "azp": "shop-app" }), "401 the token was not issued to"),
        (json!({ "aud": "shop" }), "401 the token is a tenant's"),
        (json!({ "aud": ["console", "api", "shop"] }), "401 the token is a tenant's"),
        (json!({ "exp": NOW - 31 }), "401 the token has expired"),
        (json!({ "exp": null }), "401 the token has expired"),
        (json!({ "nbf": NOW + 31 }), "401 the token is not valid yet"),
        (json!({ "sub": "" }), "401 the token needs a subject"),
        (json!({ "groups": ["Support", "team a"] }), "403 user ann@example.com has no role: none"),
    ] {
        let changes = changes.as_object().unwrap().iter();
        let claims = changes.fold(valid.clone(), |all, (name, it)| with(all, name, it.clone()));
        assert_starts(&identify(&admins, &sign(&claims)).await, expected);
    }
    let refusal = identify(&admins, &sign(&without(valid, "groups"))).await;
    assert!(refusal.contains("sent no \"groups\" claim"), "{refusal}");
}

#[tokio::test]
async fn only_the_providers_keys_and_algorithms_are_accepted() {
    let provider = MockProvider::start().await;
    let admins = admins(&(provider.settings() + GROUPS));
    let claims = provider.claims("ann", &["support"]);
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let unsigned = format!("{}.{}.", part(&json!({ "alg": "none", "kid": "ec" })), part(&claims));
    let secret = Key::secret(Key::ec().jwk("ec").to_string().as_bytes());
    for (token, expected) in [
        (unsigned, "401 the token is malformed"),
        (secret.sign(Some("ec"), &claims), "401 the token's signature"),
        (Key::ed().sign(Some("ec"), &claims), "401 the token's signature"),
        ("a.b.c".to_owned(), "401 invalid admin token"),
    ] {
        assert_starts(&identify(&admins, &token).await, expected);
    }
    provider.respond("/keys", 200, json!({ "keys": [Key::ed().jwk("new")] }));
    let rotated = Key::ed().sign(Some("new"), &claims);
    assert_eq!(identify(&admins, &rotated).await, "sso:ann@example.com");
    assert_starts(&identify(&admins, &sign(&claims)).await, "401 the token's key ID");
}

#[tokio::test]
async fn outage_spares_static_tokens_and_known_keys_across_a_reload() {
    let provider = MockProvider::start().await;
    let text = provider.settings() + GROUPS + &static_admin("ops", "role = 'operator'");
    let (before, token) = (admins(&text), sign(&provider.claims("ann", &["support"])));
    assert_eq!(identify(&before, &token).await, "sso:ann@example.com");
    provider.fail();
    let (reloaded, restarted) = (admins(&text), admins(&text));
    reloaded.inherit(&before);
    assert_eq!(identify(&reloaded, &token).await, "sso:ann@example.com");
    assert_starts(&identify(&restarted, &token).await, "503 the identity provider is unavailable");
    assert_eq!(identify(&restarted, "ops").await, "ops");
}

#[tokio::test]
async fn discovery_must_name_the_issuer_and_web_urls() {
    let provider = MockProvider::start().await;
    for (name, value, expected) in [
        ("issuer", format!("{}/", provider.issuer), "set sso.issuer to exactly that"),
        ("authorization_endpoint", "javascript://a/%0aalert(1)".to_owned(), "not an https URL"),
    ] {
        provider.respond(DISCOVERY, 200, with(provider.metadata(), name, value.into()));
        let admins = admins(&provider.settings());
        let started = admins.provider().unwrap().authorize("https://a/console", false).await;
        let refusal = describe(started.err().unwrap()).await;
        assert!(refusal.starts_with("503") && refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test]
async fn configured_scopes_replace_those_that_the_provider_lists() {
    let mock = MockProvider::start().await;
    for (scopes, expected) in
        [("", "openid"), ("'offline_access', 'openid'", "openid+offline_access")]
    {
        let admins = admins(&format!("{}scopes = [{scopes}]", mock.settings()));
        let started = admins.provider().unwrap().authorize("https://a/console", false).await;
        let url = started.unwrap().url;
        assert!(url.contains(&format!("&scope={expected}&")), "{url}");
    }
}

#[tokio::test]
async fn sign_in_binds_the_challenge_and_the_nonce() {
    let mock = MockProvider::start().await;
    let admins = admins(&(mock.settings() + GROUPS));
    let provider = admins.provider().unwrap();
    let started = provider.authorize("https://a/console", true).await.unwrap();
    let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&started.verifier));
    for part in [
        "/authorize?flow=1&response_type=code&",
        "&scope=openid+email&",
        &format!("&state={}&nonce={}&", started.state, started.nonce),
        &format!("&code_challenge={challenge}&code_challenge_method=S256&prompt=login"),
    ] {
        assert!(started.url.contains(part), "{}", started.url);
    }
    let request = TokenRequest::Authorization {
        code: "code".to_owned(),
        verifier: started.verifier,
        nonce: started.nonce.clone(),
        redirect_uri: "https://a/console".to_owned(),
    };
    let valid = with(mock.claims("ann", &["support"]), "nonce", started.nonce.into());
    let issued = |name, value| json!({ "id_token": sign(&with(valid.clone(), name, value)) });
    for (status, body, expected) in [
        (200, issued("acr", json!("1")), "ey"),
        (200, issued("nonce", json!("other")), "401 the ID token belongs to another sign-in"),
        (200, issued("nonce", Value::Null), "401 the ID token belongs to another sign-in"),
        (200, issued("groups", json!(vec!["a group"; 4000])), "401 the ID token exceeds"),
        (200, json!({ "access_token": "a" }), "401 the identity provider sent no ID token"),
        (400, json!({ "error": "invalid_grant" }), "401 the identity provider refused: invalid_g"),
        (502, Value::Null, "503 the identity provider is unavailable"),
    ] {
        mock.respond("/token", status, body);
        let outcome = match provider.exchange(&request, now()).await {
            Ok(tokens) => tokens.id_token,
            Err(problem) => describe(problem).await,
        };
        assert_starts(&outcome, expected);
    }
}

#[tokio::test]
async fn each_role_keeps_the_tenants_of_its_own_groups() {
    let provider = MockProvider::start().await;
    let admins = admins(&(provider.settings() + "groups_claim = 'realm.roles'\n" + GROUPS));
    for (group, readable) in [("support", None), ("team-b", Some(BTreeSet::from(["a", "b"])))] {
        let roles = json!({ "roles": [group, "team-a"] });
        let token = sign(&with(provider.claims("ann", &[]), "realm", roles));
        let viewer = admins.identify(&headers(&token), now()).await.unwrap();
        assert_eq!(viewer.is_unrestricted(), readable.is_none());
        assert_eq!(viewer.tenants(Role::Viewer), readable);
        assert!(viewer.may_access("b"));
        let operator = viewer.acting_as(Role::Operator).unwrap();
        assert!(operator.may_access("a") && !operator.may_access("b"));
        assert!(!operator.is_unrestricted());
    }
}

#[tokio::test]
async fn unsafe_or_incomplete_settings_are_rejected() {
    let sso = "[sso]\nissuer = 'https://id.test/a'\nclient_id = 'console'\n";
    let jwt = "[auth.jwt]\nissuer = 'https://id.test/{tenantid}'\naudience = 'console'\n\
               jwks_url = 'https://id.test/keys'\ntenant_claim = 'tid'\n";
    let viewer = |more: &str| static_admin("a", &format!("role = 'viewer'\n{more}"));
    let reserved = static_admin("sso:ann", "role = 'viewer'");
    for (text, expected) in [
        (GROUPS.to_owned(), "add [sso]"),
        (format!("{jwt}{sso}"), "shared-audience"),
        (format!("{sso}{reserved}"), "is reserved"),
        (sso.replace("/a'", "/a?b'"), "must be exactly"),
        (sso.replace("client_id", "client"), "needs \"client_id\""),
        (viewer("tenants = []"), "must list tenant names"),
        (viewer("tenants = 'a'"), "must be a list"),
        (sso.to_owned() + &viewer("group = 'g'"), "cannot be combined"),
    ] {
        let error = Policy::parse(Path::new("policy.toml"), &text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    // Stored policies may have such a name.
    assert!(admins(&reserved).identify(&headers("sso:ann"), now()).await.is_ok());
}

#[test]
fn unreadable_sso_settings_disable_only_the_groups() {
    let ops = static_admin("ops", "role = 'operator'");
    let text =
        format!("[sso]\nissuer = 'https://id.test'\nclient_id = 'c'\nnew = 1\n{GROUPS}{ops}");
    let policy = Policy::parse_partially(Path::new("policy.toml"), &text);
    assert!(!policy.disabled.all_operations() && policy.admins[0].token_sha256().is_some());
    assert_eq!(policy.admins.len(), 1);
}
