//! Records the length and digest of a response body that was streamed instead of stored.
//!
//! A marker (the response without its body) is durable before streaming starts. The summary is
//! added on a best-effort basis when the body ends; a failure leaves the marker unchanged.

use std::time::{Duration, Instant};

use protocol::command::Grant;
use protocol::response::{BodySummary, StoredBody, StoredResponse};
use protocol::{Command, Outcome, RecordName};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;

use crate::store::Store;

/// How long to retry: enough for a brief outage. Giving up loses only the summary.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Delay between retries.
const PAUSE: Duration = Duration::from_millis(500);

/// Computes the length and digest of a streamed body.
#[derive(Default)]
pub(crate) struct BodyDigester {
    bytes: u64,
    digest: Sha256,
    sender: Option<oneshot::Sender<BodySummary>>,
}

impl BodyDigester {
    /// Returns a receiver for the summary. It fails if the body does not complete.
    pub(crate) fn measure(&mut self) -> oneshot::Receiver<BodySummary> {
        let (sender, measure) = oneshot::channel();
        self.sender = Some(sender);
        measure
    }

    pub(crate) fn add(&mut self, data: &[u8]) {
        self.bytes += data.len() as u64;
        self.digest.update(data);
    }

    /// Publishes the summary of a complete body.
    pub(crate) fn finish(&mut self) {
        if let Some(sender) = self.sender.take() {
            let sha256 = std::mem::take(&mut self.digest).finalize().into();
            // The receiver may have been dropped.
            let _ = sender.send(BodySummary { bytes: self.bytes, sha256 });
        }
    }
}

/// Waits for the body summary and adds it to the stored `marker`.
pub(crate) async fn record(
    backend: Store,
    name: RecordName,
    grant: Grant,
    marker: StoredResponse,
    measure: oneshot::Receiver<BodySummary>,
) {
    let Ok(measure) = measure.await else { return };
    let response = StoredResponse { body: StoredBody::Measured(measure), ..marker };
    let command = Command::Complete { name, grant, response };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match backend.submit(command.clone(), deadline).await {
            Ok(decided) => {
                if decided.outcome != Outcome::Completed {
                    tracing::debug!("record changed; response digest not stored");
                }
                return;
            }
            Err(error) if error.is_lasting() => return,
            // Safe to retry even after an indefinite error: the completion is idempotent.
            Err(error) => tracing::debug!(%error, "failed to store the response digest"),
        }
        if Instant::now() + PAUSE >= deadline {
            tracing::warn!("timed out storing the length and digest of a streamed response");
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
