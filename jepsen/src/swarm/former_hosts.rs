//! Two nodes move with copies of their disks, and their former hosts boot again.

use std::fs;
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::intent::Retries;
use super::ledger::Entry;
use super::world::{TIMEOUT, World, text};
use crate::former_hosts::{ELECTION_TIME, FormerHosts};
use crate::proxy::LinkConditions;

/// Longer than a node waits before it accepts another process in the place of a silent one.
const PARTITION: Duration = Duration::from_secs(8);

impl World {
    pub(super) async fn boot_former_hosts(&mut self) -> Result<(), String> {
        // Only the first nodes have each other in their process files.
        let mut nodes = [1, 2, 3];
        if self.context.cluster.nodes() != nodes {
            self.skipped = true;
            return Ok(());
        }
        nodes.shuffle(&mut self.context.random);
        let [witness, moved @ ..] = nodes;

        self.heal().await?;
        let mut former = self.move_nodes(witness, moved).await?;
        self.send_new("after the move").await;
        self.settle().await?;

        former.boot().map_err(text)?;
        if !former.are_kept_out(TIMEOUT).await {
            return Err("the former hosts were neither sidelined nor rejected".to_owned());
        }

        if self.context.random.random_bool(0.5) {
            self.application.note("the former hosts restart without their witness".to_owned());
            self.context.cluster.reap(witness);
            former.boot().map_err(text)?;
            sleep(ELECTION_TIME).await;
        } else {
            self.application.note("the witness is alone with the former hosts".to_owned());
            self.context.cluster.links.cut_between(&[witness], &moved);
            sleep(PARTITION).await;
        }
        self.retry_at(&former).await;

        // The cluster must serve again while they still run.
        self.context.cluster.links.set_all(LinkConditions::default());
        self.start().await?;
        self.retry(&[Retries::Prompt]);
        Ok(())
    }

    async fn move_nodes(&mut self, witness: u8, moved: [u8; 2]) -> Result<FormerHosts, String> {
        let cluster = &mut self.context.cluster;
        // An earlier step may have left these.
        drop(fs::remove_dir_all(cluster.folder.join("former")));
        for node in moved {
            drop(fs::remove_file(cluster.folder.join(format!("former-{node}.log"))));
            cluster.reap(node);
        }

        let former = FormerHosts::leave(cluster, witness, moved).map_err(text)?;
        self.start().await?;
        Ok(former)
    }

    /// Sends the retries of this step's requests to the former hosts.
    async fn retry_at(&mut self, former: &FormerHosts) {
        let is_due = |entry: &Entry| {
            self.is_protected(entry)
                && entry.intent.step == self.step.number
                && entry.intent.retries != Retries::Never
        };
        let intents = self.application.ledger().intents(is_due);

        let endpoints = former.endpoints();
        let mut calls = Vec::new();
        for (intent, endpoint) in intents.into_iter().zip(endpoints.values().cycle()) {
            let mut call = self.call(intent);
            call.to = *endpoint;
            calls.push(call.send());
        }
        join_all(calls).await;
    }
}
