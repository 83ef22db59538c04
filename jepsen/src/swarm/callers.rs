//! Sends one attempt of an intent, as a client, an application's middleware or a worker would.

use std::sync::Arc;
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::application::{Application, Delivery, Deployment, JOURNAL_HEADER};
use super::feature::{Caller, Route};
use super::intent::Intent;
use super::ledger::Answer;
use super::policy::PROXY_SECRET;
use super::responses;
use super::tokens::token;
use super::wire::{Request, Response};
use crate::client::Endpoint;

/// How often an outcome is reported before its holder gives up.
const REPORTS_MAX: usize = 3;
const REPORT_PAUSE: Duration = Duration::from_millis(200);

/// The rules for workers forbid starting work with less of the lease left.
const LEASE_MARGIN: Duration = Duration::from_millis(1250);

/// One attempt.
pub(super) struct Call {
    pub(super) application: Arc<Application>,
    /// One process makes the claim and runs the handler, so both see the same code.
    pub(super) deployment: Deployment,
    pub(super) intent: Intent,
    pub(super) attempt: usize,
    pub(super) to: Endpoint,
    pub(super) api_key: String,
    /// Where a passthrough caller sends its token.
    pub(super) token_header: &'static str,
    /// Whether a passthrough caller sends its other token.
    pub(super) is_refreshed: bool,
}

impl Call {
    /// Sends the attempt, and writes its answer to the ledger.
    pub(super) async fn send(self) -> Answer {
        let response = match self.intent.caller {
            Caller::Middleware => self.through_middleware().await,
            Caller::Worker => self.as_worker().await,
            _ => self.through_gateway().await,
        };
        let (id, attempt) = (self.intent.id, self.attempt);
        let answer = response.as_ref().map_or(Answer::Lost, |it| responses::read(it, attempt));
        let text = response.map(|it| format!("{} {}", it.status, it.text())).unwrap_or_default();
        self.application.note(format!("intent {id} attempt {attempt} gets {answer:?}: {text}"));
        self.application.ledger().end(attempt, answer.clone());
        answer
    }

    async fn through_gateway(&self) -> Option<Response> {
        let Intent { caller, tenant, user, .. } = self.intent;
        let mut request = self.intent.request(self.attempt);
        request.headers.extend(match caller {
            Caller::Passthrough => vec![(self.token_header, token(user, self.is_refreshed))],
            Caller::Proxy => [("x-tenant", tenant), ("x-user", user), ("x-secret", PROXY_SECRET)]
                .map(|(name, value)| (name, value.to_owned()))
                .into(),
            _ => vec![("authorization", format!("Bearer {}", self.api_key))],
        });
        request.send(self.to.gateway).await
    }

    async fn through_middleware(&self) -> Option<Response> {
        let mut request = self.intent.request(self.attempt);
        request.headers.push(("content-type", request.content_type.to_owned()));
        let mut claim = request.to_json();
        claim.as_object_mut()?.remove("content_type");
        let latin1 = |text: &str| String::from_iter(text.bytes().map(char::from));
        claim["target"] = latin1(&request.target).into();
        claim["caller"] = self.intent.user.into();
        claim["attempt"] = self.attempt.to_string().into();
        self.declare_journal(&mut claim);
        let mut target = "/http".to_owned();
        if self.intent.under_root_path {
            let path = latin1(&self.intent.path());
            target += &format!("?path={}", utf8_percent_encode(&path, NON_ALPHANUMERIC));
        }
        let sent = Instant::now();
        let reply = self.post(&target, &claim).await?;
        let grant = reply.document();
        if grant["state"] == "pass" {
            return self.handle(None, &grant).await;
        } else if reply.status != 201 {
            return Response::from_json(&grant["response"]).or(Some(reply));
        } else if is_too_late(&grant, sent) {
            self.report("/http/release", &json!({ "handle": grant["handle"] })).await;
            return None;
        }
        let added = Response::from_json(&json!({ "status": 0, "headers": grant["headers"] }))?;
        let response = self.handle(added.header("idempotency-key"), &grant).await?;
        let completion = json!({ "handle": grant["handle"], "response": response.to_json() });
        let verdict = self.report("/http/complete", &completion).await?;
        Response::from_json(&verdict["response"]).or(Some(response))
    }

