//! Sends one request through the gateway, middleware or shadow mode.

use std::fmt;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::answer::{Answer, RUNS, UNPROTECTED};
use super::api::Reply;
use super::node::{MIDDLEWARE_TENANT, Node, metric};
use super::request::Draft;
use super::table::{Became, Row};
use crate::support::http::{HttpResponse, claims};
use crate::support::verdicts::{Request, response_in};
use crate::support::{is_exhaustive, until};

/// Counts the commands that have entered a node's log.
const COMMANDS: &str = "oncegate_entry_commands_sum";

/// About what a commit takes. Metrics are costly, and reading them sooner is usually in vain.
const BEFORE_POLLING: Duration = Duration::from_millis(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum EntryPoint {
    Gateway,
    Middleware,
    Shadow,
    Explain,
}

/// A request that has its answer. If that lets it run, it runs until [`Attempt::finish`].
pub(super) struct Attempt {
    pub(super) answer: Answer,
    /// The `Idempotency-Key` that oncegate has given the API.
    pub(super) upstream_key: Option<String>,
    execution: Option<Execution>,
    is_overtaken: bool,
}

enum Execution {
    /// The API holds a request that the node has forwarded.
    Forwarded {
        reply: oneshot::Sender<Reply>,
        client: JoinHandle<Result<HttpResponse, String>>,
        /// The node's [`COMMANDS`] after the claim, if shadow mode will record the outcome.
        commands: Option<f64>,
    },
    /// Middleware holds a grant.
    Granted { handle: Value },
}

impl fmt::Display for EntryPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gateway => "the gateway",
            Self::Middleware => "middleware",
            Self::Shadow => "shadow mode",
            Self::Explain => "policy explain",
        })
    }
}

impl EntryPoint {
    pub(super) const ALL: [Self; 4] =
        [Self::Gateway, Self::Middleware, Self::Shadow, Self::Explain];

    pub(super) fn applies_to(self, row: &Row) -> bool {
        let is_imported = row.became == Became::Imported;
        let is_resolved = matches!(row.became, Became::Released | Became::ReleasedWithNewKey);
        let applies = match self {
            Self::Gateway => true,
            // An import names a tenant of the gateway.
            Self::Middleware => {
                !is_imported && (row.first.user().is_some() || names_guests(&row.policy))
            }
            // No operator can reach a shadow record.
            Self::Shadow => {
                let is_observed = |it: &Draft| matches!(it.method(), "POST" | "PATCH");
                !is_imported && !is_resolved && is_observed(&row.first) && is_observed(&row.second)
            }
            // It knows one policy.
            Self::Explain => row.policy_between.is_none(),
        };
        let is_left_to_full_run = row.is_variation && self != Self::Gateway && !is_exhaustive();
        applies && !row.skip.contains(&self) && !is_left_to_full_run
    }

