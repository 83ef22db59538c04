//! The cluster secret and the encryption key have leaked, and the operator replaces them.

use std::fs;

use futures_util::{StreamExt, stream};

use super::intent::{Intent, Retries};
use super::ledger::{Answer, Entry};
use super::liveness::CONCURRENT_RETRIES;
use super::oracle::{Rule, Violation};
use super::world::{Patience, SIZE, World, text};
use crate::policy::digest;

/// Stands for the name of a secret's file.
pub(super) const VARIABLE: &str = "env:ONCEGATE_SECRET";

const WITHOUT_PREVIOUS: &str = "[cluster]\n";
const WITH_PREVIOUS: &str = "[cluster]\nprevious_secret_file = 'previous.secret'\n";

impl World {
    pub(super) async fn replace_leaked_secret(&mut self) -> Result<(), String> {
        self.heal().await?;
        let replayed = self.replayed_intents().await?;
        let variable = self.context.cluster.secret.clone();
        let leaked = match &variable {
            Some(list) => list.split(',').next().unwrap_or_default().to_owned(),
            None => fs::read_to_string(self.file("cluster.secret")).map_err(text)?,
        };
        let new = digest(&leaked);

        match variable {
            Some(list) => self.replace_variable(&list, &new).await?,
            None => self.replace_files(&leaked, &new).await?,
        }

        self.check_replays(replayed).await?;
        self.check_admission(&leaked, &new).await
    }

    /// In `old`, the values of earlier leaks already have their prefix.
    async fn replace_variable(&mut self, old: &str, new: &str) -> Result<(), String> {
        self.context.cluster.secret = Some(format!("{old},{new}"));
        self.restart_all("both secrets").await?;
        self.context.cluster.secret = Some(format!("{new},decrypt:{old}"));
        self.restart_all("the new secret").await?;

        if self.policy.key_id.is_none() {
            return Ok(());
        }
        let mut next = self.policy.clone();
        next.key_id = Some(self.key_id_of_variable().await?);
        self.apply(next).await
    }

    /// The ID of the key that encrypts.
    pub(super) async fn key_id_of_variable(&self) -> Result<String, String> {
        let ids = self.command(&["key-ids", VARIABLE]).await?;
        Ok(ids.lines().next().ok_or("key-ids printed nothing")?.to_owned())
    }

    async fn replace_files(&mut self, old: &str, new: &str) -> Result<(), String> {
        fs::write(self.file("previous.secret"), old).map_err(text)?;
        fs::write(self.file("cluster.secret"), new).map_err(text)?;
        self.edit_process_files(WITHOUT_PREVIOUS, WITH_PREVIOUS)?;
        self.restart_all("both secrets").await?;
        self.edit_process_files(WITH_PREVIOUS, WITHOUT_PREVIOUS)?;
        self.restart_all("the new secret").await?;
        self.rotate_encryption().await
    }

    fn edit_process_files(&self, from: &str, to: &str) -> Result<(), String> {
        SIZE.everybody().try_for_each(|id| {
            let file = self.context.cluster.config(id);
            let config = fs::read_to_string(&file).map_err(text)?;
            fs::write(file, config.replace(from, to)).map_err(text)
        })
    }

    async fn restart_all(&mut self, batch: &str) -> Result<(), String> {
        for id in self.context.cluster.wanted() {
            self.restart(id).await?;
            self.send_new(&format!("{batch} at {id}")).await;
        }
        Ok(())
    }

    /// The intents whose success is stored.
    async fn replayed_intents(&mut self) -> Result<Vec<Intent>, String> {
        self.settle().await?;
        let is_due =
            |entry: &Entry| self.is_protected(entry) && entry.intent.retries != Retries::Never;
        let intents = self.application.ledger().intents(is_due);

        // The first success may come from the API. A second one is a replay.
        let (succeeded, _) = self.retry_and_partition(intents).await;
        Ok(self.retry_and_partition(succeeded).await.0)
    }

    /// Returns the intents whose retry has succeeded, and the others.
    async fn retry_and_partition(&mut self, intents: Vec<Intent>) -> (Vec<Intent>, Vec<Intent>) {
        let calls = Vec::from_iter(intents.iter().map(|intent| self.call(intent.clone()).send()));
        let answers: Vec<_> = stream::iter(calls).buffered(CONCURRENT_RETRIES).collect().await;
        intents.into_iter().partition(|intent| answers.contains(&Answer::Receipt(intent.id)))
    }

    /// A success that is no replay shows in the ledger, as a second effect.
    async fn check_replays(&mut self, mut open: Vec<Intent>) -> Result<(), String> {
        self.application.note(format!("{} earlier intents must still replay", open.len()));
        let patience = Patience::new();
        loop {
            (_, open) = self.retry_and_partition(open).await;

            let lacks_key = |id: &u8| self.context.cluster.log(*id).contains("cannot decrypt");
            if let Some(id) = SIZE.everybody().find(lacks_key) {
                let detail = format!("process {id} could not decrypt a record");
                self.violations.push(Violation { rule: Rule::Stuck, intent: None, detail });
                return Ok(());
            }
            let Some(intent) = open.first() else { return Ok(()) };
            patience.wait(&format!("{intent} is no longer replayed")).await?;
        }
    }

    async fn check_admission(&mut self, leaked: &str, new: &str) -> Result<(), String> {
        // A refusal proves nothing unless the same command works with the new value.
        let patience = Patience::new();
        while let Err(obstacle) = self.apply_policy_with(new).await {
            patience.wait(&obstacle).await?;
        }

        match self.apply_policy_with(leaked).await {
            Err(error) if error.contains("the cluster was not found") => Ok(()),
            Err(error) => Err(error),
            Ok(output) => {
                let rule = Rule::LeakedSecretAdmitted;
                let detail = format!("it has applied a policy: {output}");
                self.violations.push(Violation { rule, intent: None, detail });
                Ok(())
            }
        }
    }

    /// Applies the unchanged policy through the peer ports, as one would to add an operator.
    async fn apply_policy_with(&self, secret: &str) -> Result<String, String> {
        let cluster = &self.context.cluster;
        let original = if cluster.flags.is_empty() {
            cluster.config(SIZE.first)
        } else {
            self.file(&format!("data/{}/oncegate.toml", cluster.nodes()[0]))
        };
        let mut config = fs::read_to_string(original).map_err(text)?;
        for source in ["cluster.secret", VARIABLE] {
            let setting = format!("secret_file = {source:?}");
            config = config.replace(&setting, "secret_file = 'visitor.secret'");
        }

        let file = self.file("visitor.toml");
        fs::write(&file, config).map_err(text)?;
        fs::write(self.file("visitor.secret"), secret).map_err(text)?;
        self.try_command(&["policy", "apply", &self.file("policy.toml"), "--config", &file]).await
    }
}
