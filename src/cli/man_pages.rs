//! `oncegate man-pages`: writes a manual page for each command, for the packages.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command};

use super::CliError;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  oncegate man-pages man/man1")]
pub(super) struct ManPagesArgs {
    /// The directory for the pages
    dir: PathBuf,
}

pub(super) fn run(ManPagesArgs { dir }: &ManPagesArgs, command: Command) -> Result<(), CliError> {
    let written = fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir));
    written.map_err(|error| CliError::Message(format!("cannot write {}: {error}", dir.display())))
}
