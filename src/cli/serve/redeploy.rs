//! Applies an edited `--policy` before the gateway of a node without a process file serves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Client;

use super::edit::{DEPLOYED, Edit, TIMEOUT};
use super::generated::KEY_ID;
use crate::cli::data_dir::{DataDir, PROCESS_FILE};
use crate::cli::{CliError, DEFAULT_POLICY};
use crate::policy::{ApplyError, edits, is_earlier_version};
use crate::server::runtime::ProcessContext;

/// Written for the operator after a refusal, when no API is there to show it.
const ACTIVE: &str = "active-policy.toml";

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often a node that awaits a restore, or its edited policy, says so.
const HOLD_NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// One start of a node without a process file.
pub(super) struct Deployment {
    dir: Arc<DataDir>,
    /// The ID of the key that encrypts, if any.
    key_id: Option<String>,
    previous: String,
    /// `None` without `--policy`, which keeps the active policy.
    wanted: Option<String>,
}

impl Deployment {
    /// `text` is the policy that a new cluster would start with.
    pub(super) fn new(
        dir: DataDir,
        text: &str,
        is_given: bool,
        key_id: Option<String>,
    ) -> Result<Self, CliError> {
        if dir.is_new() {
            dir.write(DEPLOYED, text)?;
        }
        let previous = dir.read(DEPLOYED)?.unwrap_or_default();
        Ok(Self { dir: Arc::new(dir), key_id, previous, wanted: is_given.then(|| text.to_owned()) })
    }

    pub(super) fn has_policy_file(&self) -> bool {
        self.wanted.is_some()
    }

    /// Returns once the gateway may serve. Ignoring an edit could leave a route unprotected or a
    /// key unrevoked, so one that cannot be applied is an error.
    pub(super) async fn apply(
        &self,
        client: &Client,
        context: &ProcessContext,
    ) -> Result<(), CliError> {
        if self.wanted.is_none() {
            self.explain_default(client);
        }
        let Some(wanted) = &self.wanted else { return Ok(()) };
        let Some(edit) = Edit::between(&self.previous, wanted) else { return Ok(()) };
        let backend = context.backend(client.clone());
        let deadline = Instant::now() + TIMEOUT;
        let mut notice_at = Instant::now() + HOLD_NOTICE_INTERVAL;
        let mut is_at_limit = false;
        let reason = loop {
            match edit.attempt(&backend, context, deadline).await {
                Ok(None) => return self.dir.write(DEPLOYED, wanted),
                Ok(Some(refusal)) => break refusal,
                Err(error) if error.is_transient() && Instant::now() < deadline => {
                    if Instant::now() >= notice_at {
                        tracing::warn!("the gateway waits to apply the edited --policy: {error}");
                        notice_at = Instant::now() + HOLD_NOTICE_INTERVAL;
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    is_at_limit = matches!(error, ApplyError::TooManyNamings(_));
                    break error.to_string();
                }
            }
        };
        let active = client.meta().borrow().policy.as_ref().map(|it| it.text.clone());
        let active = active.unwrap_or_default();
        // A platform must be able to return to an earlier release.
        let is_earlier = is_earlier_version(&backend, wanted).await;
        if is_earlier.unwrap_or(false) && !edits::may_protect_more(&active, wanted) {
            tracing::error!("--policy is an earlier version, and the active one stays: {reason}");
            return Ok(());
        }
        self.dir.write(ACTIVE, &active)?;
        let active = self.dir.path(ACTIVE);
        let remedy = if is_at_limit {
            format!(
                "Namings drain, and those commands work, only while the node runs. Start it with \
                 the active policy, {}, and deploy your edit once a naming is gone",
                active.display()
            )
        } else {
            format!(
                "Make your edit in a copy of the active policy, {}, or start with the previous \
                 file and run `oncegate policy apply`",
                active.display()
            )
        };
        Err(CliError::Message(format!("the edited --policy was not applied: {reason}\n{remedy}")))
    }

    /// Says what the default policy means for two customers, unless another has been applied.
    fn explain_default(&self, client: &Client) {
        let metadata = client.meta().borrow().clone();
        let active = metadata.policy.as_ref().map_or(&self.previous, |policy| &policy.text);
        if active == DEFAULT_POLICY {
            tracing::warn!(
                "without --policy, all customers share one set of keys: the second one who sends \
                 order-1001 gets 422, and so does a retry with a new token or cookie; to choose \
                 a policy that fits your callers, run `oncegate policy init`"
            );
        }
    }

    /// Ties the directory to its key once it can have records. Until then, a wrong secret must
    /// not lock out the right one.
    pub(super) fn remember_key(&self, client: Client) -> impl Future<Output = ()> + use<> {
        let (dir, key_id) = (Arc::clone(&self.dir), self.key_id.clone());
        async move {
            let is_member = client.meta().wait_for(|meta| meta.policy.is_some()).await.is_ok();
            let Some(id) = key_id.filter(|_| is_member) else { return };
            while client.hold_reason().is_some() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            if let Err(error) = dir.write(KEY_ID, &id) {
                tracing::warn!(%error, "the next start cannot check ONCEGATE_SECRET");
            }
        }
    }

    /// Says how to restore, for as long as the cluster waits for that.
    pub(super) fn explain_hold(&self, client: Client) -> impl Future<Output = ()> + use<> {
        let config = self.dir.path(PROCESS_FILE);
        async move {
            drop(client.meta().wait_for(|meta| meta.version > 0).await);
            loop {
                tokio::time::sleep(HOLD_NOTICE_INTERVAL).await;
                let Some(reason) = client.hold_reason() else { return };
                if client.is_outdated() || client.former_peer().await.is_some() {
                    tracing::error!("{reason}");
                    continue;
                }
                tracing::error!(
                    "{reason}. If other nodes still run, empty the data directory and --join them \
                     instead. If not, restore with `oncegate cluster restore LOCATION --config {}`",
                    config.display()
                );
            }
        }
    }
}
