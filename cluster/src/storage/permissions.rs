//! Restricts existing data files to their owner.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The permission bits of the group and of other users.
const SHARED: u32 = 0o077;

/// What a node writes in its data directory. Anything else there belongs to the operator.
const ENTRIES: [&str; 7] =
    ["node", "clock", "peers", "wal", "records", "deployed-policy.toml", "refused-policy.toml"];

/// Makes a node's files private, including those written by earlier releases or copied from
/// another machine. A failure is not fatal: the files may belong to another user.
pub(crate) fn restrict(data_dir: &Path) {
    for path in ENTRIES.map(|name| data_dir.join(name)) {
        if let Err(error) = restrict_tree(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "cannot make data files private");
        }
    }
}

fn restrict_tree(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    let mode = metadata.permissions().mode();
    if mode & SHARED != 0 {
        fs::set_permissions(path, Permissions::from_mode(mode & !SHARED))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_symlink() {
                restrict_tree(&entry.path())?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricts_every_file_of_the_node_and_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["node", "clock", "peers", "wal/1", "records/tables/1", "notes.txt"];
        let paths = files.map(|name| dir.path().join(name));
        for path in &paths {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
            fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
        }

        restrict(dir.path());

        let modes = paths.map(|path| path.metadata().unwrap().permissions().mode() & 0o777);
        assert_eq!(modes, [0o600, 0o600, 0o600, 0o600, 0o600, 0o644]);
    }
}
