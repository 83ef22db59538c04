//! The settings that fit the systemd unit to a node's directories.

use std::path::{Path, PathBuf};

use serde_json::json;

/// A drop-in for the node that keeps its store in `data_dir`, and may write to `writable`.
pub(super) fn directories(data_dir: &Path, writable: &[PathBuf]) -> String {
    let allow = |path: &PathBuf| format!("ReadWritePaths={}\n", quoted("-", path));
    let allowed: String = writable.iter().map(allow).collect();

    format!(
        "# This node's directories, from `oncegate cluster init`.\n\
         [Unit]\nRequiresMountsFor={}\n\n\
         [Service]\n{allowed}",
        quoted("", data_dir),
    )
}

fn quoted(prefix: &str, path: &Path) -> String {
    json!(format!("{prefix}{}", path.display())).to_string().replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_requires_its_volume_and_no_volume_starts_it() {
        let text = directories(Path::new("/var/a-b %//1"), &[]);

        assert!(text.contains(r#"RequiresMountsFor="/var/a-b %%//1""#), "{text}");
        assert!(!text.contains("WantedBy"), "{text}");
    }
}
