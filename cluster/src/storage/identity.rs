//! Data directory ownership and locking.
//!
//! The identity file `node` is written first, so everything else in the directory belongs to the
//! node that it names.
//!
//! The lock is held on the directory itself. Taking it writes nothing, and the operating system
//! releases it when the process exits. A rejected directory is never modified.

mod file;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use self::file::{FILE, TEMPORARY};
use super::disk::{Disk, OsDisk};
use crate::error::StartError;
use crate::storage::failed;
use crate::types::NodeId;

/// Present in an otherwise empty data directory that is the root of a file system.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// The free space required to create a data directory: the first WAL segments, the record store's
/// first flushes and the free-space reserve. An existing directory opens with less, because the
/// node must still serve its records.
const CREATE_BYTES_MIN: u64 = 256 << 20;

/// A data directory, locked until dropped.
pub(crate) struct Directory {
    path: PathBuf,
    disk: Box<dyn Disk>,
    identity: Identity,
    _lock: Option<File>,
}

/// The contents of the identity file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    cluster: String,
    node: NodeId,
    shards: u16,
    instance: [u8; 16],
    formation: Option<Formation>,
    initialised: bool,
}

/// A random ID that distinguishes clusters with the same name.
pub(crate) type ClusterId = [u8; 16];

/// The state agreed by the initial members at bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Formation {
    pub(crate) cluster: ClusterId,
    /// The initial members and the instance IDs of their data directories.
    pub(crate) members: BTreeMap<NodeId, [u8; 16]>,
}

impl Directory {
    /// Opens and locks the data directory of `node`. If it is missing or empty, initializes it with
    /// the ID `instance`.
    ///
    /// # Errors
    /// See [`StartError`]: `InUse`, `ForeignDirectory`, `Damaged`, `DiskFull`, `Io`. Nothing is
    /// written unless the directory is missing, empty or owned by this node.
    pub(crate) fn open(
        path: &Path,
        cluster: &str,
        node: NodeId,
        shards: u16,
        instance: [u8; 16],
    ) -> Result<Self, StartError> {
        Self::open_on(Box::new(OsDisk), path, Identity::fresh(cluster, node, shards, instance))
    }

    /// Like [`Directory::open`], on an in-memory disk and without locking.
    #[cfg(feature = "testing")]
    pub(crate) fn simulated(
        disk: Box<dyn Disk>,
        path: &Path,
        cluster: &str,
        node: NodeId,
        shards: u16,
        instance: [u8; 16],
    ) -> Result<Self, StartError> {
        let fresh = Identity::fresh(cluster, node, shards, instance);
        disk.create_dir(path).map_err(failed("create directory", path))?;
        let identity = match disk.read(&path.join(FILE)) {
            Ok(bytes) => {
                let found = file::decode(&bytes).map_err(|error| error.refusal(path))?;
                found.check(path, &fresh)?;
                found
            }
            Err(_) => {
                file::replace(&*disk, path, &fresh)?;
                fresh
            }
        };
        Ok(Self { path: path.to_path_buf(), disk, identity, _lock: None })
    }

    /// Opens the directory of the node that `fresh` describes, through `disk`.
    fn open_on(disk: Box<dyn Disk>, path: &Path, fresh: Identity) -> Result<Self, StartError> {
        if !path.exists() {
            check_capacity(path)?;
            disk.create_dir(path).map_err(failed("create directory", path))?;
        }
        let lock = lock(path)?;
        let identity_file = path.join(FILE);
        let identity = match fs::read(&identity_file) {
            Ok(bytes) => {
                let found = file::decode(&bytes).map_err(|error| error.refusal(path))?;
                found.check(path, &fresh)?;
                found
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                check_unused(path)?;
                check_capacity(path)?;
                file::replace(&*disk, path, &fresh)?;
                fresh
            }
            Err(error) => return Err(failed("read", &identity_file)(error)),
        };
        Ok(Self { path: path.to_path_buf(), disk, identity, _lock: Some(lock) })
    }

    /// The shard count that this directory was created with.
    pub(crate) fn shards(&self) -> u16 {
        self.identity.shards
    }

    /// Checks the configured shard count of a cluster whose shard sets have never changed.
    pub(crate) fn check_shards(&self, configured: u16) -> Result<(), StartError> {
        let shards = self.shards();
        if shards == configured {
            return Ok(());
        }
        Err(StartError::ForeignDirectory {
            dir: self.path.clone(),
            found: format!("it was created with {shards} shards"),
            remedy: format!(
                "set shards = {shards} and change the count with `oncegate cluster reshard`, or \
                 empty the directory if this node never joined the cluster"
            ),
        })
    }

