//! Facts about this build: its commit, for `--version` and `oncegate_build_info`, and its speed.

use std::sync::{LazyLock, OnceLock};

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Records the commit of a working copy, which only the binary knows. See `build.rs`.
pub(crate) fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

pub(crate) fn commit() -> &'static str {
    COMMIT.get().copied().or(option_env!("ONCEGATE_COMMIT")).unwrap_or("unknown commit")
}

/// The version and the commit, such as `0.3.0 (e1cb474d9f21)`.
pub(crate) fn version() -> &'static str {
    static VERSION: LazyLock<String> =
        LazyLock::new(|| format!("{} ({})", env!("CARGO_PKG_VERSION"), commit()));
    &VERSION
}

/// The warning of the commands whose speed matters, unless this build is optimized.
pub(crate) fn speed_warning() -> Option<&'static str> {
    cfg!(unoptimized).then_some(
        "this build is not optimized; for production and benchmarks, use a release package or \
         `cargo build --release`",
    )
}
