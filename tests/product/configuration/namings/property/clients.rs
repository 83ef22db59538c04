//! The clients of the property test, one or more for each entry point.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use axum::Router;
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, Method};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::policies::Settings;
use crate::access::encryption::ENCRYPTION;
use crate::configuration::namings::wire::{self, CONNECT, GRPC, GRPC_WEB, JSON};
use crate::configuration::namings::{apply, imports, start_prepared};
use crate::support::cluster::{Cluster, Setup};
use crate::support::fresh_key;
use crate::support::http::{HttpResponse, send};
use crate::support::policy::digest;
use crate::support::signer::Key;

const HOST: &str = "Shop.Test:8443";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Client {
    /// Three clients of the gateway with bearer secrets, behind a proxy.
    Alice,
    Bob,
    Carol,
    /// A client with a JWT, behind the proxy.
    Token,
    /// A client without a credential.
    Guest,
    /// Carol again, who streams a request of any protocol over HTTP/2.
    Streaming,
    /// Two users of an application with middleware.
    User,
    OtherUser,
    /// A user of the same application under the root path `/api`.
    MountedUser,
    /// A user whose key is imported first.
    ImportedUser,
    /// A worker that describes its HTTP request, and completes it under the next policy.
    Worker,
    /// A worker that claims an unrouted operation in a batch.
    Batch,
}

impl Client {
    pub(super) const ALL: [Self; 12] = [
        Self::Alice,
        Self::Bob,
        Self::Carol,
        Self::Token,
        Self::Guest,
        Self::Streaming,
        Self::MountedUser,
        Self::User,
        Self::OtherUser,
        Self::ImportedUser,
        Self::Worker,
        Self::Batch,
    ];

    pub(super) fn uses_middleware(self) -> bool {
        matches!(self, Self::User | Self::OtherUser | Self::MountedUser | Self::ImportedUser)
    }

    pub(super) fn uses_gateway(self) -> bool {
        matches!(self, Self::Alice | Self::Bob | Self::Carol | Self::Token | Self::Guest)
    }
}

/// A request, which is the same on every retry.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Request {
    pub(super) client: Client,
    key: String,
    path: String,
    /// The operation and tenant under the policy that it was written for.
    operation: String,
    application: &'static str,
    has_plain_key: bool,
    is_scoped_by_host: bool,
    media_type: &'static str,
    /// The value of the JSON member that may be its sub-account.
    shop: String,
    /// Whether the upstream's response is lost.
    pub(super) is_lost: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Executed(Value),
    Replayed(Value),
    Indeterminate,
    Rejected(String),
}

impl Outcome {
    /// What shadow mode reports for it.
    pub(super) fn verdict(&self) -> &str {
        match self {
            Self::Executed(_) => "new",
            Self::Replayed(_) => "replay",
            Self::Indeterminate => "outcome-indeterminate",
            Self::Rejected(code) => code,
        }
    }

    fn of_problem(problem: &Value) -> Self {
        match problem["code"].as_str() {
            Some("outcome-indeterminate" | "outcome-unknown") => Self::Indeterminate,
            Some(code @ ("unauthenticated" | "key-reused")) => Self::Rejected(code.to_owned()),
            _ => Self::Rejected(problem.to_string()),
        }
    }
}

/// Draws a text that is valid in a path segment, with escapes, delimiters and raw UTF-8.
pub(super) fn arbitrary_text(random: &mut StdRng) -> String {
    let piece = |_| match random.random_range(0..4) {
        0 => format!("%{:02x}", random.random_range(0..0x80)),
        1 => char::from(*b"aZ.~!$&'()*+,;=:@[]|{}".choose(random).unwrap()).to_string(),
        2 => "%C3%A9".to_owned(),
        _ => random.random_range('\u{a0}'..'\u{d7ff}').to_string(),
    };
    (0..3).map(piece).collect()
}

