//! The flags by which commands such as `restore` find the configuration file of a node.
//!
//! These commands reach the cluster with its secret, and not through the admin API. A node that
//! runs with `serve --data-dir` keeps its generated configuration file in that directory.

use std::path::PathBuf;

use clap::Args;

use crate::cli::data_dir::{self, PROCESS_FILE};
use crate::cli::{CliError, variable};

#[derive(Debug, Args)]
pub(super) struct ProcessFileArgs {
    /// The configuration file of a node or gateway, for the peer addresses and the cluster secret
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Take those from the directory of `oncegate serve --data-dir` [default: ONCEGATE_DATA_DIR]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    data_dir: Option<PathBuf>,
}

impl ProcessFileArgs {
    pub(super) fn path(&self) -> Result<PathBuf, CliError> {
        if let Some(file) = &self.config {
            return Ok(file.clone());
        }
        let from_variable = || Some(variable(data_dir::VARIABLE)?.to_str()?.trim().into());
        let Some(dir) = self.data_dir.clone().or_else(from_variable) else {
            return Err(CliError::Usage("pass --config FILE or --data-dir DIR"));
        };

        let file = dir.join(PROCESS_FILE);
        if file.try_exists().map_err(data_dir::failed(&file))? {
            return Ok(file);
        }
        Err(CliError::Message(format!(
            "`oncegate serve --data-dir` has not run in {}; start it there first, or pass \
             --config with the file of a node that runs with --config",
            dir.display()
        )))
    }
}
