//! Applies the edited policy file of a node with `--config`.
//!
//! Suppose that an operator removes an API key from the file, and restarts the node. The node must
//! not accept that key again. But if it refused clients after every edit that it cannot apply, one
//! mistake in a shared file would stop the whole cluster. So it keeps clients out only while the
//! cluster lacks a restriction of the edit, and otherwise serves the active policy and alerts.
//!
//! Unlike a node with flags, it never exits after a refusal, because its peers may need it for a
//! majority.

use std::convert::Infallible;
use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use cluster::SubmitError;
use cluster::meta::Meta;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::edit::{Edit, TIMEOUT};
use super::file_history::{FileHistory, FileState};
use crate::cli::read_text;
use crate::policy::{ApplyError, edits};
use crate::server::client_gate::ClientGate;
use crate::server::runtime::{PolicyVersion, ProcessContext};
use crate::store::{Store, latest_metadata};
use crate::telemetry::metrics::process::POLICY_FILE_UNAPPLIED;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

const FILE_POLL: Duration = Duration::from_secs(1);

/// How long the node waits for a majority before it says that it has none.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest delay of a start by an edit without a restriction. It allows for an election, so
/// that a new route is normally protected from the first request on.
const STARTUP_DELAY_MAX: Duration = Duration::from_secs(10);

const APPLYING: &str = "it has yet to apply its edited policy file";

const REMEDY: &str = "Make your edit in the output of `oncegate policy show` and restart the node, \
                      or activate the file with `oncegate policy apply`";

/// The policy file at one start of a node.
pub(super) struct PolicyFile {
    path: PathBuf,
    text: String,
    history: FileHistory,
    is_edited: bool,
}

/// The running node that applies the file.
struct Node {
    backend: Store,
    context: ProcessContext,
    listeners: Vec<PolicyVersion>,
}

/// The active version and the file's time. The two are compared again when either changes.
#[derive(PartialEq)]
struct Revision {
    version: u64,
    modified: Option<SystemTime>,
}

impl PolicyFile {
    pub(super) fn new(path: &Path, text: &str, data_dir: &Path) -> Self {
        let history = FileHistory::load(data_dir, text);
        // A new export of `policy show` is an edit of its version, whatever the saved copy has.
        let is_edited = Edit::between(history.latest(), text).is_some()
            || edits::shown_version(history.latest()) != edits::shown_version(text);
        Self { path: path.to_owned(), text: text.to_owned(), history, is_edited }
    }

    /// The gate with which the node starts.
    pub(super) fn gate(&self) -> ClientGate {
        if self.is_edited { ClientGate::closed(APPLYING) } else { ClientGate::default() }
    }

    /// Applies an edit, opens the gate once all `listeners` may serve, and keeps the saved copies
    /// current. The node must have opened its directory, because a new one has to be empty.
    pub(super) async fn follow(
        mut self,
        backend: Store,
        context: ProcessContext,
        listeners: Vec<PolicyVersion>,
    ) {
        let node = Node { backend, context, listeners };
        if self.is_edited {
            Box::pin(self.deploy(&node)).await;
        } else if self.history.has_refusal() {
            set_unapplied(true);
            tracing::error!("the policy file was refused at an earlier start. {REMEDY}");
        } else {
            self.save_known(self.text.clone()).await;
        }
        self.save_known_files(&node).await;
    }

    /// Returns once the node serves, with the edit or without it.
    async fn deploy(&mut self, node: &Node) {
        set_unapplied(true);
        let refusal = tokio::select! {
            refusal = self.apply(node) => refusal,
            never = self.serve_meanwhile(node) => match never {},
        };
        match refusal {
            None => self.save_known(self.text.clone()).await,
            Some(refusal) => {
                tracing::error!(
                    "this node serves the active policy, because its edited policy file was \
                     refused: {refusal}. {REMEDY}"
                );
                self.history.save_refused(self.text.clone()).await;
            }
        }
        node.admit_clients(node.version()).await;
    }

