//! The operator's work on records: imports, and the indeterminate queue.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::feature::{Caller, Route, Setting};
use super::intent::Intent;
use super::policy::CREDENTIAL;
use super::responses::success;
use super::tokens::{self, caller_name, token};
use super::world::World;

impl World {
    /// Imports the requests that executed without oncegate.
    pub(super) async fn import_pending(&mut self) -> Result<(), String> {
        let intents = self.application.ledger().intents(|entry| entry.awaits_import);
        for intent in intents {
            self.import(&intent).await?;
            self.application.ledger().entries[intent.id].awaits_import = false;
        }
        Ok(())
    }

    /// Imports the success of an intent, unless it already has a record.
    pub(super) async fn import(&mut self, intent: &Intent) -> Result<(), String> {
        let mut line = self.import_line(intent).await?;
        self.application.ledger().entries[intent.id].completed_by_hand = true;
        let mut lines = vec![line.clone()];
        if intent.route == Route::Host {
            // The export has the host as it was received. The operator corrects a rejected line.
            line["sub_account"] = json!([intent.host]);
            line["request"].as_object_mut().and_then(|request| request.remove("headers"));
            lines.insert(0, line);
        }
        let mut refusal = Value::Null;
        for mut line in lines {
            let mut decision = self.admin("records/import", Some(&line)).await?;
            if decision.as_ref().is_err_and(|it| it.to_string().contains("not isolated"))
                && !intent.caller.names_users()
            {
                line["credential"] = Value::Null;
                decision = self.admin("records/import", Some(&line)).await?;
            }
            match decision {
                Err(problem) if problem["status"] != 409 => refusal = problem,
                _ => return Ok(()),
            }
        }
        Err(format!("cannot import {intent}: {refusal}"))
    }

    async fn import_line(&mut self, intent: &Intent) -> Result<Value, String> {
        // An import has the path that the policy matches, which usually lacks the root path.
        let under_root_path = intent.under_root_path && self.policy.sees_root_path(intent.route);
        let request = Intent { under_root_path, ..intent.clone() }.request(0);
        let unlisted = || format!("POST {}", request.target);
        let mut line = json!({
            "tenant": intent.tenant,
            "operation": self.policy.name(intent.route).unwrap_or_else(unlisted),
            "key": intent.claim_key(),
            "request": request.to_json(),
            "response": success(intent, 0).to_json(),
        });
        line["credential"] = match intent.caller {
            Caller::Middleware | Caller::Proxy => format!("caller:{}", intent.user).into(),
            Caller::Passthrough if self.plan.sets(Setting::ForwardAuth) => {
                caller_name(&self.plan, intent.user).into()
            }
            Caller::Passthrough => {
                let header = tokens::header(&self.plan);
                let body = json!({ "headers": { header: token(intent.user, false) } });
                self.insist("credential", Some(&body)).await?["credential"].take()
            }
            Caller::ApiKey | Caller::Worker | Caller::Import => CREDENTIAL.into(),
        };
        Ok(line)
    }

    /// The indeterminate records.
    pub(super) async fn queue(&mut self) -> Result<Vec<Value>, String> {
        self.list("").await
    }

    /// Every record that matches `filter`, which is empty or begins with `&`.
    pub(super) async fn list(&mut self, filter: &str) -> Result<Vec<Value>, String> {
        let (mut records, mut after) = (Vec::new(), String::new());
        loop {
            let page = self.insist(&format!("records?limit=100{filter}{after}"), None).await?;
            records.extend(page["records"].as_array().into_iter().flatten().cloned());
            let Some(next) = page["next"].as_str() else { return Ok(records) };
            after = format!("&after={}", utf8_percent_encode(next, NON_ALPHANUMERIC));
        }
    }

    /// Resolves each record of the queue whose outcome the API's ledger shows. An early release is
    /// refused, and the record stays in the queue.
    pub(super) async fn resolve(&mut self) -> Result<(), String> {
        self.heal().await?;
        for record in self.queue().await? {
            if let Some(mut body) = self.verdict(&record) {
                body["record"] = record["record"].clone();
                body["fence"] = record["fence"].clone();
                body["reason"] = "checked the ledger".into();
                let refusal = self.admin("records/resolve", Some(&body)).await?.err();
                if let Some(refusal) = refusal.filter(|problem| problem["status"] == 400) {
                    return Err(format!("cannot resolve {record}: {refusal}"));
                }
            }
        }
        Ok(())
    }

    fn verdict(&self, record: &Value) -> Option<Value> {
        let mut ledger = self.application.ledger();
        let mut matches =
            ledger.entries.iter_mut().filter(|entry| describes(record, &entry.intent));
        let entry =
            matches.next().filter(|entry| entry.running == 0 && matches.next().is_none())?;
        // A completion would store no receipt, so such a key is left to the import.
        if record["sender_unproven"] == true && !entry.effects.is_empty() {
            return None;
        }
        Some(if entry.effects.is_empty() {
            json!({ "verdict": "released" })
        } else {
            entry.completed_by_hand = true;
            json!({ "verdict": "completed", "response": success(&entry.intent, 0).to_json() })
        })
    }
}

/// Whether an operator would take a record of the queue for this intent's.
pub(super) fn describes(record: &Value, intent: &Intent) -> bool {
    match record["request_id"].as_str() {
        Some(request_id) => request_id == intent.request_id(),
        None => record["tenant"] == intent.tenant && record["key"] == intent.claim_key(),
    }
}