    /// Sends a request until the node decides it.
    pub(super) async fn send(self, node: &mut Node, draft: &Draft, key: &str) -> Attempt {
        let request = draft.with_key(key);
        let deadline = Instant::now() + Duration::from_secs(30);
        node.upstream.sign_in(draft.user());
        loop {
            let attempt = match self {
                Self::Gateway => through_gateway(node, &request).await,
                Self::Middleware => through_middleware(node, &request, draft.user()).await,
                Self::Shadow => through_shadow_mode(node, &request).await,
                Self::Explain => unreachable!("policy explain needs no node"),
            };
            if !attempt.answer.is_undecided() || Instant::now() > deadline {
                return attempt;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Whether a policy gives guests a tenant, without which middleware refuses them.
fn names_guests(policy: &str) -> bool {
    let policy: toml::Table = toml::from_str(policy).unwrap();
    let operations = policy.get("operation").and_then(toml::Value::as_array).into_iter().flatten();
    operations.chain(policy.get("defaults")).any(|settings| settings.get("tenant").is_some())
}

async fn through_gateway(node: &mut Node, request: &Request) -> Attempt {
    let (request, gateway) = (request.clone(), node.gateway());
    let mut client = tokio::spawn(async move { request.send(gateway).await });
    let arrival = tokio::select! {
        arrival = node.upstream.arrivals.recv() => arrival.unwrap(),
        response = &mut client => {
            return Attempt::ended(Answer::of_response(response.unwrap().unwrap()));
        }
    };

    let is_protected = arrival.headers.contains_key("idempotency-fence");
    let upstream_key = arrival.headers.get("idempotency-key");
    Attempt {
        answer: Answer::in_words(if is_protected { RUNS } else { UNPROTECTED }),
        upstream_key: upstream_key.map(|key| key.to_str().unwrap().to_owned()),
        execution: Some(Execution::Forwarded { reply: arrival.reply, client, commands: None }),
        is_overtaken: false,
    }
}

/// The answer is the verdict. The request itself must always reach the API.
async fn through_shadow_mode(node: &mut Node, request: &Request) -> Attempt {
    let mut attempt = through_gateway(node, request).await;
    if attempt.answer.words != UNPROTECTED {
        attempt.answer.words = format!("{}, which was enforced", attempt.answer.words);
        return attempt;
    }

    tokio::time::sleep(BEFORE_POLLING).await;
    // The exporter reads counters before summaries, so these metrics include the claim.
    let (verdict, metrics) = node.verdicts.next(node.api()).await;
    attempt.answer = Answer::of_shadow_verdict(&verdict);
    if let Some(Execution::Forwarded { commands, .. }) = &mut attempt.execution {
        *commands = (attempt.answer.words == RUNS).then(|| metric(&metrics, COMMANDS));
    }
    if !attempt.answer.executes() {
        attempt.finish(node, &Reply::json(201, &json!({}))).await;
    }
    attempt
}

async fn through_middleware(node: &Node, request: &Request, user: Option<&str>) -> Attempt {
    let decision = call(node, "/v1/claims/http", &request.claim(user, usize::MAX)).await;
    match decision["state"].as_str() {
        Some("claimed") => {
            let mut added = decision["headers"].as_array().unwrap().iter();
            let key = added.find(|line| line[0] == "idempotency-key").map(|line| &line[1]);
            Attempt {
                answer: Answer::in_words(RUNS),
                upstream_key: key.map(|key| key.as_str().unwrap().to_owned()),
                execution: Some(Execution::Granted { handle: decision["handle"].clone() }),
                is_overtaken: false,
            }
        }
        Some("pass") => Attempt::ended(Answer::in_words(UNPROTECTED)),
        _ => Attempt::ended(Answer::of_response(response_in(&decision))),
    }
}

/// Calls the claims API, and repeats the call after a 503, as middleware does.
async fn call(node: &Node, path: &str, body: &Value) -> Value {
    loop {
        let response = claims(node.api(), MIDDLEWARE_TENANT, path, body).await.unwrap();
        if response.status != 503 {
            assert!(response.status.is_success(), "{path}: {}", response.text());
            return response.json();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

impl Attempt {
    fn ended(answer: Answer) -> Self {
        Self { answer, upstream_key: None, execution: None, is_overtaken: false }
    }

    /// Leaves the request running while others add commands to the log.
    pub(super) fn keep_running(&mut self) {
        self.is_overtaken = true;
    }

    /// Lets the API respond, if the request is running.
    pub(super) async fn finish(&mut self, node: &Node, response: &Reply) {
        match self.execution.take() {
            Some(Execution::Forwarded { reply, client, mut commands }) => {
                if self.is_overtaken && commands.is_some() {
                    commands = Some(node.metric(COMMANDS).await);
                }
                assert!(reply.send(response.clone()).is_ok(), "the gateway has stopped waiting");
                client.await.unwrap().unwrap();
                if let Some(before) = commands {
                    tokio::time::sleep(BEFORE_POLLING).await;
                    let is_recorded = async || node.metric(COMMANDS).await > before;
                    until("shadow mode records the outcome", is_recorded).await;
                }
            }
            Some(Execution::Granted { handle }) => {
                let completion = json!({ "handle": handle, "response": response.described() });
                call(node, "/v1/claims/http/complete", &completion).await;
            }
            None => {}
        }
    }
}
