//! The upgrade from the previous release, and the way back while the feature version is held.

use std::path::Path;
use std::time::Duration;

use rand::seq::IndexedRandom;
use serde_json::Value;

use super::intent::Retries;
use super::world::{World, text};
use crate::nemesis::Fault;

/// The feature version that merges the spellings of a path.
const CANONICAL_PATHS: u64 = 9;

/// The feature version to which an upgraded cluster can return.
const REVERSIBLE: u64 = 21;

/// Longer than the cluster waits before it raises a version that nobody holds.
const ACTIVATION: Duration = Duration::from_secs(7);

/// What a fleet may meet on its day with the new binary.
const TRIAL_FAULTS: [Fault; 4] =
    [Fault::KillAll, Fault::KillLeader, Fault::IsolateLeader, Fault::PauseLeader];

impl World {
    pub(super) async fn upgrade(&mut self) -> Result<(), String> {
        self.heal().await?;
        self.back_up().await?;
        let naming = self.insist("policy", None).await?["naming"].take();
        let old_version = self.active_version().await?;
        let new = self.programs.binary.clone();
        if old_version == REVERSIBLE && self.plan.seed.is_multiple_of(2) {
            self.try_and_go_back(&new, old_version).await?;
        }

        self.roll_to(&new, "between two releases").await?;
        let is_active = |status: &Value| {
            status["feature_version"]["active"] == status["feature_version"]["supported"]
        };
        self.watch("cluster", "the new feature version", is_active).await?;
        if old_version < CANONICAL_PATHS {
            self.await_merged_spellings(naming).await?;
        }

        let mut next = self.policy.clone();
        next.old_release = false;
        self.apply(next).await
    }

    async fn try_and_go_back(&mut self, new: &Path, version: u64) -> Result<(), String> {
        let old = self.context.cluster.binary.clone();
        self.context.cluster.held_version = Some(version);
        self.roll_to(new, "on the way forward").await?;

        self.send_new("before a fault on trial").await;
        let fault = *TRIAL_FAULTS.choose(&mut self.context.random).expect("there are faults");
        self.inject(fault).await;
        self.heal().await?;
        self.send_new("on trial").await;
        tokio::time::sleep(ACTIVATION).await;
        let active = self.active_version().await?;
        if active != version {
            return Err(format!("the feature version rose to {active} although it was held"));
        }

        self.roll_to(&old, "on the way back").await?;
        self.context.cluster.held_version = None;
        self.retry(&[Retries::Prompt, Retries::Late]);
        self.back_up().await
    }

    /// Restarts every process with `binary`, and sends a `batch` of requests halfway.
    async fn roll_to(&mut self, binary: &Path, batch: &str) -> Result<(), String> {
        self.context.cluster.binary = binary.canonicalize().map_err(text)?;
        for id in self.context.cluster.wanted() {
            self.restart(id).await?;
            if id == 2 {
                self.send_new(batch).await;
            }
        }
        Ok(())
    }

    async fn active_version(&mut self) -> Result<u64, String> {
        let status = self.insist("cluster", None).await?;
        Ok(status["feature_version"]["active"].as_u64().unwrap_or_default())
    }

    async fn await_merged_spellings(&mut self, naming: Value) -> Result<(), String> {
        self.send_new("before spellings are merged").await;
        self.watch("policy", "merged spellings", |it| it["naming"] != naming).await?;
        // Until a process has loaded that naming, it passes a respelled request without a key
        // header. Nothing reports when it has, but a process that starts waits for it.
        for id in self.context.cluster.wanted() {
            self.restart(id).await?;
        }
        Ok(())
    }
}
