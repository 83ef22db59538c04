//! Identifies the programs behind a result, so that a saved pass never stands in for other code.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::policy::digest;

/// A digest of the binaries under test, the injected bug, the fault scripts and this harness.
pub(crate) fn of(binaries: &[&Path], scripts: &Path, bug: Option<&str>) -> Result<String, String> {
    let failed = |path: &Path, error: io::Error| format!("{}: {error}", path.display());
    let mut files = files_in(scripts).map_err(|error| failed(scripts, error))?;
    files.extend(binaries.iter().map(PathBuf::from));
    // Unlike the harness's path, this stays valid when a build replaces the file.
    files.push("/proc/self/exe".into());

    let mut digests = bug.unwrap_or_default().to_owned();
    for file in files {
        digests += &digest(fs::read(&file).map_err(|error| failed(&file, error))?);
    }
    Ok(digest(digests))
}

fn files_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut files = paths.collect::<io::Result<Vec<_>>>()?;
    files.retain(|path| path.is_file());
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_changes_with_binary_script_and_bug() {
        let scripts = tempfile::tempdir().unwrap();
        let binary = tempfile::NamedTempFile::new().unwrap();
        let fingerprint = |bug| of(&[binary.path()], scripts.path(), bug).unwrap();

        let first = fingerprint(None);
        assert_eq!(first, fingerprint(None));
        assert_ne!(first, fingerprint(Some("StaleRead")));

        fs::write(&binary, "rebuilt").unwrap();
        let rebuilt = fingerprint(None);
        assert_ne!(first, rebuilt);

        fs::write(scripts.path().join("kill.sh"), "changed").unwrap();
        assert_ne!(rebuilt, fingerprint(None));
    }
}
