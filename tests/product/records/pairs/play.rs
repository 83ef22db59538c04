//! Takes rows through a node.

use std::path::Path;

use serde_json::{Value, json};

use super::Case;
use super::answer::{Answer, Expected, REPLAY, RUNS, UNPROTECTED};
use super::api::Reply;
use super::entry_point::{Attempt, EntryPoint};
use super::node::Node;
use super::request::Draft;
use super::table::{Became, Row, UpstreamKey};
use crate::support::fresh_key;

/// One row at one entry point.
struct Play<'a> {
    row: &'a Row,
    entry_point: EntryPoint,
    key: String,
    /// `None` if it was imported.
    first: Option<Attempt>,
}

/// Returns a result for each case. All have the same policies, and the same mode.
pub(super) async fn play_all(binary: &Path, batch: &[Case<'_>]) -> Vec<Result<(), String>> {
    let (row, entry_point) = batch[0];
    let mut node = Node::start(binary, &row.policy, entry_point == EntryPoint::Shadow).await;

    // A policy is applied once, after the first requests of all its rows.
    let at_once = if row.policy_between.is_some() { batch.len() } else { 1 };
    let mut results = Vec::new();
    for cases in batch.chunks(at_once) {
        let mut begun = Vec::new();
        for &(row, entry_point) in cases {
            let mut play = Play { row, entry_point, key: fresh_key(), first: None };
            begun.push((play.begin(&mut node).await, play));
        }
        if let Some(policy) = &row.policy_between {
            node.apply(policy, row.abandon_old_names).await;
        }
        for (mut result, mut play) in begun {
            if result.is_ok() {
                result = play.conclude(&mut node).await;
            }
            if let Some(first) = &mut play.first {
                first.finish(&node, &order(1)).await;
            }
            results.push(result);
        }
    }
    results
}

/// The usual response to an execution.
fn order(number: u8) -> Reply {
    Reply::json(201, &json!({ "order": number }))
}

impl Play<'_> {
    fn first_response(&self) -> Reply {
        self.row.response.clone().unwrap_or_else(|| match self.row.became {
            Became::Blocked | Became::Released | Became::ReleasedWithNewKey => {
                Reply::json(504, &json!({}))
            }
            Became::ReleasedByResponse => Reply::json(429, &json!({})),
            _ => order(1),
        })
    }

    /// Sends the first request, and brings about what became of it.
    async fn begin(&mut self, node: &mut Node) -> Result<(), String> {
        let (row, response) = (self.row, self.first_response());
        if let Some(import) = &row.import {
            let mut import = Value::Object(import.clone());
            (import["key"], import["response"]) = (json!(self.key), response.described());
            return node.operate("records/import", &import).await;
        }
        if response.status >= 400 && self.entry_point == EntryPoint::Gateway {
            // Without a success between their failures, the rows would look like an outage.
            let mut success = self.entry_point.send(node, &row.first, &fresh_key()).await;
            success.finish(node, &order(0)).await;
        }

        let first = self.first.insert(self.entry_point.send(node, &row.first, &self.key).await);
        let expected = if row.became == Became::Unprotected { UNPROTECTED } else { RUNS };
        let checked = Expected::plain(expected).check(&first.answer);
        checked.map_err(|reason| format!("the first request: {reason}"))?;
        if row.became == Became::Running {
            first.keep_running();
            return Ok(());
        }
        first.finish(node, &response).await;
        self.settle(node).await
    }

    /// Checks the state of the first request's record, and releases it if the row says so.
    async fn settle(&self, node: &Node) -> Result<(), String> {
        let Row { became, response, .. } = self.row;
        let expected = match became {
            _ if self.entry_point == EntryPoint::Shadow => return Ok(()),
            Became::Completed if response.is_some() => "completed",
            Became::Blocked | Became::Released | Became::ReleasedWithNewKey => "indeterminate",
            Became::ReleasedByResponse => "absent",
            _ => return Ok(()),
        };
        let record = node.settled_record(self.upstream_key(self.first.as_ref())).await;
        let state = record["state"].as_str().unwrap_or("absent");
        if state != expected {
            return Err(format!("the first request's record is {state}, and not {expected}"));
        }
        match became {
            Became::Released => node.release(&record, false).await,
            Became::ReleasedWithNewKey => node.release(&record, true).await,
            _ => Ok(()),
        }
    }

    fn upstream_key<'a>(&'a self, attempt: Option<&'a Attempt>) -> &'a str {
        attempt.and_then(|it| it.upstream_key.as_deref()).unwrap_or(&self.key)
    }

    /// Sends the second request, and checks what the row expects.
    async fn conclude(&self, node: &mut Node) -> Result<(), String> {
        let (row, entry_point) = (self.row, self.entry_point);
        let second = self.exchange(node, &row.second).await;
        row.expected(entry_point).check(&second.answer)?;
        check_replay(&second.answer, &self.first_response())?;

        let attempts = self.first.iter().chain([&second]);
        let executions = attempts.filter(|it| it.answer.executes()).count();
        if executions != row.executions(entry_point) {
            let expected = row.executions(entry_point);
            return Err(format!("expected {expected} executions, got {executions}"));
        }
        if entry_point == EntryPoint::Shadow {
            return Ok(());
        }

        if let Some(expected) = row.upstream_key.filter(|_| second.answer.executes()) {
            let is_same =
                self.upstream_key(self.first.as_ref()) == self.upstream_key(Some(&second));
            let got = if is_same { UpstreamKey::Same } else { UpstreamKey::New };
            if got != expected {
                return Err(format!("expected the upstream key {expected:?}, got {got:?}"));
            }
        }
        self.check_repetitions(node, &second).await
    }

    /// Checks that each request that has completed is still replayed its own response.
    async fn check_repetitions(&self, node: &mut Node, second: &Attempt) -> Result<(), String> {
        let row = self.row;
        if second.answer.words == RUNS {
            let again = self.exchange(node, &row.second).await.answer;
            let checked = Expected::plain(REPLAY).check(&again);
            let checked = checked.and_then(|()| check_replay(&again, &order(2)));
            checked.map_err(|reason| format!("the second request again: {reason}"))?;
        }

        let stays = row.became == Became::Completed && row.policy_between.is_none();
        let expected = match &row.first_again {
            Some(_) if row.has_exception(self.entry_point) => return Ok(()),
            Some(answer) => answer,
            None if stays && row.response.is_none() => REPLAY,
            None => return Ok(()),
        };
        let again = self.exchange(node, &row.first).await.answer;
        let checked = Expected::plain(expected).check(&again);
        let checked = checked.and_then(|()| check_replay(&again, &self.first_response()));
        checked.map_err(|reason| format!("the first request again: {reason}"))
    }

    /// Sends a request after the first one, and completes it if it runs.
    async fn exchange(&self, node: &mut Node, request: &Draft) -> Attempt {
        let mut attempt = self.entry_point.send(node, request, &self.key).await;
        attempt.finish(node, &order(2)).await;
        attempt
    }
}

/// A replay has the stored status and body, except that JSON-RPC gives it the retry's ID.
fn check_replay(answer: &Answer, stored: &Reply) -> Result<(), String> {
    let Some(replay) = answer.response.as_ref().filter(|it| it.is_replay()) else { return Ok(()) };
    let has_body = replay.body == stored.body || stored.body.contains("\"jsonrpc\"");
    if replay.status == stored.status && has_body {
        return Ok(());
    }
    Err(format!("the replay is of another response: {} {}", replay.status, replay.text()))
}
