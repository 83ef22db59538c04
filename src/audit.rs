//! The audit log: who did what, when and why. Its entries are stored in the metadata group.
//!
//! An entry is committed with the outcome `unknown` before its action is attempted, and is
//! overwritten afterwards. No action can therefore take effect without its entry.

mod entry;
mod imports;
pub(crate) mod retention;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::meta::{AuditId, Refusal};
use cluster::{Certainty, Client, SubmitError};
use protocol::{Millis, Timestamp};
use thiserror::Error;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

pub(crate) use self::entry::{AuditOutcome, Ending, Entry, check_reason};
pub(crate) use self::imports::{ImportKey, Imports};
use crate::problem::Problem;

/// How long an action waits for its entry, and then for its outcome, to be committed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// The same for an action that does not depend on its entry.
const BEST_EFFORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an outcome is retried in the background.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);

const PAUSE: Duration = Duration::from_millis(50);

/// Entries keep their order if the clock is set back by less than this.
const CORRECTION_MAX: Millis = Millis::from_secs(10);

/// Why an action was not attempted.
#[derive(Clone, Debug, Error)]
pub(crate) enum AuditError {
    #[error("the audit log is unavailable, so nothing was changed: {0}")]
    Submit(#[from] SubmitError),
    #[error("the audit log refused the entry, so nothing was changed: {0}")]
    Refused(#[from] Refusal),
}

impl From<AuditError> for Problem {
    fn from(error: AuditError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// The entry of an action in progress. Dropping it leaves the outcome `unknown`.
#[derive(Clone)]
#[must_use]
pub(crate) struct OpenEntry {
    /// `None` if the action is not logged.
    place: Option<(Client, AuditId)>,
    entry: Entry,
    /// How long [`Self::finish`] waits.
    patience: Duration,
}

impl Entry {
    /// Commits the entry. The action must not be attempted if this fails.
    pub(crate) async fn begin(self, client: Option<&Client>) -> Result<OpenEntry, AuditError> {
        let open = self.open(client, WRITE_TIMEOUT);
        let Err(error) = open.write(WRITE_TIMEOUT).await else { return Ok(open) };
        if matches!(&error, AuditError::Submit(it) if it.certainty() == Certainty::Indefinite) {
            // The entry may be committed yet.
            open.finish_later(Ending::failed(&error));
        }
        Err(error)
    }

    /// For an action that may be needed to make the metadata group available again.
    pub(crate) async fn begin_best_effort(self, client: Option<&Client>) -> OpenEntry {
        let open = self.open(client, BEST_EFFORT_TIMEOUT);
        match open.write(BEST_EFFORT_TIMEOUT).await {
            Ok(()) => open,
            Err(_) => OpenEntry { patience: Duration::ZERO, ..open },
        }
    }

    fn open(self, client: Option<&Client>, patience: Duration) -> OpenEntry {
        static LAST: Mutex<Option<AuditId>> = Mutex::new(None);
        let place = client.map(|client| {
            let mut last = LAST.lock().expect("no holder panics");
            let id = next_id(*last, client.time());
            (client.clone(), *last.insert(id))
        });
        OpenEntry { place, entry: self, patience }
    }
}

/// Serial numbers start at random, which keeps the IDs of different processes apart.
fn next_id(last: Option<AuditId>, now: Timestamp) -> AuditId {
    let Some(last) = last else { return AuditId::new(now, rand::random::<u64>() >> 1) };
    let at = if last.at.since(now) < CORRECTION_MAX { now.max(last.at) } else { now };
    AuditId::new(at, last.serial + 1)
}

impl OpenEntry {
    /// Adds a detail, which is stored with the outcome.
    pub(crate) fn detail(self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        Self { entry: self.entry.detail(name, value), ..self }
    }

    /// Records the outcome. If that is slow, it continues in the background.
    pub(crate) async fn finish(self, ending: Ending) {
        drop(timeout(self.patience, self.finish_later(ending)).await);
    }

    /// Records the outcome in the background.
    pub(crate) fn finish_later(mut self, ending: Ending) -> JoinHandle<()> {
        self.entry.end(ending);
        tokio::spawn(async move {
            if let Err(error) = self.write(OUTCOME_TIMEOUT).await {
                let Entry { action, by, log_id, outcome, .. } = &self.entry;
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                let outcome = serde_json::json!(outcome);
                let outcome = outcome.as_str();
                tracing::warn!(action, by, log_id, outcome, cause, "audit outcome not recorded");
            }
        })
    }

    async fn write(&self, within: Duration) -> Result<(), AuditError> {
        let Some((client, id)) = &self.place else { return Ok(()) };
        let (stored, until) = (Bytes::from(self.entry.encode()), Instant::now() + within);
        let mut lost = None;
        loop {
            match Box::pin(client.write_audit(vec![(*id, Some(stored.clone()))], until)).await {
                Ok(written) => return Ok(written.map(drop)?),
                // The client has retried definite errors.
                Err(error) if error.certainty() == Certainty::Definite => {
                    return Err(lost.unwrap_or(error).into());
                }
                Err(error) if Instant::now() + PAUSE >= until => return Err(error.into()),
                Err(error) => lost = Some(error),
            }
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_keep_their_order_unless_the_clock_is_stepped() {
        let at = Timestamp::from_millis;
        let mut last = next_id(None, at(50_000));
        for now in [50_000, 50_000, 49_000, 50_001] {
            let id = next_id(Some(last), at(now));
            assert!(id > last && id.at == at(now.max(50_000)));
            last = id;
        }
        assert_eq!(next_id(Some(last), at(1000)).at, at(1000));
    }
}
