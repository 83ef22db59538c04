//! What a node with `--config` remembers of its policy file, to tell an edit from an outdated file.
//!
//! Each host has its own file, and most of them are outdated, since `policy apply` changes none. So
//! a file that the cluster has had as a policy is usually no edit. But suppose that an operator
//! adds shadow mode to the file, applies it, and later removes that line. The file equals an
//! earlier version again, and yet it is an edit. The order tells the two apart: the cluster had
//! this text *before* the one that the node has saved, and an outdated file after it.

use std::fs;
use std::path::{Path, PathBuf};

use cluster::SubmitError;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;

use super::edit::DEPLOYED;
use crate::cli::data_dir;
use crate::net::offload;
use crate::policy::{difference, edits, newest_earlier_version, restriction};
use crate::store::Store;

const REFUSED: &str = "refused-policy.toml";

/// How a policy file relates to the active policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FileState {
    /// The cluster has it or has had it, so there is nothing to apply.
    Known,
    /// It has an edit that the cluster lacks, and the node can serve without it.
    Edited,
    /// Likewise, but it returns to an earlier version. That may only be the rollback of a
    /// deployment, so the operator decides.
    Reverted,
    /// The cluster lacks a [`restriction`] of its edit.
    Restricting,
}

/// The copies of the policy file in the data directory.
pub(super) struct FileHistory {
    data_dir: PathBuf,
    /// The last file that was known. An edit is a change to this text.
    deployed: String,
    /// A later file whose edit was refused, and without which the node has served.
    refused: Option<String>,
}

impl FileHistory {
    /// Without a saved copy, nothing shows an edit, so the `current` file stands in for it.
    pub(super) fn load(data_dir: &Path, current: &str) -> Self {
        let read = |name| fs::read_to_string(data_dir.join(name)).ok();
        let deployed = read(DEPLOYED).unwrap_or_else(|| current.to_owned());
        let refused = read(REFUSED)
            .and_then(|text| text.strip_prefix(&refusal_heading(&deployed)).map(str::to_owned));
        Self { data_dir: data_dir.to_owned(), deployed, refused }
    }

    pub(super) fn deployed(&self) -> &str {
        &self.deployed
    }

    pub(super) fn has_refusal(&self) -> bool {
        self.refused.is_some()
    }

    /// The file with which the node last served.
    pub(super) fn latest(&self) -> &str {
        self.refused.as_ref().unwrap_or(&self.deployed)
    }

    /// Compares `file` with this node's copy of the metadata, which needs no majority.
    pub(super) async fn classify(
        &self,
        file: &str,
        backend: &Store,
        folder: &Path,
    ) -> Result<FileState, SubmitError> {
        let metadata = backend.meta().borrow().clone();
        let active = metadata.policy.as_ref().ok_or(SubmitError::NoLeader)?;
        if difference(&active.text, file).is_empty() {
            return Ok(FileState::Known);
        }

        // A new export of `policy show` can remove a key that the host's file has never had.
        let exported = edits::shown_version(file)
            .filter(|version| edits::shown_version(&self.deployed) != Some(*version));
        let export = match exported {
            Some(version) if version == active.version => Some(active.text.clone()),
            Some(version) => backend.earlier_policy(version).await?.map(|policy| policy.text),
            None => None,
        };

        let had_file = newest_earlier_version(backend, file).await?;
        if let Some(version) = had_file
            && exported.is_none_or(|exported| exported <= version)
            && self.precedes(version, &active.text, backend).await?
        {
            return Ok(FileState::Known);
        }

        let bytes = file.len() + active.text.len();
        let file = file.to_owned();
        let active = active.text.clone();
        let folder = folder.to_owned();
        let latest = self.latest().to_owned();
        let base = export.clone().unwrap_or_else(|| self.deployed.clone());
        let compare = move || {
            let restricts = |before: &str| restriction::is_missing(before, &file, &active, &folder);
            if restricts(&latest) || export.as_deref().is_some_and(restricts) {
                FileState::Restricting
            } else if edits::is_included(&base, &active, &file) {
                FileState::Known
            } else if had_file.is_some() {
                FileState::Reverted
            } else {
                FileState::Edited
            }
        };
        Ok(offload::run_unqueued(bytes, compare).await)
    }

    /// Whether the history shows that the saved copy was last active before `version`.
    async fn precedes(
        &self,
        version: u64,
        active: &str,
        backend: &Store,
    ) -> Result<bool, SubmitError> {
        if difference(active, &self.deployed).is_empty() {
            return Ok(false);
        }
        let had_copy = newest_earlier_version(backend, &self.deployed).await?;
        Ok(had_copy.is_some_and(|copy| copy < version))
    }

    /// Makes a known file the base of the next edit.
    pub(super) async fn save_known(&mut self, file: String) {
        self.write(DEPLOYED, file.clone()).await;
        self.deployed = file;
        self.refused = None;
        let refused = self.data_dir.join(REFUSED);
        // It usually does not exist.
        drop(spawn_blocking(move || fs::remove_file(refused)).await);
    }

    /// Keeps the next start from taking the same file for a new edit.
    pub(super) async fn save_refused(&mut self, file: String) {
        self.write(REFUSED, refusal_heading(&self.deployed) + &file).await;
        self.refused = Some(file);
    }

    /// A full disk must not stop the node, so a failure is only reported.
    async fn write(&self, name: &str, text: String) {
        let path = self.data_dir.join(name);
        if let Ok(Err(error)) = spawn_blocking(move || data_dir::replace(&path, &text)).await {
            tracing::warn!(%error, "the next start may not notice an edit of the policy file");
        }
    }
}

/// Ties a refused file to the copy that it edits. One that outlasts that copy, as it may in a
/// crash, is then ignored.
fn refusal_heading(deployed: &str) -> String {
    format!("# an edit of {}\n", hex::encode(Sha256::digest(deployed)))
}
