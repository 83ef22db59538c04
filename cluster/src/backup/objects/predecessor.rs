//! Watches whether the cluster whose backup a new cluster has found is still running.
//!
//! A removed node that starts on an empty disk founds a cluster of its own, and no member dials it
//! any more. Only the backup shows that its clients are served elsewhere.

use std::time::{Duration, Instant};

use protocol::Timestamp;
use tokio::time::{sleep, timeout};

use super::ObjectStore;
use super::download::has_writer;
use super::index::Index;
use super::writer::IDLE_INTERVAL;
use crate::client::Client;
use crate::clock;
use crate::control::status::Predecessor;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A store that takes longer shows no sign of life.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a running cluster may leave its backup unchanged before it is prompted again.
const PROMPT_INTERVAL: Duration = Duration::from_secs(15);

/// Even an idle cluster that is not prompted writes within this time.
const SILENCE_MAX: Duration = IDLE_INTERVAL.saturating_add(STORE_TIMEOUT);

/// Keeps the [`Predecessor`] up to date for as long as the cluster awaits a restore.
pub(super) async fn watch(client: &Client, store: &dyn ObjectStore) {
    drop(client.meta().wait_for(|metadata| metadata.version > 0).await);
    let status = &client.control().status;

    // Prompting takes a write. Other nodes may be meant for a drill, which must only read.
    let prompt_at = (status.predecessor() == Predecessor::Suspected).then(clock::now);
    let mut watch = Watch { may_prompt: prompt_at.is_some(), prompt_at, ..Watch::default() };

    while status.awaits_restore() {
        // The continuous backup reports a store that fails.
        let _ = timeout(STORE_TIMEOUT, watch.poll(store)).await;
        let is_running = watch.changed_at.is_some_and(|at| clock::now() < at + SILENCE_MAX);
        status.set_predecessor(if is_running { Predecessor::Running } else { Predecessor::Silent });
        sleep(POLL_INTERVAL).await;
    }
}

#[derive(Default)]
struct Watch {
    /// The time that identifies the newest backup. It is compared with no clock.
    newest: Option<Timestamp>,
    /// When that was last seen to change.
    changed_at: Option<Instant>,
    may_prompt: bool,
    /// When to make an idle writer show itself.
    prompt_at: Option<Instant>,
}

impl Watch {
    async fn poll(&mut self, store: &dyn ObjectStore) {
        let Ok(Some((_, index, _))) = Index::newest(store).await else { return };
        if self.newest.replace(index.at).is_some_and(|earlier| earlier != index.at) {
            self.note_change();
        }

        if self.prompt_at.take_if(|at| *at <= clock::now()).is_some() {
            match has_writer(store, index.at).await {
                Ok(true) => self.note_change(),
                Ok(false) => self.changed_at = None,
                Err(error) => tracing::debug!(%error, "cannot prompt the writer of the backup"),
            }
        }
    }

    fn note_change(&mut self) {
        self.changed_at = Some(clock::now());
        self.prompt_at = self.may_prompt.then(|| clock::now() + PROMPT_INTERVAL);
    }
}
