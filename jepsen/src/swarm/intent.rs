//! What a client wants done once, and the request that asks for it.

use std::fmt;

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::feature::{Caller, Feature, Mishap, Route, Setting, every};
use super::plan::Plan;
use super::spelling::Spelling;
use super::wire::{Request, grpc_frame};

pub(super) const TENANTS: [&str; 2] = ["acme", "bolt"];

/// The prefix under which an application with middleware may run.
pub(super) const ROOT_PATH: &str = "/api";

/// The header by which the API's ledger, and nothing else, recognises an attempt.
pub(super) const ATTEMPT_HEADER: &str = "x-attempt";

const SEGMENTS: [&str; 7] = ["josé", "jos%C3%A9", "a%2Fb", "%7Eann", "a;v=1", "a+b%20c", "日本"];
const HOSTS: [&str; 3] = ["Shop.Example", "shop.example:8443", "SHOP.example:80"];
const KEY_SUFFIXES: [&str; 5] = ["", "%41", "/a?b=c&d#e", "+=;'", "{key}"];

/// When a client sends its request again, even if it has had a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retries {
    /// In every step.
    Prompt,
    /// In a `retry` step, and at the end of the run.
    Late,
    Never,
}

#[derive(Clone, Debug)]
pub(super) struct Intent {
    /// Identifies the intent in the ledger. Different intents can have the same key.
    pub(super) id: usize,
    /// The number of the step that created it.
    pub(super) step: u32,
    pub(super) caller: Caller,
    pub(super) route: Route,
    pub(super) tenant: &'static str,
    pub(super) user: &'static str,
    pub(super) host: &'static str,
    pub(super) key: String,
    pub(super) segment: &'static str,
    /// How the next attempt spells its path.
    pub(super) spelling: Spelling,
    /// Whether the key is sent in a way that the API understands and the policy does not list.
    pub(super) odd_field: bool,
    pub(super) under_root_path: bool,
    /// Whether a proxy behind the gateway refuses the caller on the request's own path.
    pub(super) is_refused: bool,
    /// Whether another user sends the same key, and only one of them can have it.
    pub(super) has_rival: bool,
    pub(super) mishap: Option<Mishap>,
    /// Selects the point in the handler at which the mishap strikes.
    pub(super) point: usize,
    /// Selects among the forms that a response can take.
    pub(super) form: usize,
    pub(super) retries: Retries,
}

fn pick<T: Copy>(values: &[T], random: &mut StdRng) -> T {
    values[random.random_range(0..values.len())]
}

impl Intent {
    /// Draws an intent. It makes the same draws whichever features are on.
    pub(super) fn draw(plan: &Plan, step: u32, kind: (Caller, Route), random: &mut StdRng) -> Self {
        use Retries::{Late, Never, Prompt};
        let (caller, route) = kind;
        let odd = random.random_bool(0.7) && plan.sets(Setting::OddValues);
        let mut spell = |plain, others| [plain, pick(others, random)][usize::from(odd)];
        let (segment, host) = (spell("7", &SEGMENTS), spell("shop.example", &HOSTS));
        let suffix = spell("", &KEY_SUFFIXES);
        let mishap = pick(&Vec::from_iter(every()), random);
        let strikes = random.random_bool(0.7) && plan.has(Feature::Mishap(mishap));
        let is_checked = plan.sets(Setting::PathCheck)
            && route == Route::Journal
            && matches!(caller, Caller::ApiKey | Caller::Passthrough | Caller::Proxy);
        Self {
            id: 0,
            step,
            caller,
            route,
            tenant: TENANTS[0],
            user: "ann",
            host,
            key: format!("k{:012x}{suffix}", random.random::<u64>() >> 16),
            segment,
            spelling: Spelling::default(),
            odd_field: random.random_bool(0.4)
                && odd
                && matches!(route, Route::Field | Route::Graphql)
                && !matches!(caller, Caller::Import | Caller::Worker),
            under_root_path: (random.random_bool(0.5) && odd && caller == Caller::Middleware)
                || route == Route::Mounted,
            has_rival: false,
            mishap: (strikes && caller != Caller::Import).then_some(mishap),
            point: random.random_range(0..60),
            form: random.random_range(0..60),
            retries: pick(&[Prompt, Prompt, Prompt, Late, Late, Late, Late, Never], random),
            is_refused: random.random_bool(0.3) && is_checked,
        }
    }

