//! Sets `ONCEGATE_COMMIT` when the sources belong to one fixed commit, and `cfg(unoptimized)` in a
//! build that is too slow for production.
//!
//! This script must not watch a working copy's `HEAD`: Cargo recompiles the library whenever the
//! script runs. It sets `cfg(working_copy)` instead, and `src/main.rs` then asks Git itself.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rustc-check-cfg=cfg(unoptimized)");
    if env::var_os("OPT_LEVEL").is_some_and(|level| level == "0" || level == "1") {
        println!("cargo::rustc-cfg=unoptimized");
    }

    println!("cargo::rerun-if-env-changed=ONCEGATE_COMMIT");
    println!("cargo::rustc-check-cfg=cfg(working_copy)");
    if let Some(commit) = from_environment().or_else(from_package).or_else(from_cargo_checkout) {
        println!("cargo::rustc-env=ONCEGATE_COMMIT={commit}");
    } else if Path::new(".git").exists() {
        // A copy of the sources inside another repository must not report that repository's commit.
        println!("cargo::rustc-cfg=working_copy");
    }
}

fn from_environment() -> Option<String> {
    Some(env::var_os("ONCEGATE_COMMIT")?.to_str()?.split_whitespace().next()?.to_owned())
}

/// Reads the commit that `cargo package` recorded.
fn from_package() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    abbreviate(info.split_once("\"sha1\"")?.1.split('"').nth(1)?)
}

/// Reads the commit of a checkout that Cargo made for `cargo install --git` or a Git dependency.
fn from_cargo_checkout() -> Option<String> {
    if !Path::new(".cargo-ok").exists() || !Path::new(".git").exists() {
        return None;
    }
    let output = Command::new("git").args(["rev-parse", "--verify", "HEAD"]).output().ok()?;
    abbreviate(&String::from_utf8_lossy(&output.stdout))
}

fn abbreviate(commit: &str) -> Option<String> {
    commit.get(..12).map(str::to_owned)
}
