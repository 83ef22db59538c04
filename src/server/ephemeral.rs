//! Notices a data directory that the next container, or the next boot, will not find.

use std::path::Path;

use cluster::{Client, EphemeralStorage, report_ephemeral_storage};
use metrics::gauge;

use super::mounts::{self, Mount};
use crate::telemetry::metrics::process::EPHEMERAL_DATA_DIR;

/// The files by which Docker and Podman mark their containers.
const CONTAINER_MARKS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// Names such a directory in the log, the status and a metric. The node may be a trial, or rely on
/// its peers, so it still runs.
pub(crate) fn check(data_dir: &Path, client: &Client) {
    let found = storage(data_dir);
    for kind in EphemeralStorage::ALL {
        gauge!(EPHEMERAL_DATA_DIR, "storage" => kind.name()).set(u8::from(found == Some(kind)));
    }
    if let Some(storage) = found {
        report_ephemeral_storage(client, storage);
        tracing::warn!(
            "the data directory {} is on {}. Keys that are lost with it can execute again; put it \
             on a persistent volume",
            data_dir.display(),
            storage.description()
        );
    }
}

/// What an existing directory is on, unless that lasts.
pub(crate) fn storage(directory: &Path) -> Option<EphemeralStorage> {
    let is_container = CONTAINER_MARKS.iter().any(|mark| Path::new(mark).exists());
    storage_of(&directory.canonicalize().ok()?, &mounts::read(), is_container)
}

fn storage_of(path: &Path, mounts: &[Mount], is_container: bool) -> Option<EphemeralStorage> {
    // Of several mounts at one point, this takes the last, which hides the others.
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    let mount = above.max_by_key(|mount| mount.point.components().count())?;

    // With Btrfs or ZFS, a container's layer looks like any other root file system.
    let is_layered = matches!(mount.kind.as_str(), "overlay" | "aufs" | "fuse.fuse-overlayfs");
    if mount.point == Path::new("/") && (is_layered || is_container) {
        return Some(EphemeralStorage::ContainerLayer);
    }
    matches!(mount.kind.as_str(), "tmpfs" | "ramfs" | "devtmpfs").then_some(EphemeralStorage::Tmpfs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_decides() {
        let mounts = mounts::parse(
            "1 0 0:1 / / rw - overlay overlay rw\n\
             2 1 8:1 /volumes/a /data rw - ext4 /dev/sda rw\n\
             3 1 8:1 /volumes/b /hidden rw - ext4 /dev/sda rw\n\
             4 3 0:2 / /hidden rw - tmpfs tmpfs rw\n",
        );
        let storage = |path| storage_of(Path::new(path), &mounts, false);

        assert_eq!(storage("/data/node"), None);
        assert_eq!(storage("/database"), Some(EphemeralStorage::ContainerLayer));
        assert_eq!(storage("/hidden/node"), Some(EphemeralStorage::Tmpfs));
    }

    #[test]
    fn ordinary_root_is_a_layer_only_in_a_container() {
        let mounts = mounts::parse("1 0 0:1 /subvolumes/a / rw - btrfs /dev/sda rw");
        let storage = |is_container| storage_of(Path::new("/data"), &mounts, is_container);

        assert_eq!(storage(false), None);
        assert_eq!(storage(true), Some(EphemeralStorage::ContainerLayer));
    }
}
