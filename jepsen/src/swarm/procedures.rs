//! The manual's procedures for a running cluster, each to its last step.
//!
//! The operator never passes a flag that gives up the guarantee. If oncegate asks for one, they
//! leave things as they are.

use std::fs;

use http::Method;
use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::databases::Databases;
use super::feature::{Action, Route};
use super::intent::Retries;
use super::policy::Policy;
use super::traffic::SPREAD;
use super::world::{Patience, SIZE, World, text};
use crate::client::admin;
use crate::layout::{is_gateway, region, zone};
use crate::policy::digest;

/// Part of the name of the flag that gives up live keys.
const GIVES_UP: &str = "abandon";

impl World {
    /// Applies a policy, and waits until every process serves it.
    pub(super) async fn apply(&mut self, next: Policy) -> Result<(), String> {
        self.submit(next, None).await
    }

    async fn submit(&mut self, next: Policy, rollback_to: Option<u64>) -> Result<(), String> {
        let (wanted, patience) = (next.render(&self.plan, self.api), Patience::new());
        let mut active = self.insist("policy", None).await?;
        let replaced = active["version"].as_u64().unwrap_or_default();
        let mut body = json!({ "policy": wanted, "rollback_to": rollback_to });
        while active["policy"] != wanted {
            // `base` keeps a call that timed out from overwriting a later change.
            body["base"] = active["version"].clone();
            let decision = self.admin("policy", Some(&body)).await?;
            self.heal().await?;
            match decision {
                Err(refusal) if refusal["status"] == 400 => return Err(refusal.to_string()),
                Err(refusal) if refusal.to_string().contains(GIVES_UP) => {
                    self.skipped = true;
                    return Ok(());
                }
                // Earlier releases lack this field, so it is sent only on demand.
                Err(refusal) if refusal.to_string().contains("--revive-credentials") => {
                    body["revive_credentials"] = true.into();
                }
                Ok(reply) | Err(reply) => patience.wait(&format!("policy: {reply}")).await?,
            }
            active = self.insist("policy", None).await?;
        }
        self.history.push((replaced, std::mem::replace(&mut self.policy, next)));
        self.recovery.changes_since_backup += 1;
        self.write_policy()?;
        self.await_policy().await
    }

    /// Waits until every process reports the active version of the policy.
    pub(super) async fn await_policy(&mut self) -> Result<(), String> {
        self.heal().await?;
        let (active, patience) = (self.insist("policy", None).await?, Patience::new());
        for id in self.context.cluster.wanted() {
            while self.policy_version(id).await < active["version"].as_u64() {
                patience.wait(&format!("process {id} lacks the active policy")).await?;
            }
        }
        Ok(())
    }

    async fn policy_version(&self, id: u8) -> Option<u64> {
        let api = self.context.cluster.endpoint(id).api;
        let reply = admin(api, Method::GET, "/metrics", String::new()).await.ok()?;
        let metrics = String::from_utf8_lossy(&reply.body);
        metrics.lines().find_map(|line| line.strip_prefix("oncegate_policy_version ")?.parse().ok())
    }

    /// Leaves shadow mode, in half of the cases with a change of routes, as the guide allows.
    pub(super) async fn enforce(&mut self) -> Result<(), String> {
        let mut next = self.policy.clone();
        if self.context.random.random_bool(0.5) {
            next = next.edited(Action::Reroute, &mut self.context.random);
        }
        next.shadow = false;
        self.apply(next).await
    }

    /// Returns to an earlier policy that has the same credentials and protects the same requests.
    pub(super) async fn roll_back(&mut self) -> Result<(), String> {
        let fixed =
            |it: &Policy| (it.shadow, it.old_release, it.api_keys.clone(), it.key_id.clone());
        let current = self.policy.clone();
        self.history
            .retain(|(_, earlier)| fixed(earlier) == fixed(&current) && *earlier != current);
        if self.history.is_empty() {
            let mistake = self.policy.with_any_edit(&mut self.context.random);
            self.apply(mistake).await?;
            self.send_new("before the rollback").await;
            tokio::time::sleep(SPREAD).await;
        }
        match self.history.choose(&mut self.context.random).cloned() {
            Some((version, earlier)) => self.submit(earlier, Some(version)).await,
            None => Ok(()),
        }
    }

    pub(super) async fn rotate_api_keys(&mut self) -> Result<(), String> {
        let (mut next, old) = (self.policy.clone(), *self.policy.api_keys.end());
        next.api_keys = old..=old + 1;
        self.apply(next.clone()).await?;
        self.retry(&[Retries::Prompt]);
        next.api_keys = old + 1..=old + 1;
        self.apply(next).await
    }

