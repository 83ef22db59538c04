//! An OpenID Connect provider on loopback, whose responses a test can change.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use http::{StatusCode, Uri};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::auth::tenant::issuer::Key;

pub(super) const DISCOVERY: &str = "/.well-known/openid-configuration";

pub(crate) struct MockProvider {
    pub(super) issuer: String,
    /// By path. Other paths get 503.
    responses: Arc<Mutex<HashMap<&'static str, (StatusCode, Value)>>>,
}

impl MockProvider {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let provider = Self { issuer, responses: Arc::default() };
        provider.respond(DISCOVERY, 200, provider.metadata());
        provider.respond("/keys", 200, json!({ "keys": [Key::ec().jwk("ec")] }));
        let responses = Arc::clone(&provider.responses);
        let router = Router::new().fallback(move |uri: Uri| {
            let found = responses.lock().unwrap().get(uri.path()).cloned();
            let (status, body) = found.unwrap_or((StatusCode::SERVICE_UNAVAILABLE, Value::Null));
            std::future::ready((status, body.to_string()))
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        provider
    }

    pub(super) fn metadata(&self) -> Value {
        let issuer = &self.issuer;
        json!({
            "issuer": issuer,
            "jwks_uri": format!("{issuer}/keys"),
            "authorization_endpoint": format!("{issuer}/authorize?flow=1"),
            "token_endpoint": format!("{issuer}/token"),
            "scopes_supported": ["openid", "email", "phone"],
        })
    }

    pub(super) fn respond(&self, path: &'static str, status: u16, body: Value) {
        self.responses.lock().unwrap().insert(path, (status.try_into().unwrap(), body));
    }

    pub(super) fn fail(&self) {
        self.responses.lock().unwrap().clear();
    }

    /// The `[sso]` table, to which more settings can be appended.
    pub(crate) fn settings(&self) -> String {
        format!("[sso]\nissuer = '{}'\nclient_id = 'console'\n", self.issuer)
    }

    /// The claims of an ID token that expires in 2096.
    pub(crate) fn claims(&self, user: &str, groups: &[&str]) -> Value {
        json!({
            "iss": self.issuer, "aud": "console", "exp": 4_000_000_000_u64,
            "sub": format!("id-{user}"), "email": format!("{user}@example.com"), "groups": groups,
        })
    }
}

pub(crate) fn sign(claims: &Value) -> String {
    Key::ec().sign(Some("ec"), claims)
}
