//! What a process knows about the databases in which an operation keeps its required journals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use crate::store::Store;

/// A tenant without a hint costs one attempt, which runs nothing.
const HINTS_MAX: usize = 10_000;

/// Together, these limit how often applications can make a process change the metadata.
const WRITES_MAX: usize = 4;
const WRITE_PERIOD: Duration = Duration::from_secs(2);

pub(super) struct Databases {
    /// The database that each tenant's requests last met. One tenant's is no guess for another: a
    /// crash under a wrong pin needs an operator, and one under an empty pin does not.
    hints: Mutex<BTreeMap<String, String>>,
    writes: Arc<Semaphore>,
}

impl Databases {
    pub(super) fn new() -> Self {
        Self { hints: Mutex::default(), writes: Arc::new(Semaphore::new(WRITES_MAX)) }
    }

    /// The database to pin for a new request, which may be empty.
    pub(super) fn hint(&self, tenant: &str) -> String {
        let hints = self.hints.lock().unwrap_or_else(PoisonError::into_inner);
        hints.get(tenant).cloned().unwrap_or_default()
    }

    pub(super) fn set_hint(&self, tenant: &str, id: &str) {
        let mut hints = self.hints.lock().unwrap_or_else(PoisonError::into_inner);
        if hints.len() >= HINTS_MAX && !hints.contains_key(tenant) {
            hints.pop_first();
        }
        hints.insert(tenant.to_owned(), id.to_owned());
    }

    /// Tells backups that a request has run in this database. If that fails, a later request does.
    pub(super) fn note_use(&self, store: &Store, id: &str) {
        let Some(client) = store.client() else { return };
        if id.is_empty() || client.has_seen_database(id) {
            return;
        }
        let Ok(permit) = Arc::clone(&self.writes).try_acquire_owned() else { return };

        let client = client.clone();
        let id = id.to_owned();
        tokio::spawn(async move {
            let until = Instant::now() + WRITE_PERIOD;
            if let Err(error) = client.note_database(id, until).await {
                tracing::debug!(%error, "cannot note the database of a journal");
            }
            tokio::time::sleep_until(until.into()).await;
            drop(permit);
        });
    }
}
