//! A directory as an object store that only its owner can read.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

/// The age at which an unfinished file is taken to be left over from a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// What a store is opened for.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// Reading or deleting an object.
    Existing,
    Write,
    List,
}

/// Opens the store in `root` for one call on the object or folder `name`.
pub(super) async fn open(
    root: &Path,
    name: &str,
    access: Access,
) -> io::Result<Arc<dyn ObjectStore>> {
    let (root, target) = (std::path::absolute(root)?, name.to_owned());
    let open = move || -> io::Result<Arc<dyn ObjectStore>> {
        create_private(&root)?;
        match (access, target.split_once('/')) {
            // The root may be a mount that others can read.
            (Access::Write, Some((folder, _))) => create_private(&root.join(folder))?,
            (Access::List, _) if !target.is_empty() => remove_abandoned(&root.join(target)),
            _ => {}
        }
        let store = LocalFileSystem::new_with_prefix(root).map_err(super::io_error)?;
        Ok(Arc::new(store.with_fsync(true)))
    };
    tokio::task::spawn_blocking(open).await?
}

/// Durably creates a directory and its missing parents.
fn create_private(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    create_private(parent)?;
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if !directory.is_dir() => Err(io::ErrorKind::NotADirectory.into()),
        _ => File::open(parent)?.sync_all(),
    }
}

/// The store writes `NAME#N` before `NAME` and never lists such files, so nothing else would remove
/// the responses in them. Failures are left for the next listing.
fn remove_abandoned(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().as_encoded_bytes().contains(&b'#') && age() > Some(ABANDONED_AFTER) {
            drop(fs::remove_file(entry.path()));
        }
    }
}