    /// Returns `None` once the cluster has the edit, or the reason for a refusal that the node can
    /// serve with. After any other refusal, it tries again under each new policy.
    async fn apply(&self, node: &Node) -> Option<String> {
        let gate = &node.context.client_gate;
        loop {
            let seen = node.version();
            let refusal = match self.attempt(node).await {
                Ok(refusal) => refusal?,
                Err(error) if error.is_transient() => {
                    if !gate.is_open() {
                        gate.close(format!("{APPLYING}: {error}"));
                    }
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => error.to_string(),
            };
            match self.classify(&self.text, node).await {
                Ok(FileState::Known) => return None,
                Ok(FileState::Edited | FileState::Reverted) => return Some(refusal),
                Ok(FileState::Restricting) => {
                    gate.close(format!(
                        "its policy file removes access or turns protection on, and was refused: \
                         {refusal}. {REMEDY}"
                    ));
                    node.next_policy(seen).await;
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Like [`Edit::attempt`], but applies an earlier version only for its restriction.
    async fn attempt(&self, node: &Node) -> Result<Option<String>, ApplyError> {
        // The node's own copy may be so old that a file which returns to it looks applied.
        latest_metadata(&node.backend, Instant::now() + LOOK_TIMEOUT).await?;
        match self.classify(&self.text, node).await? {
            FileState::Known => return Ok(None),
            FileState::Reverted => return Ok(Some("it equals an earlier version".to_owned())),
            FileState::Edited | FileState::Restricting => {}
        }
        let edit = Edit { previous: self.history.deployed(), wanted: &self.text };
        edit.attempt(&node.backend, &node.context, Instant::now() + TIMEOUT).await
    }

    /// An edit may have to wait for a majority, a shard or an upgrade. Lets clients in during that
    /// wait, whenever the policy that the node has lacks no restriction.
    async fn serve_meanwhile(&self, node: &Node) -> Infallible {
        sleep(STARTUP_DELAY_MAX).await;
        let gate = &node.context.client_gate;
        loop {
            let seen = node.version();
            match self.classify(&self.text, node).await {
                Ok(FileState::Restricting) if gate.is_open() => gate.close(APPLYING.to_owned()),
                Ok(FileState::Restricting) => {}
                Ok(_) => node.admit_clients(seen).await,
                Err(_) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            node.next_policy(seen).await;
        }
    }

    /// Saves each file that the cluster knows, whether it arrives before or after `policy apply`.
    /// The next edit starts from that text, and must not seem to undo somebody else's change. Nor
    /// must the file itself, once the history has dropped its version.
    async fn save_known_files(&mut self, node: &Node) -> Infallible {
        let mut examined = None;
        loop {
            let revision = self.revision(node).await;
            let seen = revision.version;
            if examined.as_ref() != Some(&revision) && self.save_if_known(node).await.is_ok() {
                examined = Some(revision);
            }
            drop(timeout(FILE_POLL, node.next_policy(seen)).await);
        }
    }

    async fn save_if_known(&mut self, node: &Node) -> Result<(), SubmitError> {
        let path = self.path.clone();
        let Ok(Some(text)) = spawn_blocking(move || read_text(&path).ok()).await else {
            return Ok(());
        };
        let is_saved = text == self.history.deployed() && !self.history.has_refusal();
        if !is_saved && self.classify(&text, node).await? == FileState::Known {
            self.save_known(text).await;
        }
        Ok(())
    }

    async fn save_known(&mut self, text: String) {
        self.history.save_known(text).await;
        set_unapplied(false);
    }

    async fn classify(&self, text: &str, node: &Node) -> Result<FileState, SubmitError> {
        self.history.classify(text, &node.backend, &node.context.folder).await
    }

    async fn revision(&self, node: &Node) -> Revision {
        let path = self.path.clone();
        let modified = spawn_blocking(move || fs::metadata(path).ok()?.modified().ok()).await;
        Revision { version: node.version(), modified: modified.ok().flatten() }
    }
}

impl Node {
    fn version(&self) -> u64 {
        version(&self.backend.meta().borrow())
    }

    /// Waits for a policy other than version `seen`, which never comes once the node has stopped.
    async fn next_policy(&self, seen: u64) {
        let mut metadata = self.backend.meta();
        let has_stopped = metadata.wait_for(|metadata| version(metadata) != seen).await.is_err();
        if has_stopped {
            pending::<()>().await;
        }
    }

    /// Opens the gate once every listener serves policy `version` or a later one.
    async fn admit_clients(&self, version: u64) {
        for mut listener in self.listeners.iter().cloned() {
            drop(listener.wait_for(|loaded| *loaded >= version).await);
        }
        self.context.client_gate.open();
    }
}

fn version(metadata: &Meta) -> u64 {
    metadata.policy.as_ref().map_or(0, |policy| policy.version)
}

fn set_unapplied(is_unapplied: bool) {
    metrics::gauge!(POLICY_FILE_UNAPPLIED).set(u8::from(is_unapplied));
}
