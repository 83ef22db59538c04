//! The settings that fit the systemd unit to a node's directories.

use std::path::{Component, Path, PathBuf};

use serde_json::json;

/// A drop-in for the node that keeps its store in `data_dir`, and may write to `writable`.
pub(super) fn directories(data_dir: &Path, writable: &[PathBuf]) -> String {
    let allow = |path: &PathBuf| format!("ReadWritePaths={}\n", quoted("-", path));
    let allowed: String = writable.iter().map(allow).collect();

    // No host boots without /var, so that cannot be late.
    let volumes = data_dir.ancestors().filter(|point| !Path::new("/var/lib").starts_with(point));
    let mounts: Vec<_> = volumes.map(mount_unit).collect();

    format!(
        "# This node's directories, from `oncegate cluster init`.\n\
         [Unit]\nRequiresMountsFor={}\n\n\
         [Service]\n{allowed}\n\
         [Install]\nWantedBy={}\n",
        quoted("", data_dir),
        mounts.join(" ")
    )
}

fn quoted(prefix: &str, path: &Path) -> String {
    json!(format!("{prefix}{}", path.display())).to_string().replace('%', "%%")
}

/// The name that `systemd-escape --path --suffix=mount` gives.
fn mount_unit(point: &Path) -> String {
    let relative: PathBuf = point.components().filter(|it| *it != Component::RootDir).collect();
    let escape = |(at, byte): (usize, u8)| match char::from(byte) {
        '/' => "-".to_owned(),
        '.' if at > 0 => ".".to_owned(),
        plain @ ('a'..='z' | 'A'..='Z' | '0'..='9' | ':' | '_') => plain.to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let name: String = relative.to_string_lossy().bytes().enumerate().map(escape).collect();
    name + ".mount"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_volume_that_may_hold_the_store_starts_the_node() {
        let text = directories(Path::new("/var/a-b %//1"), &[]);

        assert!(text.contains(r#"RequiresMountsFor="/var/a-b %%//1""#), "{text}");
        let wanted = r"WantedBy=var-a\x2db\x20\x25-1.mount var-a\x2db\x20\x25.mount";
        assert_eq!(text.lines().last(), Some(wanted));
    }
}
