//! A backup location in memory, which some hosts may be unable to reach.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use cluster::backup::ObjectStore;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

/// Lets the requests of two writers interleave.
const LATENCY: Duration = Duration::from_millis(7);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Visitor {
    #[default]
    Cluster,
    FormerHost,
    Checker,
}

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) is_down: bool,
    /// The size of all objects that were ever written.
    pub(super) written: usize,
    /// How many indexes former hosts have committed.
    pub(super) foreign_commits: usize,
}

/// Clones share the contents.
#[derive(Clone, Default)]
pub(super) struct Location {
    pub(super) contents: Arc<Mutex<Contents>>,
    visitor: Visitor,
}

impl Location {
    pub(super) fn seen_by(&self, visitor: Visitor) -> Self {
        Self { visitor, ..self.clone() }
    }

    /// A copy that no writer changes.
    pub(super) fn frozen(&self) -> Self {
        let contents = Contents { is_down: false, ..self.contents.lock().unwrap().clone() };
        Self { contents: Arc::new(Mutex::new(contents)), visitor: Visitor::Checker }
    }

    /// Leaves the backup as a release without proofs of cursors would have written it.
    pub(super) fn remove_proofs(&self) {
        let mut contents = self.contents.lock().unwrap();
        for (_, stored) in
            contents.objects.iter_mut().filter(|(name, _)| name.starts_with("index/"))
        {
            *stored = cluster::testing::index_without_proofs(stored).unwrap();
        }
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.contents.lock().unwrap().is_down = is_down;
    }

    /// The names of the indexes and parts.
    pub(super) fn names(&self) -> Vec<String> {
        let contents = self.contents.lock().unwrap();
        contents.objects.keys().filter(|name| name.contains('/')).cloned().collect()
    }

    fn call<T>(
        &self,
        call: impl FnOnce(&mut Contents) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        Box::pin(async move {
            if self.visitor != Visitor::Checker {
                sleep(LATENCY).await;
            }
            let mut contents = self.contents.lock().unwrap();
            if contents.is_down {
                return Err(io::ErrorKind::TimedOut.into());
            }
            call(&mut contents)
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl ObjectStore for Location {
    fn put(&self, name: String, bytes: Bytes, exclusive: bool) -> BoxFuture<'_, io::Result<()>> {
        let is_foreign_commit = self.visitor == Visitor::FormerHost && name.starts_with("index/");
        self.call(move |contents| {
            if exclusive && contents.objects.contains_key(&name) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            contents.written += bytes.len();
            contents.foreign_commits += usize::from(is_foreign_commit);
            contents.objects.insert(name, bytes);
            Ok(())
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, io::Result<Bytes>> {
        self.call(move |contents| {
            contents.objects.get(&name).cloned().ok_or(io::ErrorKind::NotFound.into())
        })
    }

    fn list(&self, folder: &'static str) -> BoxFuture<'_, io::Result<Vec<String>>> {
        let is_in = move |name: &&String| name.rsplit_once('/').map_or("", |it| it.0) == folder;
        self.call(move |contents| Ok(contents.objects.keys().filter(is_in).cloned().collect()))
    }

    fn delete(&self, name: String) -> BoxFuture<'_, io::Result<()>> {
        self.call(move |contents| {
            contents.objects.remove(&name);
            Ok(())
        })
    }
}
