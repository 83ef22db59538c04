//! Finds third-party software. A test whose software is missing prints a notice and is skipped,
//! or fails if `ONCEGATE_REQUIRE_TOOLS` is set, as it is in CI.

use std::env;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The source directory `tests/apps/NAME`.
pub(crate) fn app(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/apps").join(name)
}

/// The interpreter that has the packages of `tests/apps/NAME/requirements.txt`.
pub(crate) fn python(name: &str) -> Option<PathBuf> {
    installed(name, "bin/python")
}

/// The `node_modules` of `tests/apps/NAME/package.json`, to pass as `NODE_PATH`.
pub(crate) fn node(name: &str) -> Option<PathBuf> {
    installed(name, "node_modules")
}

/// The Envoy of `tests/apps/envoy/requirements.txt`.
pub(crate) fn envoy() -> Option<PathBuf> {
    installed("envoy", "bin/envoy")
}

/// A program on `PATH` or in a system directory.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(["/usr/sbin".into(), root().join("bin")]);
    let found = directories.map(|directory| directory.join(name)).find(|file| file.is_file());
    found.or_else(|| skip(&format!("{name} is not installed")))
}

/// Reports that the current test cannot run.
pub(crate) fn skip<T>(reason: &str) -> Option<T> {
    assert!(env::var_os("ONCEGATE_REQUIRE_TOOLS").is_none(), "{reason}");
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    // Bypass output capture so that the skip is visible.
    std::io::stderr().write_all(format!("\nSKIPPED {test}: {reason}\n").as_bytes()).unwrap();
    None
}

fn root() -> PathBuf {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join(".oncegate/tools");
    env::var_os("ONCEGATE_TOOLS").map_or_else(default, PathBuf::from)
}

fn installed(name: &str, file: &str) -> Option<PathBuf> {
    let directory = root().join(name);
    if directory.join("installed").exists() {
        return Some(directory.join(file));
    }
    skip(&format!("run `scripts/test-tools.sh {name}` to install what it needs"))
}
