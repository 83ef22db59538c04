//! A directory as an object store whose objects only their owner can read.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use rustix::process::geteuid;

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
        // Creating it would put the backup on the local disk whenever its mount is missing.
        if !root.try_exists()? {
            return Err(io::Error::other("the directory does not exist; create or mount it"));
        }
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

/// Gives an object that root has written, as in a restore, to the user whose backup this is. The
/// nodes could not read it otherwise. If that fails, they report the object themselves.
pub(super) async fn keep_owner(root: &Path, name: String) {
    if !geteuid().is_root() {
        return;
    }
    let root = root.to_owned();
    let hand_over = move || -> io::Result<()> {
        let index = fs::metadata(root.join("index"))?;
        if index.uid() == 0 {
            return Ok(());
        }
        // That user controls the directory, so no link in it is followed.
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let mut entry = OwnedFd::from(File::open(&root)?);
        for part in name.split('/') {
            entry = openat(&entry, part, flags, Mode::empty())?;
            fchown(&entry, Some(index.uid()), Some(index.gid()))?;
        }
        Ok(())
    };
    drop(tokio::task::spawn_blocking(hand_over).await);
}

/// Durably creates a directory.
fn create_private(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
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
        if entry.file_name().to_str().is_some_and(is_unfinished) && age() > Some(ABANDONED_AFTER) {
            drop(fs::remove_file(entry.path()));
        }
    }
}

/// Whether `name` is that of an object, which starts with 20 digits, followed by `#N`.
fn is_unfinished(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    name.get(..20).is_some_and(is_number) && name.rsplit_once('#').is_some_and(|it| is_number(it.1))
}
