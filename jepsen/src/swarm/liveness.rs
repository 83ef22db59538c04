//! The promises that need a cluster without faults: a ready process serves, and every intent ends.
//!
//! Only definite responses count against oncegate. Silence may be the machine's fault, and leaves
//! the run undecided.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use serde_json::Value;

use super::feature::{Action, Route, Setting};
use super::intent::{Intent, TENANTS};
use super::ledger::{Answer, Entry};
use super::oracle::{Rule, Violation};
use super::policy::api_key;
use super::records::describes;
use super::wire::Request;
use super::world::{Patience, TIMEOUT, World};

const PAUSE: Duration = Duration::from_millis(500);

/// A process may refuse this many requests in a row, for this long, while it reports ready.
const REFUSALS_MAX: u32 = 8;
const REFUSING_MAX: Duration = Duration::from_secs(30);

/// The rounds of retries after which an intent in the queue is left there. They outlast two drain
/// periods, so that the retry after a release is part of the run.
const ROUNDS_FOR_RELEASE: u32 = 24;

/// The definite answers after which an intent is stuck. They take at least 20 leases.
const ANSWERS_MAX: u32 = 80;

/// The reads of unfinished stored requests after which one is stuck. They take at least 90 s.
const STORED_POLLS_MAX: u32 = 180;

pub(super) const CONCURRENT_RETRIES: usize = 16;

impl World {
    /// Checks that each process serves a request or reports that it is not ready.
    pub(super) async fn check_readiness(&mut self) -> Result<(), String> {
        for id in self.context.cluster.wanted() {
            let (begin, patience, mut refusals) = (Instant::now(), Patience::new(), 0);
            while self.context.cluster.is_ready(id).await {
                match self.probe().send(self.context.cluster.endpoint(id).gateway).await {
                    Some(response) if response.status < 500 => break,
                    Some(response) if refusals > REFUSALS_MAX && begin.elapsed() > REFUSING_MAX => {
                        let detail = format!("process {id} keeps answering {}", response.text());
                        let rule = Rule::ReadyWithoutServing;
                        self.violations.push(Violation { rule, intent: None, detail });
                        return Ok(());
                    }
                    response => refusals += u32::from(response.is_some()),
                }
                patience.wait(&format!("process {id} is ready and does not respond")).await?;
            }
        }
        Ok(())
    }

    /// A protected request that belongs to no intent.
    pub(super) fn probe(&self) -> Request {
        let api_key = api_key(TENANTS[0], *self.policy.api_keys.end());
        let headers = vec![
            ("host", "shop.example".to_owned()),
            ("authorization", format!("Bearer {api_key}")),
            ("idempotency-key", format!("probe-{}", self.context.recorder.next_id())),
        ];
        Request { target: "/probe".to_owned(), content_type: "text/plain", headers, body: vec![] }
    }

