//! A node that starts from flags, grows to three, and loses its disk.

use std::fs;

use http::Method;
use serde_json::json;

use super::intent::Retries;
use super::oracle::{Rule, Violation};
use super::procedures::node;
use super::world::{Patience, SIZE, World, text};
use crate::client::admin;
use crate::layout::{is_gateway, reserve};

const FOUNDER: u8 = 1;
const REPLACEMENT: u8 = SIZE.first + 1;

impl World {
    /// Gives every node flags in place of its process file, and leaves only the founder wanted.
    pub(super) fn use_flags(&mut self) -> Result<(), String> {
        let backup = self.file("backup");
        let cluster = &mut self.context.cluster;
        for id in SIZE.everybody().filter(|id| !is_gateway(*id)) {
            let [peer, ..] = reserve().map_err(text)?;
            cluster.doors.insert(id, peer);

            let endpoint = cluster.endpoint(id);
            let mut flags = vec![
                format!("--upstream=http://{}", self.api),
                format!("--data-dir={}", cluster.data(id).display()),
                format!("--backup={backup}"),
                format!("--listen={}", endpoint.gateway),
                format!("--api-listen={}", endpoint.api),
                format!("--advertise={peer}"),
            ];
            if id != FOUNDER {
                flags.push(format!("--node-id={id}"));
                flags.push(format!("--join={}", cluster.doors[&FOUNDER]));
            }
            cluster.flags.insert(id, flags);
            cluster.want(id, id == FOUNDER);
        }
        Ok(())
    }

    pub(super) async fn grow(&mut self) -> Result<(), String> {
        self.heal().await?;
        for id in FOUNDER + 1..=SIZE.first {
            self.admit(id).await?;
        }
        let path = format!("cluster/safe-to-stop?node={FOUNDER}");
        self.watch(&path, "three replicas", |verdict| verdict["safe"] == true).await
    }

    async fn admit(&mut self, id: u8) -> Result<(), String> {
        let cluster = &mut self.context.cluster;
        cluster.start(id).map_err(text)?;
        let new = json!({ "id": id, "addr": cluster.doors[&id], "region": "main" });
        self.insist("cluster/add-node", Some(&new)).await?;
        self.context.cluster.want(id, true);
        self.start().await
    }

    /// The founder restarts with an empty disk. Its operator first tries a restore, which is the
    /// procedure for a single node, and then replaces it.
    pub(super) async fn lose_disk(&mut self) -> Result<(), String> {
        if self.context.cluster.flags.is_empty() || self.context.cluster.nodes() != [1, 2, 3] {
            self.skipped = true;
            return Ok(());
        }
        self.back_up().await?;

        let cluster = &mut self.context.cluster;
        cluster.reap(FOUNDER);
        fs::remove_dir_all(cluster.data(FOUNDER)).map_err(text)?;
        cluster.start(FOUNDER).map_err(text)?;
        let patience = Patience::new();
        while !self.founder_passes("/healthz").await {
            patience.wait("the founder has not restarted").await?;
        }
        self.send_new("beside the empty node").await;
        self.retry(&[Retries::Prompt, Retries::Late]);
        self.settle().await?;
        self.check_empty_founder().await?;

        self.context.cluster.want(FOUNDER, false);
        self.context.cluster.reap(FOUNDER);
        self.admit(REPLACEMENT).await?;
        self.insist("cluster/remove-node", Some(&json!({ "id": FOUNDER }))).await?;
        self.watch("cluster", "the removal", |status| node(status, FOUNDER).is_null()).await
    }

    async fn check_empty_founder(&mut self) -> Result<(), String> {
        let config = self.file(&format!("data/{FOUNDER}/oncegate.toml"));
        let restore = ["cluster", "restore", &self.file("backup"), "--config", &config];
        let detail = match self.try_command(&restore).await {
            Ok(_) => "the backup of a running cluster was restored",
            Err(error) if !error.contains("still running") => return Err(error),
            Err(_) if self.founder_passes("/readyz/traffic").await => {
                "the empty node takes traffic"
            }
            Err(_) => return Ok(()),
        };
        let rule = Rule::SecondCluster;
        self.violations.push(Violation { rule, intent: None, detail: detail.to_owned() });
        Err(detail.to_owned())
    }

    async fn founder_passes(&self, check: &str) -> bool {
        let api = self.context.cluster.endpoint(FOUNDER).api;
        admin(api, Method::GET, check, String::new()).await.is_ok_and(|reply| reply.status == 200)
    }
}
