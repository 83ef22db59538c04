//! Resolves the location argument of the backup commands, and opens the backup there.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::backup::Backup;
use cluster::download_with_progress;
use tempfile::TempDir;

use crate::cli::data_dir::has_node;
use crate::cli::{CliError, progress, variable};
use crate::net::object_storage::{Location, ObjectStorage, Retries};

/// A location, by the format of its backup.
pub(super) enum Target {
    /// One file per shard.
    Files(PathBuf),
    /// The format of a continuous backup.
    Objects(Location),
}

/// A verified backup in a local directory.
pub(super) struct Opened {
    pub(super) backup: Backup,
    _download: Option<TempDir>,
}

impl Target {
    /// The argument is not parsed by clap, whose errors would repeat a secret in it.
    pub(super) fn of(argument: &Path) -> Result<Self, CliError> {
        let invalid = |error| CliError::Message(format!("the backup location {error}"));
        Ok(match Location::parse(argument).map_err(invalid)? {
            Location::Directory(path) if !path.join("index").is_dir() => Self::Files(path),
            location => Self::Objects(location),
        })
    }

    /// The directory that `action` writes to.
    pub(super) fn require_files(&self, action: &str) -> Result<&Path, CliError> {
        match self {
            Self::Files(path) => Ok(path),
            Self::Objects(location) => Err(CliError::Message(format!(
                "{location}: {action} must be a local directory, not that of a continuous backup"
            ))),
        }
    }

    /// Verifies the backup, after downloading it if necessary. Shards may be missing.
    /// `data_dir` is that of the node whose process file the command was given.
    pub(super) fn open(&self, data_dir: Option<&Path>) -> Result<Opened, CliError> {
        let location = match self {
            Self::Objects(location) => location.clone(),
            Self::Files(path) => {
                let backup = progress::spin("verifying", || Backup::open_partial(path))?;
                return Ok(Opened { backup, _download: None });
            }
        };
        let dir = download_folder(data_dir)?;
        let (store, runtime) =
            (Arc::new(ObjectStorage::new(location, Retries::Many)), super::backups::runtime()?);
        let countdown = progress::Countdown::start("downloading");
        let report = |done, total| countdown.set(done, total);
        let backup = runtime.block_on(download_with_progress(store, dir.path(), &report))?;
        Ok(Opened { backup, _download: Some(dir) })
    }
}

/// A private folder in the temporary directory. In a container with a read-only root, only the
/// node's volume can take it.
fn download_folder(data_dir: Option<&Path>) -> Result<TempDir, CliError> {
    let create_in = |parent: &Path| {
        let private = Permissions::from_mode(0o700);
        tempfile::Builder::new().prefix("oncegate-").permissions(private).tempdir_in(parent)
    };
    let temporary = variable("TMPDIR").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);

    create_in(&temporary).or_else(|error| {
        // A node that has yet to start would refuse a directory that is not empty.
        let fallback = data_dir.filter(|dir| has_node(dir)).and_then(|dir| create_in(dir).ok());
        let problem = format!("cannot download to {}: {}", temporary.display(), error.kind());
        let Some(folder) = fallback else {
            return Err(CliError::Message(format!(
                "{problem}; set TMPDIR to a writable directory with room for the backup"
            )));
        };
        eprintln!("note: {problem}; using {}", folder.path().display());
        Ok(folder)
    })
}
