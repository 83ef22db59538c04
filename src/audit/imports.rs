//! Lets the requests of an import share entries, because it may have millions of records.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster::Client;
use tokio::sync::OnceCell;

use super::{AuditError, AuditOutcome, Ending, Entry, OpenEntry};

/// How long an entry accepts further requests.
const WINDOW: Duration = Duration::from_secs(2);

/// What the requests of one entry have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct ImportKey {
    pub(crate) by: String,
    pub(crate) user_id: Option<String>,
    pub(crate) tenant: String,
    pub(crate) reason: Option<String>,
}

/// The entries that accept further requests.
#[derive(Default)]
pub(crate) struct Imports(Arc<Mutex<HashMap<ImportKey, Arc<Batch>>>>);

/// The requests that share an entry. Its outcome is recorded once the last of them has ended.
#[derive(Default)]
pub(crate) struct Batch {
    /// A failure is shared too, so that requests do not queue up to fail in turn.
    entry: OnceCell<Result<OpenEntry, AuditError>>,
    started: AtomicU64,
    imported: AtomicU64,
    refused: AtomicU64,
}

impl Imports {
    /// Returns a batch whose entry is committed. The record must not be imported if this fails.
    pub(crate) async fn join(
        &self,
        client: Option<&Client>,
        key: ImportKey,
    ) -> Result<Arc<Batch>, AuditError> {
        let batch = self.batch(key.clone());
        let begin = || {
            let entry = Entry::new("record.import", &key.by, key.reason.as_deref());
            entry.user_id(key.user_id.as_deref()).tenant(&key.tenant).begin(client)
        };
        batch.entry.get_or_init(begin).await.as_ref().map_err(AuditError::clone)?;
        batch.started.fetch_add(1, Ordering::Relaxed);
        Ok(batch)
    }

    fn batch(&self, key: ImportKey) -> Arc<Batch> {
        let mut open = self.0.lock().expect("no holder panics");
        Arc::clone(open.entry(key).or_insert_with_key(|key| {
            let (open, key) = (Arc::clone(&self.0), key.clone());
            tokio::spawn(async move {
                tokio::time::sleep(WINDOW).await;
                open.lock().expect("no holder panics").remove(&key)
            });
            Arc::default()
        }))
    }
}

impl Batch {
    /// Counts the outcome of one request.
    pub(crate) fn count(&self, outcome: AuditOutcome) {
        let counter = match outcome {
            AuditOutcome::Succeeded => &self.imported,
            AuditOutcome::Failed => &self.refused,
            AuditOutcome::Unknown => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let Some(Ok(entry)) = self.entry.take() else { return };
        let (imported, refused) = (*self.imported.get_mut(), *self.refused.get_mut());
        let unknown = *self.started.get_mut() - imported - refused;
        let ending = match (imported, unknown) {
            (0, 0) => Ending::failed("no record was imported"),
            (_, 0) => Ending::SUCCEEDED,
            _ => Ending::unknown("some records were not confirmed"),
        };
        let entry = entry.detail("imported", imported).detail("refused", refused);
        // There is no runtime once the process is exiting.
        if tokio::runtime::Handle::try_current().is_ok() {
            entry.detail("unknown", unknown).finish_later(ending);
        }
    }
}