    /// The unique ID of this data directory. Recreating the directory changes it.
    pub(crate) fn instance(&self) -> [u8; 16] {
        self.identity.instance
    }

    /// The cluster that this node belongs to; `None` until it bootstraps or joins.
    pub(crate) fn formation(&self) -> Option<&Formation> {
        self.identity.formation.as_ref()
    }

    /// Whether the node may start with an empty WAL. A cluster member must not, because it would
    /// lose its votes.
    pub(crate) fn may_create_log(&self) -> bool {
        self.formation().is_none()
    }

    /// Durably records the cluster that this node belongs to.
    ///
    /// # Errors
    /// `ForeignDirectory` if it already belongs to a different one; `Io` if the write fails.
    pub(crate) fn set_formation(&mut self, formation: Formation) -> Result<(), StartError> {
        match &self.identity.formation {
            Some(known) if *known == formation => Ok(()),
            Some(_) => Err(StartError::ForeignDirectory {
                dir: self.path.clone(),
                found: "it belongs to a different bootstrap of this cluster".to_owned(),
                remedy: "bootstrap again with an empty data_dir on every initial member".to_owned(),
            }),
            None => self.set(Identity { formation: Some(formation), ..self.identity.clone() }),
        }
    }

    /// Whether this node has finished its part in initializing the shards.
    pub(crate) fn is_initialised(&self) -> bool {
        self.identity.initialised
    }

    /// Durably records that shard initialization is complete.
    ///
    /// # Errors
    /// `Io` if the write fails.
    pub(crate) fn set_initialised(&mut self) -> Result<(), StartError> {
        self.set(Identity { initialised: true, ..self.identity.clone() })
    }

    fn set(&mut self, identity: Identity) -> Result<(), StartError> {
        file::replace(&*self.disk, &self.path, &identity)?;
        self.identity = identity;
        Ok(())
    }
}

impl Identity {
    /// The identity of a new directory.
    fn fresh(cluster: &str, node: NodeId, shards: u16, instance: [u8; 16]) -> Self {
        let cluster = cluster.to_owned();
        Self { cluster, node, shards, instance, formation: None, initialised: false }
    }

    /// Checks the stored identity against `expected`, which comes from the configuration.
    fn check(&self, path: &Path, expected: &Self) -> Result<(), StartError> {
        let (found, remedy) = if self.cluster != expected.cluster {
            (
                format!("it belongs to cluster {:?}", self.cluster),
                format!(
                    "this is cluster {:?}: correct [cluster] name or use another data_dir",
                    expected.cluster
                ),
            )
        } else if self.node != expected.node {
            (
                format!("it belongs to node {}", self.node),
                format!(
                    "this is node {}: correct [node] id or use another data_dir",
                    expected.node
                ),
            )
        } else {
            return Ok(());
        };
        Err(StartError::ForeignDirectory { dir: path.to_path_buf(), found, remedy })
    }
}

fn lock(path: &Path) -> Result<File, StartError> {
    let directory = File::open(path).map_err(failed("open", path))?;
    if !directory.metadata().map_err(failed("read metadata", path))?.is_dir() {
        return Err(StartError::ForeignDirectory {
            dir: path.to_path_buf(),
            found: "it is not a directory".to_owned(),
            remedy: "set data_dir to a new or empty directory".to_owned(),
        });
    }
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { dir: path.to_path_buf() }),
        Err(TryLockError::Error(error)) => Err(failed("lock", path)(error)),
    }
}

/// Rejects a non-empty directory, ignoring leftovers of an interrupted initialization.
fn check_unused(dir: &Path) -> Result<(), StartError> {
    for entry in fs::read_dir(dir).map_err(failed("list", dir))? {
        let name = entry.map_err(failed("list", dir))?.file_name();
        if ![TEMPORARY, LOST_AND_FOUND].map(OsStr::new).contains(&name.as_os_str()) {
            return Err(StartError::ForeignDirectory {
                dir: dir.to_path_buf(),
                found: format!("it contains {name:?} but no node identity file"),
                remedy: "set data_dir to a new or empty directory".to_owned(),
            });
        }
    }
    Ok(())
}

/// Checks that there is enough free space for a new data directory.
fn check_capacity(dir: &Path) -> Result<(), StartError> {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let free = OsDisk.free_bytes(existing).map_err(failed("read free space", existing))?;
    if free < CREATE_BYTES_MIN {
        return Err(StartError::DiskFull {
            dir: dir.to_path_buf(),
            free,
            needed: CREATE_BYTES_MIN,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
