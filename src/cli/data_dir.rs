//! What `oncegate serve --data-dir` keeps beside the node's own directory.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use super::ownership::quoted;
use super::{CliError, hash_key};
use crate::net::text_file;

pub(super) const VARIABLE: &str = "ONCEGATE_DATA_DIR";

/// The node's log and records.
pub(super) const NODE_DATA: &str = "data";
/// The first file that a node's directory gets.
pub(super) const IDENTITY: &str = "node";
/// The settings of the last start, for the commands that take `--config`.
pub(super) const PROCESS_FILE: &str = "oncegate.toml";
pub(super) const ADMIN_TOKEN: &str = "admin.token";
const API_ADDRESS: &str = "api-address";

/// The first line of the process file, which tells it from one that a user wrote.
pub(super) const GENERATED: &str = "# `oncegate serve` rewrites this file at every start.\n";

/// Longer than the graceful shutdown of the process that this one replaces.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
const LOCK_POLL: Duration = Duration::from_millis(50);

/// The directory, locked until it is dropped.
pub(super) struct DataDir {
    root: PathBuf,
    lock: File,
}

impl DataDir {
    /// Creates the directory if necessary, and waits until no other process uses it.
    pub(super) fn open(root: &Path) -> Result<Self, CliError> {
        refuse_unexpanded(root)?;
        let root = std::path::absolute(root).map_err(failed(root))?;
        fs::create_dir_all(&root).map_err(failed(&root))?;
        let dir = Self { lock: File::open(&root).map_err(failed(&root))?, root };
        // Records that this user cannot see must not pass for a new directory.
        let identity = dir.path(NODE_DATA).join(IDENTITY);
        identity.try_exists().map_err(failed(&identity))?;
        dir.refuse_foreign()?;
        let (deadline, mut is_first) = (Instant::now() + LOCK_TIMEOUT, true);
        loop {
            match dir.lock.try_lock() {
                Ok(()) => return Ok(dir),
                Err(TryLockError::Error(error)) => return Err(failed(&dir.root)(error)),
                Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                    return Err(failed(&dir.root)("another process uses it; stop that one first"));
                }
                Err(TryLockError::WouldBlock) => {}
            }
            if std::mem::take(&mut is_first) {
                tracing::warn!("waiting for the process that uses the data directory to stop");
            }
            #[expect(clippy::disallowed_methods, reason = "a blocking lock has no timeout")]
            std::thread::sleep(LOCK_POLL);
        }
    }

    /// Starting empty beside the records of another set-up would execute their keys again.
    fn refuse_foreign(&self) -> Result<(), CliError> {
        let entries = fs::read_dir(&self.root).map_err(failed(&self.root))?;
        let mut folders = entries.flatten().map(|it| it.path()).chain([self.root.clone()]);
        let is_foreign = match self.read(PROCESS_FILE)? {
            Some(text) => !text.starts_with(GENERATED),
            None => self.is_new() && folders.any(|it| has_node(&it)),
        };
        let why = "it belongs to `oncegate dev` or `oncegate serve --config`; keep using that \
                   command, or choose another --data-dir";
        if is_foreign { Err(failed(&self.root)(why)) } else { Ok(()) }
    }

    /// Keeps the lock until the process exits. A successor could otherwise get it while this
    /// process still has the node's own directory open, and would fail.
    pub(super) fn lock_until_exit(&self) -> Result<(), CliError> {
        self.lock.try_clone().map(std::mem::forget).map_err(failed(&self.root))
    }

    /// Whether no node has run here.
    pub(super) fn is_new(&self) -> bool {
        !has_node(&self.path(NODE_DATA))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<String>, CliError> {
        match text_file::read(&self.path(name), usize::MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(failed(&self.path(name))),
        }
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), CliError> {
        replace(&self.path(name), text)
    }

    /// Reads a secret, after generating it if its file is missing or empty.
    pub(super) fn secret(&self, name: &str) -> Result<String, CliError> {
        let stored = self.read(name)?.filter(|it| !it.trim().is_empty());
        let text = stored.unwrap_or_else(|| hash_key::generate() + "\n");
        self.write(name, &text)?;
        Ok(text.trim().to_owned())
    }

    /// Tells [`api_address`] where this process listens.
    pub(super) fn publish_api(&self, mut address: SocketAddr) -> Result<(), CliError> {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        self.write(API_ADDRESS, &address.to_string())
    }
}

/// Replaces a file atomically. An unchanged one is left alone, in case the disk is full.
pub(super) fn replace(path: &Path, text: &str) -> Result<(), CliError> {
    if fs::read(path).is_ok_and(|stored| stored == text.as_bytes()) {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let folder = path.with_file_name(".");
        let mut file = NamedTempFile::new_in(&folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(folder)?.sync_all()
    };
    write().map_err(failed(path))
}

/// Refuses to create a directory whose path was meant for a shell or systemd to expand, as
/// `~/oncegate` or `%S/oncegate` in an environment file is. It would be an empty store, and
/// probably not on the intended disk.
pub(super) fn refuse_unexpanded(path: &Path) -> Result<(), CliError> {
    let is_unexpanded = |folder: &Path| {
        folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(['~', '$', '%']))
    };
    match path.ancestors().any(|folder| is_unexpanded(folder) && !folder.exists()) {
        true => Err(failed(path)("\"~\", \"$\" and \"%\" are not expanded; write the full path")),
        false => Ok(()),
    }
}

/// Refuses a node's directory that has no store. `config` is the node's process file, if any.
pub(super) fn require_prepared(dir: &Path, config: Option<&Path>) -> Result<(), CliError> {
    if dir.join(IDENTITY).try_exists().map_err(failed(dir))? {
        return Ok(());
    }
    let remedy = match config {
        Some(file) => format!("run `oncegate cluster prepare --config {}`", quoted(file)),
        None => "start it once without --require-prepared".to_owned(),
    };
    Err(CliError::Message(format!(
        "the data directory {} is not prepared. Check that its volume is mounted and that the \
         path is right, because an empty store can execute keys again. Only if this node is new, \
         replaces a lost one under a new ID, or awaits a restore, {remedy}",
        dir.display()
    )))
}

/// The `--data-dir` that holds a node's directory, if `serve` has created it there.
pub(super) fn root_of(node_dir: &Path) -> Option<&Path> {
    let root = node_dir.parent().filter(|_| node_dir.ends_with(NODE_DATA))?;
    fs::read_to_string(root.join(PROCESS_FILE)).ok()?.starts_with(GENERATED).then_some(root)
}

/// The API of the node that last ran in `root`.
pub(super) fn api_address(root: &Path) -> Option<String> {
    fs::read_to_string(root.join(API_ADDRESS)).ok()
}

/// Whether `folder` has a node's identity file.
pub(super) fn has_node(folder: &Path) -> bool {
    folder.join(IDENTITY).is_file()
}

pub(super) fn failed<E: Display>(path: &Path) -> impl Fn(E) -> CliError {
    move |error| CliError::Message(format!("{}: {error}", path.display()))
}
