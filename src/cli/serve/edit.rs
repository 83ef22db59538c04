//! Applies an edit of a node's policy file, without undoing anyone else's change.
//!
//! The data directory keeps the file of the previous start, which tells an edited policy from one
//! that is merely out of date.

use std::time::{Duration, Instant};

use cluster::meta::PolicyDocument;

use crate::policy::{self, ApplyError, PolicyUpdate, difference, edits, is_earlier_version};
use crate::server::runtime::ProcessContext;
use crate::store::{Store, latest_metadata};

/// The name of the saved copy.
pub(super) const DEPLOYED: &str = "deployed-policy.toml";

const AUTHOR: &str = "redeploy";

/// Allows for elections, and for replaying a long log.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The most settings that an error names.
const NAMED_MAX: usize = 5;

/// A policy file whose settings differ from those of its saved copy.
pub(super) struct Edit<'a> {
    pub(super) previous: &'a str,
    pub(super) wanted: &'a str,
}

impl<'a> Edit<'a> {
    pub(super) fn between(previous: &'a str, wanted: &'a str) -> Option<Self> {
        (!difference(previous, wanted).is_empty()).then_some(Self { previous, wanted })
    }

    /// Returns the reason for a refusal, or `None` once the edit is active.
    pub(super) async fn attempt(
        &self,
        backend: &Store,
        context: &ProcessContext,
        deadline: Instant,
    ) -> Result<Option<String>, ApplyError> {
        let metadata = latest_metadata(backend, deadline).await?;
        // A node that stopped during its first start has yet to found the cluster.
        let active = metadata.policy.as_ref().ok_or(cluster::SubmitError::NoLeader)?;
        if difference(&active.text, self.wanted).is_empty() {
            return Ok(None);
        }
        if let Some(refusal) = self.refusal(backend, active).await? {
            return Ok(Some(refusal));
        }
        let update = PolicyUpdate {
            text: self.wanted.to_owned(),
            folder: context.folder.clone(),
            author: AUTHOR.to_owned(),
            purpose: Default::default(),
            base: Some(active.version),
            abandon_old_names: false,
            revive_credentials: false,
            check: false,
            from_backup: None,
            backup_namings: Default::default(),
            placements: Vec::new(),
        };
        let report = policy::apply(backend, update).await?;
        report.warnings.iter().for_each(|it| tracing::warn!("{}", it.message));
        for setting in edits::dropped_key_sources(&active.text, self.wanted) {
            tracing::warn!("{setting} was removed; new requests that rely on it can execute twice");
        }
        tracing::info!(version = report.version, "applied the edited policy");
        // The gateway serves with this node's copy of the metadata.
        latest_metadata(backend, Instant::now() + TIMEOUT).await?;
        Ok(None)
    }

    async fn refusal(
        &self,
        backend: &Store,
        PolicyDocument { text, version, author, .. }: &PolicyDocument,
    ) -> Result<Option<String>, ApplyError> {
        let named = |settings: &[String]| settings[..settings.len().min(NAMED_MAX)].join(", ");
        // An edit of what `policy show` has printed starts from that version, not from the copy.
        let heading = edits::heading(*version, author);
        let is_current = self.wanted.lines().next() == Some(heading.as_str());
        let base = if is_current { text.as_str() } else { self.previous };
        let is_deployed = author == AUTHOR && self.follows_only_deployments(backend).await?;
        let undone = edits::undone(base, text, self.wanted, is_deployed);
        if !undone.is_empty() {
            return Ok(Some(format!(
                "{author:?} has applied version {version} since, and it would undo changes to {}",
                named(&undone)
            )));
        }
        let dropped = edits::dropped_key_sources(text, self.wanted);
        let ends_protection = !dropped.is_empty()
            && edits::only_removes_route_settings(text, self.wanted)
            && is_earlier_version(backend, self.wanted).await?;
        Ok(ends_protection.then(|| {
            format!(
                "retries could execute again without {}; to accept that, run `oncegate policy \
                 apply`",
                named(&dropped)
            )
        }))
    }

    /// Whether every replaced version since the saved copy has come from a node's file. Otherwise a
    /// file may only have carried an operator's change along.
    async fn follows_only_deployments(&self, backend: &Store) -> Result<bool, ApplyError> {
        let Some(copy) = policy::newest_earlier_version(backend, self.previous).await? else {
            return Ok(false);
        };
        let history = backend.policy_history();
        Ok(history.iter().all(|earlier| earlier.version <= copy || earlier.author == AUTHOR))
    }
}
