//! Node storage: the write-ahead log (WAL), the record store and the identity file. Entries and
//! records are opaque bytes at this layer.
//!
//! # Durability ordering
//!
//! 1. A file is synced before it gets its final name, and its directory is synced before it is
//!    used. Each removal or rename is synced before the next one and before the file is reused.
//! 2. The WAL is the source of truth. A group of changes takes one write and one sync, and is
//!    acknowledged only afterwards. Groups are written one at a time, so a group on disk proves
//!    that all earlier groups were durable.
//! 3. A vote is ordered with the surrounding entries and acknowledged once durable.
//! 4. Truncations and commit positions are ordered too, and become durable with the next group.
//!    Losing the latest ones costs work after a restart but does not affect correctness.
//! 5. Applying an entry does not sync the record store. An entry may be purged only after a durable
//!    checkpoint includes its effect.
//! 6. A failed write or sync is never retried, because it leaves the page cache in an unknown
//!    state. All waiters get the error and the node stops. For the same reason, recovery rewrites
//!    and syncs the last group before anything relies on it.

use std::io;
use std::path::Path;

use crate::error::StartError;

pub(crate) mod disk;
#[cfg(feature = "testing")]
mod formats;
mod frame;
pub(crate) mod identity;
pub(crate) mod log_archive;
pub(crate) mod permissions;
pub(crate) mod records;
pub(crate) mod space;
pub(crate) mod wal;

#[cfg(feature = "testing")]
pub(crate) use self::formats::format;

/// Maps a failed file operation to a startup error.
fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StartError {
    let path = path.to_path_buf();
    move |source| StartError::Io { action, path, source }
}
