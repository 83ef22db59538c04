//! Clients that retry as real ones do. Each check returns the faults that it has found.
//!
//! They keep to the conditions of the advice: keys are random, a retry keeps its workspace and its
//! kind of credential, and a token changes only where the mode allows it. All else varies.

use std::net::SocketAddr;

use http::Method;
use serde_json::json;

use super::shop::Shop;
use super::worlds::World;
use crate::support::http::{HttpResponse, send};
use crate::support::{fresh_key, until};

type Headers = Vec<(&'static str, String)>;

pub(super) struct Retries<'a> {
    pub(super) gateway: SocketAddr,
    pub(super) shop: &'a Shop,
    pub(super) world: &'a World,
}

/// What a caller wants done once.
#[derive(Clone)]
struct Action<'a> {
    path: &'a str,
    key: String,
    caller: &'a str,
}

impl<'a> Action<'a> {
    fn new(path: &'a str, caller: &'a str) -> Self {
        Self { path, key: fresh_key(), caller }
    }

    /// Its name at the API.
    fn name(&self) -> String {
        format!("{} of {}", self.key, self.caller)
    }

    fn key_header(&self) -> &'static str {
        match self.path {
            "/paypal" => "paypal-request-id",
            "/own" | "/v1/pay" => "x-own-key",
            _ => "idempotency-key",
        }
    }

    fn body(&self) -> String {
        json!({ "params": { "order": self.key } }).to_string()
    }
}

fn one(name: &'static str, value: impl ToString) -> Headers {
    vec![(name, value.to_string())]
}

/// The headers that differ in each attempt. The first has no cookie of the load balancer yet.
fn varying(attempt: u64, session: Option<&str>) -> Headers {
    let names = ["x-signature", "x-timestamp", "x-request-id"];
    let mut headers = Vec::from(names.map(|name| (name, attempt.to_string())));

    let balancer = (attempt > 0).then(|| format!("balancer={attempt}"));
    let cookies =
        Vec::from_iter(balancer.into_iter().chain(session.map(|it| format!("session={it}"))));
    if !cookies.is_empty() {
        headers.push(("cookie", cookies.join("; ")));
    }
    headers
}

impl Retries<'_> {
    async fn post(&self, action: &Action<'_>, headers: &Headers) -> HttpResponse {
        let name = action.name();
        let mut all = Vec::from_iter(headers.iter().map(|(name, value)| (*name, value.as_str())));
        all.push((action.key_header(), action.key.as_str()));
        all.push(("x-action", name.as_str()));
        all.push(("content-type", "application/json"));
        loop {
            let response = send(self.gateway, Method::POST, action.path, &all, action.body()).await;
            // A busy cluster asks for a retry. The API's own 503 has no code.
            match response.unwrap() {
                response if response.status == 503 && !response.code().is_empty() => {}
                response => return response,
            }
        }
    }

    /// Sends an attempt with a user's token.
    async fn attempt(&self, action: &Action<'_>, attempt: u64) -> HttpResponse {
        // A natural key names its order in whichever workspace it arrives.
        let workspace = if action.path == "/invoices" { attempt } else { 0 };
        let headers = [
            self.world.credential(action.caller, attempt / 2),
            varying(attempt, None),
            one("x-workspace", workspace),
        ];
        self.post(action, &headers.concat()).await
    }

    /// Sends a browser's attempt, with the session of this user if any.
    async fn browse(&self, action: &Action<'_>, attempt: u64, user: Option<&str>) -> HttpResponse {
        self.post(action, &varying(attempt, user)).await
    }

    fn count(&self, action: &Action<'_>, who: &str, least: usize) -> Option<String> {
        let executions = self.shop.executions(&action.name());
        let fault = format!("{who} ran {executions} times on {}", action.path);
        (!(least..=1).contains(&executions)).then_some(fault)
    }

    /// Retries on a route as a program, a browser and a guest.
    pub(super) async fn on(&self, path: &str, is_shared: bool) -> Vec<String> {
        let (program, browser, guest) = tokio::join!(
            self.as_program(path, is_shared),
            self.as_browser(path),
            self.as_guest(path)
        );
        [program, browser, Vec::from_iter(guest)].concat()
    }

    async fn as_program(&self, path: &str, is_shared: bool) -> Vec<String> {
        let action = Action::new(path, "ann");
        for attempt in 0..3 {
            self.attempt(&action, attempt).await;
        }
        if path == "/orders" && !self.world.is_crowded {
            self.attempt(&Action { path: "/v2/orders", ..action.clone() }, 0).await;
        }
        let mut faults = Vec::from_iter(self.count(&action, "a user's request", 1));

        let other = Action { caller: "bob", ..action.clone() };
        let response = self.attempt(&other, 0).await;
        if !is_shared && response.text().contains(&action.name()) {
            faults.push(format!("a second caller got the response on {path}"));
        }
        if is_shared && path == "/invoices" && self.shop.executions(&other.name()) > 0 {
            faults.push("a natural key ran for each caller".to_owned());
        }
        faults
    }

    async fn as_browser(&self, path: &str) -> Vec<String> {
        if !self.world.has_sessions {
            return Vec::new();
        }
        let action = Action::new(path, "ann");
        for attempt in 1..3 {
            self.browse(&action, attempt, Some("ann")).await;
        }
        let mut faults = Vec::from_iter(self.count(&action, "a browser's request", 1));

        let other = Action { caller: "bob", ..action.clone() };
        if self.browse(&other, 1, Some("bob")).await.text().contains(&action.name()) {
            faults.push(format!("a second browser got the response on {path}"));
        }
        faults
    }

    /// A guest gains cookies between its attempts, and at last a session. It may get 401.
    async fn as_guest(&self, path: &str) -> Option<String> {
        let action = Action::new(path, "a guest");
        if path == "/basket" {
            self.post(&action, &Vec::new()).await;
        }
        for (attempt, user) in [(0, None), (1, None), (2, Some("ann"))] {
            self.browse(&action, attempt, user).await;
        }
        self.count(&action, "a guest's request", 0)
    }

    /// Sends a request before a change of policy, and its retry after it.
    pub(super) async fn across(&self, change: impl Future) -> Option<String> {
        let action = Action::new("/orders", "ann");
        until("the request has run", async || self.attempt(&action, 0).await.status == 200).await;
        change.await;
        self.attempt(&action, 0).await;
        self.count(&action, "a request from before the change", 1)
    }
}