impl Request {
    pub(super) fn new(
        client: Client,
        settings: &Settings,
        ledger: &str,
        random: &mut StdRng,
    ) -> Self {
        let formats = [JSON, GRPC, GRPC_WEB, CONNECT, "application/x-www-form-urlencoded"];
        let is_json = client != Client::Streaming || settings.reads_json();
        let encoded = utf8_percent_encode(ledger, CONTROLS).to_string();
        let ledger = if client.uses_middleware() { &encoded } else { ledger };
        let path = format!("/ledgers/{ledger}{}/pay", random.random_range(1..3));
        Self {
            client,
            key: format!("key-{:016x}", random.random::<u64>()),
            operation: settings.operation(&path),
            application: settings.application,
            has_plain_key: settings.has_plain_keys(),
            is_scoped_by_host: settings.scopes_by_host(),
            media_type: if is_json { JSON } else { formats.choose(random).unwrap() },
            shop: arbitrary_text(random),
            is_lost: client == Client::Token && random.random_bool(0.3),
            path,
        }
    }

    fn is_importable(&self) -> bool {
        self.has_plain_key || self.is_scoped_by_host
    }

    /// Whether it gets a real record in shadow mode.
    pub(super) fn ignores_mode(&self) -> bool {
        matches!(self.client, Client::Worker | Client::Batch)
            || (self.client == Client::ImportedUser && self.is_importable())
    }

    pub(super) fn sent_by(&self, client: Client) -> Self {
        Self { client, ..self.clone() }
    }

    fn target(&self) -> String {
        let lost = if self.is_lost { "&drop=after" } else { "" };
        format!("{}?key=query-{}{lost}", self.path, self.key)
    }

    fn body(&self) -> String {
        json!({ "query": "mutation { pay }", "order": self.key, "shop": self.shop }).to_string()
    }

    /// The headers other than `Host`, `Content-Type` and credentials.
    fn headers(&self) -> Vec<(&'static str, String)> {
        let other_key = format!("header-{}", self.key);
        vec![
            ("idempotency-key", self.key.clone()),
            ("x-request-key", other_key),
            ("x-account", "7".into()),
        ]
    }

    /// The `request` of a claim or an import.
    fn described(&self) -> Value {
        let mut headers = self.headers();
        headers.push(("host", HOST.to_owned()));
        json!({
            "method": "POST", "target": self.target(), "content_type": "application/json",
            "headers": headers, "body": self.body(),
        })
    }
}

/// A cluster with its upstream and auth endpoint.
pub(super) struct World {
    pub(super) cluster: Cluster,
    upstream_executions: Arc<AtomicUsize>,
    auth_endpoint: SocketAddr,
    token: String,
    /// The number of grants to workers and middleware.
    grants: AtomicUsize,
    /// The completions that workers have yet to send.
    open: Mutex<Vec<Value>>,
    imported: Mutex<Vec<String>>,
}

impl World {
    pub(super) async fn start(settings: &Settings, mode: &str, arguments: &[&str]) -> Self {
        let (address, upstream_executions) = wire::start_upstream().await;
        let auth_endpoint = start_auth_endpoint().await;
        let setup = Setup::single(settings.render(mode, auth_endpoint), address);
        let services = ["ledgers", "books"].map(|name| {
            format!("[[gateway.service]]\nname = '{name}'\nupstream = 'http://{address}'\n")
        });
        let cluster = Setup { gateway: services.concat() + ENCRYPTION, ..setup }.prepare();
        let key = Key::ed();
        let jwks = json!({ "keys": [key.jwk("1")] }).to_string();
        fs::write(cluster.folder.path().join("jwks.json"), jwks).unwrap();
        let claims = json!({
            "iss": "https://id.example", "aud": "payments", "sub": "dave", "tid": "d", "org": "e",
            "exp": 4_102_444_800_u64,
        });
        Self {
            token: key.sign(Some("1"), &claims),
            cluster: start_prepared(cluster, arguments).await,
            upstream_executions,
            auth_endpoint,
            grants: AtomicUsize::new(0),
            open: Mutex::default(),
            imported: Mutex::default(),
        }
    }

