//! Applies the edited policy file of a node with `--config`.
//!
//! Suppose that an operator removes an API key from the file, and restarts the node. The node must
//! not accept that key again, so it serves no clients until the edit is active. Unlike a node with
//! flags, it does not exit if the edit is refused, because its peers may need it for a majority.
//!
//! Each host has its own file, and most of them are outdated, since `policy apply` changes none.
//! A file that the cluster has had as a policy is therefore no edit.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use cluster::SubmitError;
use cluster::meta::{Meta, PolicyDocument};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::edit::{DEPLOYED, Edit, TIMEOUT};
use crate::cli::{data_dir, read_text};
use crate::server::client_gate::ClientGate;
use crate::server::runtime::{PolicyVersion, ProcessContext};
use crate::service::backend::{Store, latest_metadata};
use crate::service::policy::{ApplyError, difference, edits, is_earlier_version};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

const FILE_POLL: Duration = Duration::from_secs(1);

/// How long the node waits for a majority before it says why it serves no clients.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

const APPLYING: &str = "this node serves no clients until it has applied its edited policy file";

/// The policy file at one start of a node.
pub(super) struct PolicyFile {
    path: PathBuf,
    text: String,
    /// Where the node keeps its copy.
    copy: PathBuf,
    /// That copy, if the file has been edited since.
    previous: Option<String>,
}

/// The active version and the file's time. The two are compared again when either changes.
#[derive(PartialEq)]
struct State {
    version: u64,
    modified: Option<SystemTime>,
}

impl PolicyFile {
    pub(super) fn new(path: &Path, text: &str, data_dir: &Path) -> Self {
        let copy = data_dir.join(DEPLOYED);
        let previous = fs::read_to_string(&copy).ok();
        let previous = previous.filter(|previous| Edit::between(previous, text).is_some());
        Self { path: path.to_owned(), text: text.to_owned(), copy, previous }
    }

    /// The gate with which the node starts.
    pub(super) fn gate(&self) -> ClientGate {
        match self.previous {
            Some(_) => ClientGate::closed(APPLYING),
            None => ClientGate::default(),
        }
    }

    /// Applies an edit, opens the gate once all `listeners` serve it, and keeps the copy current.
    /// The node must have opened its directory, because a new one has to be empty.
    pub(super) async fn follow(
        self,
        backend: Store,
        context: ProcessContext,
        listeners: Vec<PolicyVersion>,
    ) {
        if let Some(previous) = &self.previous {
            Box::pin(apply(&Edit { previous, wanted: &self.text }, &backend, &context)).await;
        }
        self.save(self.text.clone()).await;
        if self.previous.is_some() {
            let active = version(&backend.meta().borrow());
            for mut listener in listeners {
                drop(listener.wait_for(|loaded| *loaded >= active).await);
            }
            context.client_gate.open();
        }
        self.save_known_files(&backend).await;
    }

    /// Saves each file that the cluster has had as a policy, whether it arrives before or after
    /// `policy apply`. The next edit starts from that text, and must not seem to undo somebody
    /// else's change. Nor must the file itself, once the history has dropped its version.
    async fn save_known_files(&self, backend: &Store) {
        let mut saved = self.text.clone();
        let mut examined = self.state(backend).await;
        loop {
            if let Ok(None) = timeout(FILE_POLL, next_policy(backend, examined.version)).await {
                return;
            }
            let state = self.state(backend).await;
            if state == examined {
                continue;
            }
            examined = state;

            let path = self.path.clone();
            let read = spawn_blocking(move || read_text(&path).ok());
            let Ok(Some(text)) = read.await else { continue };
            let edit = Edit { previous: &saved, wanted: &text };
            if text != saved && is_known(&edit, backend).await.unwrap_or(false) {
                self.save(text.clone()).await;
                saved = text;
            }
        }
    }

    async fn state(&self, backend: &Store) -> State {
        let path = self.path.clone();
        let modified = spawn_blocking(move || fs::metadata(path).ok()?.modified().ok()).await;
        let version = version(&backend.meta().borrow());
        State { version, modified: modified.ok().flatten() }
    }

    /// A full disk must not stop the node, so a failure is only reported.
    async fn save(&self, text: String) {
        let copy = self.copy.clone();
        let write = move || data_dir::replace(&copy, &text);
        if let Ok(Err(error)) = spawn_blocking(write).await {
            tracing::warn!(%error, "the next start may not notice an edit of the policy file");
        }
    }
}

/// Returns once the node may serve. After a refusal, that needs another policy, such as the same
/// file after `policy apply`.
async fn apply(edit: &Edit<'_>, backend: &Store, context: &ProcessContext) {
    let gate = &context.client_gate;
    loop {
        let seen = version(&backend.meta().borrow());
        let refusal = match attempt(edit, backend, context).await {
            Ok(None) => return,
            Ok(Some(refusal)) => refusal,
            Err(error) if error.is_transient() => {
                gate.close(format!("{APPLYING}: {error}"));
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(error) => error.to_string(),
        };
        // A deployment must be able to return to an earlier release.
        if is_earlier_version(backend, edit.wanted).await.unwrap_or(false) {
            return tracing::error!(
                "the policy file is an earlier version, and the active one stays: {refusal}"
            );
        }
        gate.close(format!(
            "this node serves no clients, because its edited policy file was refused: {refusal}. \
             Make your edit in the output of `oncegate policy show` and restart the node, or \
             activate the file with `oncegate policy apply`"
        ));
        if next_policy(backend, seen).await.is_none() {
            return std::future::pending().await;
        }
    }
}

/// Like [`Edit::attempt`], but leaves a file alone that the cluster knows.
async fn attempt(
    edit: &Edit<'_>,
    backend: &Store,
    context: &ProcessContext,
) -> Result<Option<String>, ApplyError> {
    // The first look needs no majority, so an outage stops no node whose file is already applied.
    if is_known(edit, backend).await? {
        return Ok(None);
    }
    latest_metadata(backend, Instant::now() + LOOK_TIMEOUT).await?;
    if is_known(edit, backend).await? {
        return Ok(None);
    }
    edit.attempt(backend, context, Instant::now() + TIMEOUT).await
}

/// Whether the file is the active policy or an outdated one, as far as this node knows.
async fn is_known(edit: &Edit<'_>, backend: &Store) -> Result<bool, SubmitError> {
    let metadata = backend.meta().borrow().clone();
    let Some(active) = &metadata.policy else { return Ok(false) };
    if difference(&active.text, edit.wanted).is_empty() {
        return Ok(true);
    }
    // Removing the key that was added last gives an earlier version too. That is a revocation if
    // this host had the active policy.
    let revokes = difference(edit.previous, &active.text).is_empty()
        && !edits::gained_credentials(edit.wanted, &active.text).is_empty();
    Ok(!revokes && is_earlier_version(backend, edit.wanted).await?)
}

fn version(metadata: &Meta) -> u64 {
    metadata.policy.as_ref().map_or(0, |policy| policy.version)
}

/// Waits for a policy other than version `seen`. Returns `None` once the node has stopped.
async fn next_policy(backend: &Store, seen: u64) -> Option<PolicyDocument> {
    let mut metadata = backend.meta();
    metadata.wait_for(|metadata| version(metadata) != seen).await.ok()?.policy.clone()
}
