//! What a process knows about an operation that resumes, and shares through the cluster metadata.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};

use protocol::internal::execution::resend::OperationState;
use protocol::internal::journal::{Marker, Progress};

use super::{MISSING, responses};
use crate::service::backend::Store;

/// The pause between writes, which would never end if only some replicas had a journal.
const WRITE_PAUSE: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The listed operations. They outlive policy changes, and the gateway shares them with the API.
static OPERATIONS: RwLock<BTreeMap<String, Arc<ResumingOperation>>> = RwLock::new(BTreeMap::new());

pub(crate) struct ResumingOperation {
    name: String,
    local: Mutex<Local>,
}

#[derive(Default)]
struct Local {
    state: OperationState,
    /// Whether the handler keeps a journal, until the metadata shows that too.
    unwritten: Option<bool>,
    is_writing: bool,
}

impl ResumingOperation {
    pub(crate) fn named(name: &str) -> Arc<Self> {
        let known = OPERATIONS.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned();
        known.unwrap_or_else(|| {
            let new = Arc::new(Self { name: name.to_owned(), local: Mutex::default() });
            let mut all = OPERATIONS.write().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(all.entry(name.to_owned()).or_insert(new))
        })
    }

    pub(crate) fn with_state<T>(
        &self,
        store: &Store,
        f: impl FnOnce(&mut OperationState) -> T,
    ) -> T {
        f(&mut self.lock(store).state)
    }

    /// Counts a handler's response, and suspends or continues resuming.
    pub(crate) fn observe(self: &Arc<Self>, store: &Store, progress: &Progress) {
        let missing = (*progress == Progress::Unjournaled).then_some(MISSING);
        let Some(marker) = progress.marker().map(Marker::name).or(missing) else { return };
        let (operation, has_journal) = (&self.name, marker != MISSING);
        responses(operation, marker).increment(1);
        let mut local = self.lock(store);
        if local.state.has_journal == Some(has_journal) {
            return;
        }
        local.unwritten = Some(has_journal);
        if !local.is_writing {
            local.is_writing = true;
            tokio::spawn(Arc::clone(self).write(store.clone()));
        }
        drop(local);
        if has_journal {
            tracing::info!(operation, "the handler keeps a journal; its requests resume");
        } else {
            tracing::error!(
                operation,
                "a success had no Idempotency-Journal header; resuming stops"
            );
        }
    }

    /// Writes to the metadata until it is up to date. The write is safe to repeat.
    async fn write(self: Arc<Self>, store: Store) {
        let next = || {
            let mut local = self.lock(&store);
            local.is_writing = local.unwritten.is_some();
            local.unwritten
        };
        while let Some(has_journal) = next() {
            if store.note_journal(&self.name, has_journal, Instant::now() + WRITE_TIMEOUT).await {
                self.lock(&store).unwritten.take_if(|it| *it == has_journal);
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    fn lock(&self, store: &Store) -> MutexGuard<'_, Local> {
        let mut local = self.local.lock().unwrap_or_else(PoisonError::into_inner);
        local.state.has_journal = local.unwritten.or_else(|| store.has_journal(&self.name));
        local
    }
}
