//! Finds third-party software, and fails the test if it is missing.
//!
//! Mark a test that uses this module `#[ignore = "needs NAME"]`, so that `cargo test` passes with
//! Rust alone and reports the test as ignored. `scripts/check.sh` runs the ignored product tests.

use std::env;
use std::path::{Path, PathBuf};

/// The source directory `tests/apps/NAME`.
pub(crate) fn app(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/apps").join(name)
}

/// The interpreter that has the packages of `tests/apps/NAME/requirements.txt`.
pub(crate) fn python(name: &str) -> PathBuf {
    installed(name, "bin/python")
}

/// The `node_modules` of `tests/apps/NAME/package.json`, to pass as `NODE_PATH`.
pub(crate) fn node(name: &str) -> PathBuf {
    installed(name, "node_modules")
}

/// The Envoy of `tests/apps/envoy/requirements.txt`.
pub(crate) fn envoy() -> PathBuf {
    installed("envoy", "bin/envoy")
}

/// A program on `PATH` or in a system directory.
pub(crate) fn program(name: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain(["/usr/sbin".into(), root().join("bin")]);
    let found = directories.map(|directory| directory.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is not installed; .ci/install names its package"))
}

fn root() -> PathBuf {
    let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join(".oncegate/tools");
    env::var_os("ONCEGATE_TOOLS").map_or_else(default, PathBuf::from)
}

fn installed(name: &str, file: &str) -> PathBuf {
    let directory = root().join(name);
    let is_installed = directory.join("installed").exists();
    assert!(is_installed, "run `scripts/ci/test-tools.sh {name}` to install what this test needs");
    directory.join(file)
}