    /// Appends a key to the key file. Returns the file with that key first, and the key's ID.
    pub(super) async fn add_encryption_key(&self) -> Result<(String, String), String> {
        let keys = fs::read_to_string(self.file("encryption.key")).unwrap_or_default();
        let key = digest(&keys);
        self.write_keys(&format!("{keys}{key}\n"))?;
        let ids = self.command(&["key-ids", &self.file("encryption.key")]).await?;
        let id = ids.lines().last().and_then(|line| line.split_whitespace().next());
        Ok((format!("{key}\n{keys}"), id.ok_or("key-ids printed nothing")?.to_owned()))
    }

    fn write_keys(&self, keys: &str) -> Result<(), String> {
        fs::write(self.file("encryption.new"), keys).map_err(text)?;
        fs::rename(self.file("encryption.new"), self.file("encryption.key")).map_err(text)
    }

    pub(super) async fn rotate_encryption(&mut self) -> Result<(), String> {
        self.heal().await?;
        let ((keys, id), patience) = (self.add_encryption_key().await?, Patience::new());
        for process in self.context.cluster.wanted() {
            while !self.context.cluster.log(process).contains(&id) {
                patience.wait(&format!("process {process} has not loaded the new key")).await?;
            }
        }
        self.write_keys(&keys)?;
        let mut next = self.policy.clone();
        next.key_id = Some(id);
        self.apply(next).await
    }

    pub(super) async fn reshard(&mut self) -> Result<(), String> {
        let shards = [1, 1, 2, 3].choose(&mut self.context.random);
        self.insist("cluster/reshard", Some(&json!({ "shards": shards }))).await.map(drop)
    }

    pub(super) async fn drain(&mut self) -> Result<(), String> {
        let nodes = self.context.cluster.nodes();
        let id = *nodes.choose(&mut self.context.random).ok_or("there is no node")?;
        self.insist("cluster/drain", Some(&json!({ "id": id }))).await?;
        self.heal().await?;
        self.watch("cluster", "the drain", |status| node(status, id)["leads"] == 0).await?;
        self.restart(id).await?;
        self.insist("cluster/undrain", Some(&json!({ "id": id }))).await.map(drop)
    }

    /// One step of a rolling restart.
    pub(super) async fn restart(&mut self, id: u8) -> Result<(), String> {
        // No cluster can spare its only node.
        if !is_gateway(id) && self.context.cluster.nodes().len() > 1 {
            let path = format!("cluster/safe-to-stop?node={id}");
            self.watch(&path, "a safe stop", |verdict| verdict["safe"] == true).await?;
        }
        self.retry(&[Retries::Prompt]);
        self.context.cluster.stop(id);
        let patience = Patience::new();
        while self.context.cluster.runs(id) {
            patience.wait(&format!("process {id} has not stopped")).await?;
        }
        self.start().await
    }

    /// Replaces a node with the spare one of its region.
    pub(super) async fn replace(&mut self) -> Result<(), String> {
        let old = self.context.cluster.nodes()[0];
        // Spare nodes have no file system of their own.
        if old > SIZE.spare || self.plan.does(Action::Disk) {
            self.skipped = true;
            return Ok(());
        }
        self.heal().await?;
        let (cluster, id) = (&mut self.context.cluster, old + SIZE.first);
        cluster.want(old, false);
        if self.context.random.random_bool(0.5) {
            cluster.reap(old);
        }
        cluster.start(id).map_err(text)?;
        let new =
            json!({ "id": id, "addr": cluster.doors[&id], "region": region(id), "zone": zone(id) });
        self.insist("cluster/add-node", Some(&new)).await?;
        self.insist("cluster/remove-node", Some(&json!({ "id": old }))).await?;
        self.retry(&[Retries::Prompt]);
        self.watch("cluster", "the removal", |status| node(status, old).is_null()).await?;
        self.context.cluster.reap(old);
        self.context.cluster.want(id, true);
        self.start().await
    }

    /// Fails over to a standby that lacks the latest requests, and accepts it.
    pub(super) async fn fail_over(&mut self) -> Result<(), String> {
        self.heal().await?;
        self.application.with_databases(Databases::stop_replication);
        self.send_waves("unreplicated").await;
        let database = self.application.with_databases(Databases::fail_over);
        self.send_new("after the failover").await;
        self.retry(&[Retries::Prompt, Retries::Late]);
        self.settle().await?;

        // In shadow mode, no request is pinned to a database.
        if !self.policy.shadow {
            let operation = self.policy.name(Route::Journal);
            let body =
                json!({ "operation": operation, "database": database, "reason": "failover" });
            let refusal = self.admin("records/accept-database", Some(&body)).await?.err();
            // A conflict means that no request waits.
            if let Some(refusal) = refusal.filter(|problem| problem["status"] != 409) {
                return Err(refusal.to_string());
            }
        }
        Ok(())
    }
}

/// A node's entry in a cluster status, or null.
pub(super) fn node(status: &Value, id: u8) -> &Value {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.find(|node| node["id"] == id).unwrap_or(&Value::Null)
}
