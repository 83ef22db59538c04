//! Backups in an object store, which are updated at a cost that follows what changed.
//!
//! Each shard, and the audit log, is a list of immutable *parts*. A part holds records as they were
//! when it was read, and a later part overrides an earlier one. Most parts hold the records that
//! changed. A *sweep* adds all records, page by page, while those changes continue to be added;
//! when it ends, every part from before its start is dropped. Sweeps make the first copy, close a
//! gap in the changes, and remove expired and erased records. The newest changes of all shards are
//! in the [`journal`]. A backup continues only in the [`history`] that wrote it.
//!
//! | Object | Content |
//! |---|---|
//! | `index/NUMBER` | The lists of parts. The highest number is the backup, and a writer commits by creating the next one, which fails if it exists |
//! | `parts/NUMBER-RANDOM` | Records, a journal object, or the policy and the other metadata. `NUMBER` is the index that the writer started from |
//! | `recent` | The number of a recent index, at which a reader starts to list. It is only a hint |
//! | `owner` | The ID of the new cluster that found the location empty, and reserved it |
//! | `probe-RANDOM` | Exists for a moment, to test conditional writes |
//!
//! A restore [downloads](download()) the backup into the format of a backup directory.

mod cleanup;
mod continuous;
mod download;
mod history;
mod index;
mod journal;
mod location;
mod outdated;
mod predecessor;
mod shard_copy;
mod writer;

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use self::continuous::run_continuously;
pub use self::download::{download, download_with_progress};
pub(super) use self::download::{has_writer, note_restore};
#[cfg(feature = "testing")]
pub(crate) use self::index::UntaggedIndex;
#[cfg(feature = "testing")]
pub use self::index::{index_without_proofs, untagged_index};
#[cfg(feature = "testing")]
pub(crate) use self::journal::JournalObject;
pub use self::location::holds_backup;
pub(super) use self::location::probe;
pub use self::outdated::is_in_use;
pub use self::writer::upload;
use super::{BackupError, failed};

/// A bucket, a prefix in one, or a directory. It displays as its location, without credentials.
///
/// Writes are atomic and durable, and every call sees the writes that returned before it.
pub trait ObjectStore: Display + Send + Sync {
    /// Stores an object. With `exclusive`, fails with [`io::ErrorKind::AlreadyExists`] if there is
    /// one of that name.
    fn put(&self, name: String, bytes: Bytes, exclusive: bool) -> BoxFuture<'_, io::Result<()>>;

    /// Reads an object, or fails with [`io::ErrorKind::NotFound`].
    fn get(&self, name: String) -> BoxFuture<'_, io::Result<Bytes>>;

    /// The full names of the objects directly in `folder`, which is empty for the root.
    fn list(&self, folder: &'static str) -> BoxFuture<'_, io::Result<Vec<String>>>;

    /// The names of [`Self::list`] that sort after `name`; `folder` is never the root. A store
    /// should override this if it can skip the other names, including those of deleted objects.
    fn list_after(
        &self,
        folder: &'static str,
        name: String,
    ) -> BoxFuture<'_, io::Result<Vec<String>>> {
        Box::pin(async move {
            Ok(self.list(folder).await?.into_iter().filter(|it| *it > name).collect())
        })
    }

    /// Whether an object exists. A store should override this if it need not read the object.
    fn exists(&self, name: String) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async move {
            match self.get(name).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                read => read.map(|_| true),
            }
        })
    }

    /// Whether [`Self::exists`] costs less than a listing, and sees a new object as soon. On a
    /// network mount it does not, because the kernel remembers that a name was missing.
    fn prefers_lookups(&self) -> bool {
        false
    }

    /// Deletes an object, if it exists.
    fn delete(&self, name: String) -> BoxFuture<'_, io::Result<()>>;
}

/// Names the store that an error is about.
fn store_failed(
    action: &'static str,
    store: &dyn ObjectStore,
) -> impl FnOnce(io::Error) -> BackupError + use<> {
    failed(action, store.to_string().as_ref())
}

fn store_unusable(store: &dyn ObjectStore, why: impl Into<String>) -> BackupError {
    super::unusable(store.to_string().as_ref(), why)
}
