//! Backups in an object store, which are updated at a cost that follows what changed.
//!
//! Each shard, and the audit log, is a list of immutable *parts*. A part holds records as they were
//! when it was read, and a later part overrides an earlier one. Most parts hold the records that
//! changed. A *sweep* adds all records, page by page, while those changes continue to be added;
//! when it ends, every part from before its start is dropped. Sweeps make the first copy, close a
//! gap in the changes, and remove expired and erased records.
//!
//! | Object | Content |
//! |---|---|
//! | `index/NUMBER` | The lists of parts. The highest number is the backup, and a writer commits by creating the next one, which fails if it exists |
//! | `parts/NUMBER-RANDOM` | Records, or the policy and the other metadata. `NUMBER` is the index that the writer started from |
//!
//! A restore [downloads](download()) the backup into the format of a backup directory.

mod continuous;
mod download;
mod index;
mod shard_copy;
mod writer;

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use self::continuous::run_continuously;
pub use self::download::download;
pub(super) use self::download::note_restore;
#[cfg(feature = "testing")]
pub(crate) use self::index::Index;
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