    /// Reshards, and applies the policy.
    pub(super) async fn change(&self, settings: &Settings, mode: &str) {
        for request in &settings.layout.reshards {
            let response = imports::post(&self.cluster, "cluster/reshard", request).await;
            assert!(response.status.is_success(), "{request}: {}", response.text());
        }
        apply(&self.cluster, &settings.render(mode, self.auth_endpoint)).await;
    }

    pub(super) fn executions(&self) -> usize {
        self.upstream_executions.load(Ordering::Relaxed) + self.grants.load(Ordering::Relaxed)
    }

    pub(super) async fn send(&self, request: &Request) -> Outcome {
        match request.client {
            Client::User | Client::OtherUser | Client::MountedUser => {
                self.middleware(request).await
            }
            Client::ImportedUser if request.is_importable() => self.import(request).await,
            Client::ImportedUser => self.middleware(request).await,
            Client::Worker | Client::Batch => self.worker(request).await,
            _ => self.gateway(request).await,
        }
    }

    async fn gateway(&self, request: &Request) -> Outcome {
        let sender =
            if request.client == Client::Streaming { Client::Carol } else { request.client };
        let (mut headers, name) = (Vec::new(), format!("{sender:?}"));
        if request.client != Client::Guest {
            let secret = if request.client == Client::Token { &self.token } else { &name };
            let tenant = if request.client == Client::Bob { "Alice" } else { &name };
            headers.extend([
                ("authorization", format!("Bearer {secret}")),
                ("x-tenant", format!("org-{tenant}")),
                ("x-user", name.clone()),
                ("x-secret", "proxy".to_owned()),
            ]);
        }
        self.gateway_with(request, headers).await
    }

    /// Sends a request to the gateway, with the credentials in `headers`.
    pub(super) async fn gateway_with(
        &self,
        request: &Request,
        mut headers: Vec<(&str, String)>,
    ) -> Outcome {
        headers.extend(request.headers());
        headers.push(("content-type", request.media_type.to_owned()));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let (gateway, target) = (self.cluster.gateway(0), request.target());
        let body = match request.media_type {
            JSON => request.body().into_bytes(),
            GRPC | GRPC_WEB | CONNECT => wire::frame(0, "{}"),
            _ => format!("shop={}", request.shop).into_bytes(),
        };
        let response = match request.client {
            Client::Streaming => wire::stream(gateway, &target, &headers, body).await.unwrap(),
            _ => send(gateway, Method::POST, &target, &headers, body).await.unwrap(),
        };
        let text = response.text();
        match (response.status.is_success(), text.contains("{\"n\":"), response.is_replay()) {
            (true, true, false) => Outcome::Executed(text.into()),
            (true, true, true) => Outcome::Replayed(text.into()),
            _ if request.media_type != JSON => Outcome::Rejected(format!("{response:?}")),
            _ => Outcome::of_problem(&response.json()),
        }
    }

    async fn call(&self, path: &str, body: &Value) -> HttpResponse {
        let (path, headers) =
            (format!("/v1/claims{path}"), [("authorization", "Bearer application")]);
        send(self.cluster.api(0), Method::POST, &path, &headers, body.to_string()).await.unwrap()
    }

    /// Counts an execution outside the upstream, and returns its result.
    fn execute(&self) -> Value {
        json!({ "grant": self.grants.fetch_add(1, Ordering::Relaxed) })
    }