    /// Waits, with no client left, until each stored request has finished or has a reason to wait.
    pub(super) async fn await_stored(&mut self) -> Result<(), String> {
        let (intents, mut polls) = (self.application.ledger().intents(|it| it.stored), 0);
        for intent in intents {
            loop {
                let search = format!("records?request_id={}", intent.request_id());
                let found = self.insist(&search, None).await?;
                let record = &found["records"][0];
                if has_come_to_rest(&self.application.ledger().entries[intent.id], record) {
                    break;
                }
                polls += 1;
                if polls == STORED_POLLS_MAX {
                    let detail = format!("it does not finish without its client: {record}");
                    self.violations.push(Violation {
                        rule: Rule::Stuck,
                        intent: Some(intent),
                        detail,
                    });
                    return Ok(());
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        self.application.note(format!("the stored requests are at rest after {polls} polls"));
        Ok(())
    }

    /// Waits, with no client left, until every unfinished request names the client or an operator,
    /// or is left to expire.
    pub(super) async fn await_next_actors(&mut self) -> Result<(), String> {
        // Releases before 0.6.0 refuse the filter.
        if self.admin("records?next=any", None).await?.is_err() {
            return Ok(());
        }
        let mut detail = String::new();
        for _ in 0..STORED_POLLS_MAX {
            let mut unfinished = self.list("&next=any").await?;
            unfinished.extend(self.queue().await?);
            let is_promised = |record: &&Value| match record["next"]["actor"].as_str() {
                Some("client" | "operator") => false,
                // The wait for a late response lasts longer than a run.
                Some("attempt") => record["next"]["reason"] != "late_response",
                // So does the reconciler's wait for the payment of a lost gateway.
                Some("reconciler") if self.plan.sets(Setting::Money) => {
                    record["cause"] != "lease_expired"
                }
                Some("nobody") => !self.plan.sets(Setting::Expire),
                _ => true,
            };
            let Some(record) = unfinished.iter().find(is_promised) else { return Ok(()) };
            detail = format!("its next actor does not finish it: {record}");
            tokio::time::sleep(PAUSE).await;
        }
        self.violations.push(Violation { rule: Rule::Stuck, intent: None, detail });
        Ok(())
    }

    /// Retries every intent until it has an outcome or waits in the operator's queue. This includes
    /// the intents that their clients gave up, because a retry is the only proof that one can end.
    pub(super) async fn finish_intents(&mut self) -> Result<(), String> {
        let intents = self.application.ledger().intents(|entry| self.is_protected(entry));
        let mut open = Vec::from_iter(intents.into_iter().map(|intent| (intent, 0)));
        let (begin, resolves) = (Instant::now(), self.plan.does(Action::Resolve));
        for round in 0.. {
            let calls = Vec::from_iter(open.iter().map(|(it, _)| self.call(it.clone()).send()));
            let answers: Vec<_> = stream::iter(calls).buffered(CONCURRENT_RETRIES).collect().await;
            let queue = self.queue().await?;
            for ((intent, count), answer) in std::mem::take(&mut open).into_iter().zip(answers) {
                let record = queue.iter().find(|record| describes(record, &intent));
                let may_move = |record| {
                    round < ROUNDS_FOR_RELEASE
                        && (resolves || is_recovering(&intent, &answer, record))
                };
                if is_final(&intent, &answer) || record.is_some_and(|record| !may_move(record)) {
                    continue;
                } else if count == ANSWERS_MAX {
                    let detail = format!("it is not in the queue, and gets {answer:?}");
                    self.violations.push(Violation {
                        rule: Rule::Stuck,
                        intent: Some(intent),
                        detail,
                    });
                } else {
                    let silent =
                        answer == Answer::Lost || answer.is_problem(&["shard-unavailable"]);
                    open.push((intent, count + u32::from(!silent)));
                }
            }
            let Some((first, _)) = open.first().filter(|_| self.judge().is_empty()) else { break };
            if begin.elapsed() > 2 * TIMEOUT {
                return Err(format!("{first} gets no definite answer"));
            }
            if resolves {
                self.resolve().await?;
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.settle().await
    }
}

/// Whether a stored request has all its effects or none, or the run explains why it waits.
fn has_come_to_rest(entry: &Entry, record: &Value) -> bool {
    let was_restored = entry.actions.iter().any(|it| it.loses_the_cluster());
    let stored = &record["progress"]["stored_request"];
    match stored["obstacle"].as_str() {
        Some("restored") => was_restored,
        Some("no_journal") => true,
        Some("refused") => entry.intent.is_refused,
        Some("credential_rejected") => entry.actions.contains(&Action::RotateApiKeys),
        Some("setting_removed") => entry.actions.contains(&Action::Rollback),
        Some(_) => false,
        None if stored.is_object() => {
            stored["scheduled"] == false
                && (matches!(record["cause"].as_str(), Some("blocked" | "crashing"))
                    || record["next"]["actor"] == "operator")
        }
        // A held key was never granted, so nothing was stored.
        None if record["cause"] == "quarantined" && entry.effects.is_empty() => true,
        None => {
            let is_whole = entry.effects.last().is_none_or(|it| it.name == "row");
            let is_open = matches!(record["state"].as_str(), Some("claimable" | "indeterminate"));
            (is_whole && !is_open) || was_restored || entry.actions.contains(&Action::Resolve)
        }
    }
}

fn is_final(intent: &Intent, answer: &Answer) -> bool {
    match answer {
        // Its refusal is not stored if the caller is unverified, or if an attempt may have run.
        Answer::Failure { .. } if intent.is_refused => true,
        _ if intent.is_refused && answer.is_problem(&["outcome-unknown"]) => true,
        _ if intent.has_rival && answer.is_problem(&["key-reused"]) => true,
        Answer::Receipt(_) | Answer::Failure { replayed: true } => true,
        Answer::Problem { executed: Some(true), .. } => true,
        _ => intent.odd_field && answer.is_problem(&["key-missing"]),
    }
}

/// Whether a record may leave the queue without an operator. Release 0.3.0 does not tell clients
/// that it is still looking their requests up.
fn is_recovering(intent: &Intent, answer: &Answer, record: &Value) -> bool {
    let is_looked_up = intent.route == Route::Lookup
        && record["cause"] != "quarantined"
        && record["upstream_key"].is_string();
    is_looked_up || !answer.is_problem(&["outcome-indeterminate"])
}