    /// Somebody else's intent with the same key and the same request.
    pub(super) fn twin(&self) -> Self {
        let twin = Self { mishap: None, ..self.clone() };
        if self.route == Route::Host {
            Self { host: "other.example", ..twin }
        } else if self.caller.names_users() {
            Self { user: "bob", ..twin }
        } else {
            Self { tenant: TENANTS[1], ..twin }
        }
    }

    pub(super) fn features(&self) -> impl Iterator<Item = Feature> + use<> {
        let kind = [Feature::Caller(self.caller), Feature::Route(self.route)];
        kind.into_iter().chain(self.mishap.map(Feature::Mishap))
    }

    /// The `X-Request-Id`, by which an operator finds the request in the API's logs.
    pub(super) fn request_id(&self) -> String {
        format!("intent-{}", self.id)
    }

    /// The host as the manual tells operators to write it.
    pub(super) fn plain_host(&self) -> String {
        self.host.split(':').next().unwrap_or_default().to_lowercase()
    }

    /// The path that the application routes.
    pub(super) fn path(&self) -> String {
        self.spelling.of(pattern(self.route), self.segment)
    }

    pub(super) fn has_natural_key(&self) -> bool {
        matches!(self.route, Route::Natural | Route::Mounted)
    }

    /// The key as the claims and admin APIs take it.
    pub(super) fn claim_key(&self) -> String {
        if self.has_natural_key() { json!([self.key]).to_string() } else { self.key.clone() }
    }

    /// The request of one attempt, without a credential.
    pub(super) fn request(&self, attempt: usize) -> Request {
        let root = if self.under_root_path { ROOT_PATH } else { "" };
        let document = self.document_with_key(attempt);
        let mut headers = vec![
            ("host", self.host.to_owned()),
            ("x-request-id", self.request_id()),
            (ATTEMPT_HEADER, attempt.to_string()),
        ];
        if document.is_none() && self.route != Route::Protobuf {
            headers.push(("idempotency-key", self.key.clone()));
        }
        let (content_type, body) = if self.route.is_grpc() {
            ("application/grpc", grpc_frame(&self.key))
        } else {
            let document = document.unwrap_or_else(|| json!({ "amount": 1200 }));
            ("application/json", document.to_string().into_bytes())
        };
        Request { target: format!("{root}{}", self.path()), content_type, headers, body }
    }

    fn document_with_key(&self, attempt: usize) -> Option<Value> {
        let key = &self.key;
        Some(match self.route {
            Route::Natural | Route::Mounted => json!({ "order_id": key }),
            Route::Field if self.odd_field => json!({ "requestId": key }),
            Route::Field => json!({ "request_id": key }),
            Route::Graphql => {
                let variables = json!({ "key": key });
                let variables =
                    if self.odd_field { variables.to_string().into() } else { variables };
                let query = "mutation($key: ID!) { charge(key: $key) ship }";
                json!({ "query": query, "variables": variables })
            }
            Route::JsonRpc => {
                let meta = json!({ "progressToken": attempt });
                let params = json!({ "name": "pay", "arguments": { "key": key }, "_meta": meta });
                json!({ "jsonrpc": "2.0", "id": attempt, "method": "tools/call", "params": params })
            }
            _ => return None,
        })
    }
}

/// The path of a route, as in a policy's `match`.
pub(super) fn pattern(route: Route) -> &'static str {
    match route {
        Route::Path => "/users/{id}",
        Route::Host => "/carts",
        Route::Natural => "/invoices",
        Route::Mounted => "/refunds",
        Route::Field => "/transfers",
        Route::Event => "/events",
        Route::Grpc => "/shop.Orders/Place",
        Route::Protobuf => "/shop.Orders/Create",
        Route::Graphql => "/graphql",
        Route::JsonRpc => "/mcp",
        Route::Lookup => "/payments/{id}",
        Route::Takeover => "/charges/{id}",
        Route::Journal => "/checkouts/{id}",
    }
}

impl fmt::Display for Intent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, step, tenant, user, host, key, .. } = self;
        let features = Vec::from_iter(self.features().map(|it| it.to_string())).join(", ");
        let target = self.request(0).target;
        write!(f, "intent {id} of step {step} ({features}; {user}@{tenant} {host}{target} {key})")
    }
}