    async fn middleware(&self, request: &Request) -> Outcome {
        let mut headers = request.described()["headers"].take();
        headers.as_array_mut().unwrap().push(json!(["content-type", "application/json"]));
        let path: String = form_urlencoded::byte_serialize(request.path.as_bytes()).collect();
        let (root, call) = match request.client {
            Client::MountedUser => ("/api", format!("/http?path={path}")),
            _ => ("", "/http".to_owned()),
        };
        let claim = json!({
            "caller": format!("{:?}", request.client), "attempt": fresh_key(), "method": "POST",
            "target": format!("{root}{}", request.target()), "headers": headers,
            "body_base64": BASE64_STANDARD.encode(request.body()),
        });
        let decided = self.call(&call, &claim).await.json();
        if let Some(body) = decided["response"]["body_base64"].as_str() {
            let body = serde_json::from_slice(&BASE64_STANDARD.decode(body).unwrap()).unwrap();
            let is_replay = decided["response"]["status"] == 201;
            return if is_replay { Outcome::Replayed(body) } else { Outcome::of_problem(&body) };
        }
        let result = self.execute();
        let body = BASE64_STANDARD.encode(result.to_string());
        let response = json!({ "status": 201, "headers": [], "body_base64": body });
        let completion = json!({ "handle": decided["handle"], "response": response });
        if decided["state"] == "pass" {
            return Outcome::Rejected("not protected".to_owned());
        }
        assert_eq!(
            self.call("/http/complete", &completion).await.json()["state"],
            "pass",
            "{decided}"
        );
        Outcome::Executed(result)
    }

    /// Imports the key the first time, and retries it through middleware afterwards.
    async fn import(&self, request: &Request) -> Outcome {
        if self.imported.lock().unwrap().contains(&request.key) {
            return self.middleware(request).await;
        }
        self.imported.lock().unwrap().push(request.key.clone());
        let result = self.execute();
        let mut import = json!({
            "tenant": request.application, "credential": "caller:ImportedUser",
            "operation": request.operation, "key": request.key, "request": request.described(),
            "response": { "status": 201, "json": result },
        });
        if request.is_scoped_by_host {
            // The other store has the host as it was sent. If that is accepted, it must be found.
            import["request"]["headers"] = Value::Null;
            import["sub_account"] = json!([HOST, request.shop]);
            if imports::post(&self.cluster, "records/import", &import).await.status == 200 {
                return Outcome::Executed(result);
            }
            import["sub_account"][0] = json!("shop.test");
        }
        let imported = imports::post(&self.cluster, "records/import", &import).await;
        match imported.status.as_u16() {
            200 => Outcome::Executed(result),
            _ => Outcome::of_problem(&imported.json()),
        }
    }

    async fn worker(&self, request: &Request) -> Outcome {
        let mut claim = json!({ "operation": "job", "key": request.key, "attempt": fresh_key() });
        if request.client == Client::Worker && request.has_plain_key {
            claim["operation"] = json!(request.operation);
            claim["request"] = request.described();
        } else {
            claim["payload"] = json!(1);
        }
        let (status, body) = if request.client == Client::Batch {
            let mut batch = self.call("/batch", &json!({ "items": [claim] })).await.json();
            let result = &mut batch["results"][0];
            (result["status"].as_u64().unwrap(), result["body"].take())
        } else {
            let response = self.call("", &claim).await;
            (response.status.as_u16().into(), response.json())
        };
        match status {
            200 => Outcome::Replayed(body["response"]["json"].clone()),
            201 => {
                let result = self.execute();
                self.open.lock().unwrap().push(json!({
                    "operation": claim["operation"], "key": request.key, "fence": body["fence"],
                    "token": body["token"], "json": result,
                }));
                Outcome::Executed(result)
            }
            _ => Outcome::of_problem(&body),
        }
    }

    /// Completes the claims that workers made under the previous policy.
    pub(super) async fn complete_open_claims(&self, violations: &mut Vec<String>) {
        let open = std::mem::take(&mut *self.open.lock().unwrap());
        for completion in open {
            let response = self.call("/complete", &completion).await;
            if response.status != 200 {
                violations.push(format!("{completion}: {}", response.text()));
            }
        }
    }
}

/// Accepts every credential, and names its user after it.
async fn start_auth_endpoint() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let identify =
        async |headers: HeaderMap| [("x-user", digest(headers["authorization"].to_str().unwrap()))];
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(identify)).await });
    address
}
