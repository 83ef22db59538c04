//! Reloads files that are replaced at runtime, such as JWKS files and certificates.
//!
//! Polling runs on a dedicated thread so that a hung file system cannot block requests or the node.
//! If a reload fails, the previous value stays in use.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::watch;
use tokio::time::timeout;

/// Polling interval. Bounds how long a removed key or certificate stays in use.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between reloads triggered by lookup misses, which clients can cause at will.
const FORCED_READ_INTERVAL: Duration = Duration::from_secs(1);

/// How long a lookup waits for a reload before it reports a miss. Normally reached only if the file
/// system hangs.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Files that make up one value.
pub(crate) trait Files: Send + 'static {
    /// The parsed contents.
    type Value: Send + Sync + 'static;
    /// The load error.
    type Error: Display;
    /// Describes the files in log messages.
    const LABEL: &'static str;

    /// The paths to watch.
    fn paths(&self) -> Vec<&Path>;

    /// Reads and parses the files.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    fn read(&self) -> Result<Self::Value, Self::Error>;

    /// Says why a valid value must not replace the working one. The question is repeated at each
    /// poll, because the answer may depend on the time.
    fn objection(&self, _working: &Self::Value, _next: &Self::Value) -> Option<String> {
        None
    }

    /// Logs a value that is now in use. An operator may act on that line at once, so [`Self::read`]
    /// must not write it.
    fn announce(&self, _value: &Self::Value) {}
}

/// The latest valid contents of a set of files. Dropping it stops the polling thread.
#[derive(Debug)]
pub(crate) struct Watched<T> {
    published: watch::Receiver<SharedValue<T>>,
    demand: SyncSender<()>,
}

/// State published by the polling thread.
#[derive(Debug)]
struct SharedValue<T> {
    value: Arc<T>,
    /// Number of completed polls.
    looks: u64,
}

/// Private state of the polling thread.
struct Poller<F> {
    files: F,
    versions: Vec<Option<Version>>,
    read_at: Instant,
    /// Why the files' present contents are not in use, although they are valid.
    objection: Option<String>,
}

/// File metadata used to detect changes.
#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    bytes: u64,
    modified: Option<SystemTime>,
}

impl<T: Send + Sync + 'static> Watched<T> {
    /// Loads the files and starts watching them.
    ///
    /// # Errors
    ///
    /// Fails if the initial load fails.
    pub(crate) fn start<F: Files<Value = T>>(files: F) -> Result<Self, F::Error> {
        let mut poller = Poller::of(files);
        let value = poller.read()?;
        Ok(Self::watch(poller, value))
    }

    /// Like [`Self::start`], but uses the default value until the files are valid.
    pub(crate) fn start_lenient<F: Files<Value = T>>(files: F) -> Self
    where
        T: Default,
    {
        let mut poller = Poller::of(files);
        let value = poller.poll(false).unwrap_or_default();
        Self::watch(poller, value)
    }

    fn watch<F: Files<Value = T>>(poller: Poller<F>, value: Arc<T>) -> Self {
        poller.files.announce(&value);
        let (publish, published) = watch::channel(SharedValue { value, looks: 0 });
        let (demand, demanded) = sync_channel(1);
        let run = move || run(poller, &demanded, &publish);
        if let Err(error) = thread::Builder::new().name("files".to_owned()).spawn(run) {
            tracing::error!(%error, "cannot start the file watcher; {} will not reload", F::LABEL);
        }
        Self { published, demand }
    }

    /// The current value.
    pub(crate) fn value(&self) -> Arc<T> {
        Arc::clone(&self.published.borrow().value)
    }

    /// Applies `find` to the current value. On a miss, polls once more and retries, in case the
    /// entry was just added.
    pub(crate) async fn find<U>(&self, find: impl Fn(&T) -> Option<U>) -> Option<U> {
        let (found, looks) = {
            let published = self.published.borrow();
            (find(&published.value), published.looks)
        };
        // A full channel means that a poll is already requested; it serves this caller too.
        if found.is_some() || self.demand.try_send(()) == Err(TrySendError::Disconnected(())) {
            return found;
        }
        let mut published = self.published.clone();
        let looked = async {
            let _ = published.wait_for(|published| published.looks > looks).await;
        };
        let _ = timeout(POLL_TIMEOUT, looked).await;
        find(&self.published.borrow().value)
    }
}

impl<F: Files> Poller<F> {
    fn of(files: F) -> Self {
        Self { files, versions: Vec::new(), read_at: Instant::now(), objection: None }
    }

    /// Reloads the files if one changed or a requested reload is due. Returns the new value on
    /// success.
    fn poll(&mut self, demanded: bool) -> Option<Arc<F::Value>> {
        let changed = self.versions() != self.versions;
        let due = demanded && self.read_at.elapsed() >= FORCED_READ_INTERVAL;
        if !changed && !due && self.objection.is_none() {
            return None;
        }
        match self.read() {
            Ok(value) => Some(value),
            Err(error) => {
                // Log once per change.
                if changed {
                    self.report(&error);
                }
                None
            }
        }
    }

    /// Whether `next` may replace `working`. Logs each objection once.
    fn accepts(&mut self, working: &F::Value, next: &F::Value) -> bool {
        let objection = self.files.objection(working, next);
        if let Some(error) = objection.as_ref().filter(|_| objection != self.objection) {
            self.report(error);
        }
        self.objection = objection;
        self.objection.is_none()
    }

    fn report(&self, error: &dyn Display) {
        let (called, files) = (F::LABEL, self.names());
        tracing::error!(files, %error, "cannot load {called}; keeping previous state");
    }

    fn read(&mut self) -> Result<Arc<F::Value>, F::Error> {
        // Record versions first, so that a change during the read triggers another reload.
        self.versions = self.versions();
        self.read_at = Instant::now();
        self.files.read().map(Arc::new)
    }

    /// The paths, for the log.
    fn names(&self) -> String {
        let names: Vec<_> = self.files.paths().into_iter().map(Path::to_string_lossy).collect();
        names.join(", ")
    }

    fn versions(&self) -> Vec<Option<Version>> {
        self.files.paths().into_iter().map(|path| Version::of(path).ok()).collect()
    }
}

impl Version {
    fn of(path: &Path) -> io::Result<Self> {
        let found = fs::metadata(path)?;
        Ok(Self { inode: found.ino(), bytes: found.len(), modified: found.modified().ok() })
    }
}

/// Polls periodically and on demand until the [`Watched`] is dropped.
fn run<F: Files>(
    mut poller: Poller<F>,
    demanded: &Receiver<()>,
    publish: &watch::Sender<SharedValue<F::Value>>,
) {
    loop {
        let demanded = match demanded.recv_timeout(POLL_INTERVAL) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => false,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let working = Arc::clone(&publish.borrow().value);
        let update = poller.poll(demanded).filter(|next| poller.accepts(&working, next));
        drop(working);
        publish.send_modify(|published| {
            published.looks += 1;
            if let Some(value) = &update {
                published.value = Arc::clone(value);
            }
        });
        if let Some(value) = update {
            poller.files.announce(&value);
            tracing::info!(files = poller.names(), "reloaded {}", F::LABEL);
        }
    }
}

#[cfg(test)]
mod tests;
