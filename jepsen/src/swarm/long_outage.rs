//! All machines are off for longer than a retention, while the API's database keeps its time.

use std::fs;
use std::time::Duration;

use rand::RngExt;
use serde_json::json;
use tokio::time::sleep;

use super::feature::Action;
use super::intent::Retries;
use super::ledger::Outage;
use super::oracle::{Rule, Violation};
use super::traffic::SPREAD;
use super::world::{Patience, SIZE, World, text};

const OUTAGE: Duration = Duration::from_secs(8 * 24 * 3600);

impl World {
    pub(super) async fn switch_off_for_days(&mut self) -> Result<(), String> {
        // That fault ends by setting a node's clock to the time of the harness.
        if self.plan.does(Action::Clock) {
            self.skipped = true;
            return Ok(());
        }
        self.heal().await?;
        self.await_saved_time().await?;

        for process in self.context.cluster.wanted() {
            self.context.cluster.reap(process);
        }
        self.advance_clocks()?;
        self.start().await?;

        self.send_waves("after the outage").await;
        self.retry(&[Retries::Prompt, Retries::Late]);
        if self.context.random.random_bool(0.5) {
            self.accept_clock().await?;
        }
        Ok(())
    }

    /// A node that has not saved cluster time yet would start from its wall clock.
    async fn await_saved_time(&self) -> Result<(), String> {
        let cluster = &self.context.cluster;
        let patience = Patience::new();
        for node in cluster.nodes() {
            while !cluster.data(node).join("clock").exists() {
                patience.wait(&format!("node {node} has not saved cluster time")).await?;
            }
        }
        Ok(())
    }

    fn advance_clocks(&self) -> Result<(), String> {
        let mut ledger = self.application.ledger();
        let length = ledger.outage.length + OUTAGE;
        ledger.outage = Outage { length, first_later_intent: ledger.entries.len() };

        for process in SIZE.everybody() {
            let offset = format!("+{} x1\n", length.as_secs());
            fs::write(self.file(&format!("{process}.clock")), offset).map_err(text)?;
        }
        Ok(())
    }

    /// No stored request of a run is old enough to end.
    async fn accept_clock(&mut self) -> Result<(), String> {
        self.insist("cluster/accept-clock", Some(&json!({ "reason": "outage" }))).await?;
        self.send_waves("after the step").await;
        sleep(SPREAD).await;

        let records = self.queue().await?;
        let ended = records.iter().find(|record| {
            let obstacle = &record["progress"]["stored_request"]["obstacle"];
            obstacle == "deleted" || obstacle == "time_passed"
        });
        if let Some(record) = ended {
            let detail = format!("the clock step has ended a stored request: {record}");
            self.violations.push(Violation { rule: Rule::Stuck, intent: None, detail });
        }
        Ok(())
    }
}