    async fn as_worker(&self) -> Option<Response> {
        let intent = &self.intent;
        let operation = format!("POST {}", intent.path());
        let mut call = json!({ "operation": operation, "key": intent.claim_key() });
        if intent.route == Route::Host {
            call["sub_account"] = json!([intent.plain_host()]);
        }
        let mut claim = call.clone();
        claim["attempt"] = self.attempt.to_string().into();
        claim["request"] = intent.request(self.attempt).to_json();
        self.declare_journal(&mut claim);
        let sent = Instant::now();
        let reply = self.post("", &claim).await?;
        let grant = reply.document();
        if reply.status != 201 {
            return Response::from_json(&grant["response"]).or(Some(reply));
        }
        call["fence"] = grant["fence"].clone();
        call["token"] = grant["token"].clone();
        if is_too_late(&grant, sent) {
            self.report("/release", &call).await;
            return None;
        }
        let mut response = self.handle(None, &grant).await?;
        if let Some((_, marker)) = response.headers.pop_if(|(name, _)| name == JOURNAL_HEADER) {
            call["journal"] = marker.into();
        }
        let target = match responses::read(&response, self.attempt) {
            Answer::Receipt(_) => {
                call["response"] = response.to_json();
                "/complete"
            }
            Answer::Rejection { .. } => "/release",
            _ => "/unknown",
        };
        self.report(target, &call).await.map(|_| response)
    }

    /// The replica of the API in which the middleware or the worker runs.
    fn replica(&self) -> usize {
        self.attempt % 2
    }

    fn is_old(&self) -> bool {
        self.deployment.is_old[self.replica()]
    }

    fn declare_journal(&self, claim: &mut Value) {
        if self.intent.route == Route::Journal && !self.is_old() {
            let identity =
                self.application.with_databases(|all| all.of(self.replica()).identity.clone());
            claim["journal_database"] = identity.into();
        }
    }

    /// Runs the handler in the caller's process, with the client's key unless `key` replaces it.
    async fn handle(&self, key: Option<&str>, grant: &Value) -> Option<Response> {
        let key = Some(key.unwrap_or(&self.intent.key).to_owned());
        let journal = grant["journal"].as_str().map(str::to_owned);
        self.application
            .handle(Delivery {
                replica: self.replica(),
                is_old: self.is_old(),
                attempt: self.attempt,
                key,
                journal,
            })
            .await
    }

    /// Reports an outcome. Returns the reply if it was accepted.
    async fn report(&self, target: &str, body: &Value) -> Option<Value> {
        for _ in 0..REPORTS_MAX {
            match self.post(target, body).await {
                Some(reply) if reply.status == 200 => return Some(reply.document()),
                Some(reply) if reply.status < 500 => {
                    let id = self.intent.id;
                    self.application.note(format!("intent {id} {target}: {}", reply.text()));
                    break;
                }
                _ => tokio::time::sleep(REPORT_PAUSE).await,
            }
        }
        None
    }

    async fn post(&self, target: &str, body: &Value) -> Option<Response> {
        let authorization = format!("Bearer {}", self.api_key);
        let request = Request {
            target: format!("/v1/claims{target}"),
            content_type: "application/json",
            headers: vec![("host", self.to.api.to_string()), ("authorization", authorization)],
            body: body.to_string().into_bytes(),
        };
        request.send(self.to.api).await
    }
}

/// Whether too little is left of the lease of a claim that was sent at `sent`.
fn is_too_late(grant: &Value, sent: Instant) -> bool {
    let lease = Duration::from_millis(grant["lease_expires_in_ms"].as_u64().unwrap_or_default());
    lease < sent.elapsed() + LEASE_MARGIN
}
