//! Acts as an administrator, in a browser or through the admin API.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::process::Command;

use ::http::Method;
use serde_json::Value;

use super::http::{self, HttpResponse};
use super::tools;

/// A browser scenario in `tests/apps/console`.
pub(crate) struct Scenario(Command);

impl Scenario {
    /// Needs Chromium, Node.js and Playwright.
    pub(crate) fn find(script: &str) -> Self {
        let mut command = Command::new(tools::program("node"));
        command.arg(tools::app("console").join(script));
        command.env("NODE_PATH", tools::node("console"));
        command.env("CHROMIUM", tools::program("chromium"));
        Self(command)
    }

    /// Sets a variable in the scenario's environment.
    pub(crate) fn with(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.0.env(name, value);
        self
    }

    /// Runs the scenario with these addresses as its arguments, and asserts that it passes.
    pub(crate) async fn run(mut self, addresses: &[SocketAddr]) {
        self.0.args(addresses.iter().map(ToString::to_string));
        let output = tokio::task::spawn_blocking(move || self.0.output().unwrap()).await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// An admin's token and the API that they use. Paths are relative to `/v1/admin/`.
#[derive(Clone, Copy)]
pub(crate) struct Admin(pub(crate) &'static str, pub(crate) SocketAddr);

impl Admin {
    pub(crate) async fn get(self, path: &str) -> Value {
        self.send(Method::GET, path, String::new()).await.json()
    }

    pub(crate) async fn post(self, path: &str, body: &Value) -> HttpResponse {
        self.send(Method::POST, path, body.to_string()).await
    }

    /// Posts `body` as the approval of the request that awaits one for the same action.
    pub(crate) async fn approve(self, path: &str, body: &Value) -> HttpResponse {
        let unnamed = self.post(path, body).await;
        assert_eq!(unnamed.status, 409, "{unnamed:?}");
        let mut body = body.clone();
        body["approves"] = unnamed.json()["pending_approval"]["id"].clone();
        self.post(path, &body).await
    }

    /// Waits for the newest feature version, before which no request details are stored.
    pub(crate) async fn features_active(self) {
        super::until("the feature version is active", || async {
            let version = &self.get("cluster").await["feature_version"];
            version["active"] == version["supported"]
        })
        .await;
    }

    /// Retries while a shard has no leader.
    async fn send(self, method: Method, path: &str, body: String) -> HttpResponse {
        let (token, path) = (format!("Bearer {}", self.0), format!("/v1/admin/{path}"));
        let headers = [("authorization", token.as_str())];
        loop {
            let response = http::send(self.1, method.clone(), &path, &headers, body.clone());
            match response.await.unwrap() {
                response if response.status != 503 => return response,
                _ => tokio::time::sleep(std::time::Duration::from_millis(100)).await,
            }
        }
    }
}
