//! What a process knows about an operation that resumes, and shares through the cluster metadata.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};

use protocol::RecordName;
use protocol::execution::resend::OperationState;
use protocol::journal::{Access, Database, Expectation, Marker, Miss, Progress, is_success};

use super::databases::Databases;
use super::{ABSENT, MISSING, REFUSED, responses};
use crate::store::Store;

/// The pause between writes, which would never end if only some replicas had a journal.
const WRITE_PAUSE: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between log lines about a missing journal, which every request may meet.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// The listed operations. They outlive policy changes, and the gateway shares them with the API.
static OPERATIONS: RwLock<BTreeMap<String, Arc<ResumingOperation>>> = RwLock::new(BTreeMap::new());

pub(crate) struct ResumingOperation {
    name: String,
    local: Mutex<Local>,
    pub(super) databases: Databases,
}

#[derive(Default)]
struct Local {
    state: OperationState,
    /// Whether the handler keeps a journal, until the metadata shows that too.
    unwritten: Option<bool>,
    is_writing: bool,
    logged_at: Option<Instant>,
}

impl ResumingOperation {
    pub(crate) fn named(name: &str) -> Arc<Self> {
        let known = OPERATIONS.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned();
        known.unwrap_or_else(|| {
            let new = Arc::new(Self {
                name: name.to_owned(),
                local: Mutex::default(),
                databases: Databases::new(),
            });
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

    /// Keeps resuming suspended after a rename, which gives the handler no journal.
    pub(super) fn inherit_suspension(self: &Arc<Self>, store: &Store, former_names: &[String]) {
        let was_suspended = former_names.iter().any(|name| store.has_journal(name) == Some(false));
        if was_suspended && self.with_state(store, |state| state.has_journal.is_none()) {
            self.note_journal(store, false);
        }
    }

    /// Counts the response to an attempt at the record `name`, and learns from it. A wrong database
    /// in `progress` gets what the metadata says about it.
    pub(crate) fn observe(
        self: &Arc<Self>,
        store: &Store,
        name: &RecordName,
        expected: &Expectation,
        progress: &mut Progress,
    ) {
        if let Progress::Missed(Miss::WrongDatabase { database, .. }) = progress {
            self.databases.set_hint(name.tenant().unwrap_or_default(), &database.id);
        }
        self.observe_search(store, name, expected, progress);
    }

    /// Like [`Self::observe`], for a replica that new requests would not reach.
    pub(crate) fn observe_search(
        self: &Arc<Self>,
        store: &Store,
        name: &RecordName,
        expected: &Expectation,
        progress: &mut Progress,
    ) {
        if let Some(label) = label(progress) {
            responses(&self.name, label).increment(1);
        }
        if let Progress::Missed(Miss::WrongDatabase { database, .. }) = progress {
            let described = store.database(&database.id, &self.name, name);
            *database = Database { has_journal: database.has_journal, ..described };
        }
        let Some(pin) = &expected.database else { return };
        if progress.marker().is_some() {
            self.databases.note_use(store, pin);
            self.note_journal(store, true);
        } else if disproves_declaration(expected, progress) {
            self.note_journal(store, false);
        } else {
            self.log_missing_journal(store, progress);
        }
    }

    fn log_missing_journal(&self, store: &Store, progress: &Progress) {
        let cause = match progress {
            Progress::Unjournaled => {
                "it succeeded without a marker, so code without the journal has run it once; \
                 check the application's version, and for a proxy that drops Idempotency-Journal"
            }
            Progress::Missed(Miss::Refused) => {
                "the library refused it; see the application's log, and upgrade a library of 0.6.0"
            }
            Progress::Missed(Miss::UnmarkedRejection(_)) => {
                "the API rejected it without a marker; check for code without the library, and \
                 for a proxy that blocks /.oncegate or drops Idempotency-Journal"
            }
            Progress::Missed(Miss::UnmarkedSuccess(_)) => {
                "it succeeded without a marker, and waits for an operator; check for a catch-all \
                 route, and for a proxy that drops Idempotency-Journal"
            }
            _ => return,
        };
        let mut local = self.lock(store);
        if local.logged_at.is_none_or(|at| at.elapsed() >= LOG_PAUSE) {
            local.logged_at = Some(Instant::now());
            drop(local);
            tracing::error!(operation = self.name, "a request requires a journal, but {cause}");
        }
    }

    /// Suspends or continues the resuming of requests that old code could repeat.
    fn note_journal(self: &Arc<Self>, store: &Store, has_journal: bool) {
        let operation = &self.name;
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

/// Whether code without the journal has served an operation with `journal = "always"`.
fn disproves_declaration(expected: &Expectation, progress: &Progress) -> bool {
    let is_unmarked_success = match progress {
        Progress::Missed(Miss::UnmarkedSuccess(status)) => is_success(*status),
        other => *other == Progress::Unjournaled,
    };
    is_unmarked_success && expected.access == Access::Always
}

/// The `marker` label under which a response is counted, if it is.
fn label(progress: &Progress) -> Option<&'static str> {
    match progress {
        Progress::Unjournaled | Progress::Missed(Miss::UnmarkedSuccess(_)) => Some(MISSING),
        Progress::Missed(Miss::Refused | Miss::UnmarkedRejection(_)) => Some(REFUSED),
        Progress::Missed(Miss::Answered | Miss::NotBegun(_)) => Some("not-begun"),
        Progress::Missed(Miss::Absent) => Some(ABSENT),
        Progress::Missed(Miss::WrongDatabase { .. }) => Some("wrong-database"),
        Progress::Missed(Miss::LostRejection(_)) => Some(Marker::Complete.name()),
        Progress::Missed(Miss::Unstarted) => Some(Marker::Incomplete.name()),
        _ => progress.marker().map(Marker::name),
    }
}
