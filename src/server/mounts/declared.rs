//! The file systems that the host is configured to mount.

use std::fs;
use std::path::{Path, PathBuf};

use super::{read, unescape};

/// Where administrators and provisioning tools put mount units.
const UNIT_FOLDERS: [&str; 2] = ["/etc/systemd/system", "/run/systemd/system"];

/// A mount point at or above `path` that `/etc/fstab` or a mount unit declares, but on which
/// nothing is mounted.
pub(crate) fn absent_above(path: &Path) -> Option<PathBuf> {
    // Looking inside triggers an automount.
    drop(fs::read_dir(path));
    let path = resolve(path);
    let mounts = read();
    let is_mounted = |point: &Path| {
        point.parent().is_none() || mounts.iter().any(|it| it.point == point && it.kind != "autofs")
    };

    let mut points = in_fstab(&text_of(Path::new("/etc/fstab")));
    points.extend(in_units());
    points.iter().map(|it| resolve(it)).find(|it| path.starts_with(it) && !is_mounted(it))
}

fn in_fstab(text: &str) -> Vec<PathBuf> {
    let entries = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|line| line.split_whitespace().nth(1));
    points.map(unescape).filter(|point| point.is_absolute()).collect()
}

fn in_units() -> impl Iterator<Item = PathBuf> {
    let files = UNIT_FOLDERS.into_iter().flat_map(fs::read_dir).flatten().flatten();
    files
        .map(|file| file.path())
        .filter(|file| file.extension().is_some_and(|kind| kind == "mount"))
        .filter_map(|file| in_unit(&text_of(&file)))
}

fn in_unit(text: &str) -> Option<PathBuf> {
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    let (_, point) = settings.rfind(|(name, _)| name.trim() == "Where")?;
    Some(point.trim().replace("%%", "%").into())
}

fn text_of(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

/// Follows the links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let below = |base: &Path| {
        let mut resolved = base.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(base).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(below).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_swap_declare_no_mount_point() {
        let fstab = "  #/dev/vda /old ext4\n\n/dev/vdb\t/my\\040keys/ ext4\r\n/dev/vdc none swap";
        assert_eq!(in_fstab(fstab), [Path::new("/my keys")]);
        assert_eq!(in_unit("[Mount]\nWhere = /keys\n#Where=/old\n").unwrap(), Path::new("/keys"));
    }
}
