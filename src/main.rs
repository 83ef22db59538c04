//! The `oncegate` binary.

#![forbid(unsafe_code)]

use std::process::ExitCode;

/// See ARCHITECTURE.md for why mimalloc replaces the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // The macro makes this file depend on Git's `HEAD`, so a commit does not recompile the library.
    #[cfg(working_copy)]
    oncegate::cli::set_commit(git_version::git_version!(
        args = ["--always", "--abbrev=12", "--exclude=*"],
        fallback = "unknown commit"
    ));
    oncegate::cli::run()
}
