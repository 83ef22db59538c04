//! `oncegate policy from-openapi`: prints a policy for the API that a document describes.

use std::path::PathBuf;

use clap::Args;

use crate::cli::{CliError, print_warnings};
use crate::config::{ConfigError, Diagnostic, Severity};
use crate::openapi::Api;

#[derive(Debug, Args)]
pub(super) struct FromOpenapiArgs {
    /// OpenAPI 3 or Swagger 2.0 document, in JSON or YAML
    file: PathBuf,
    /// The prefix of the routes at the gateway [default: the path of the document's first server]
    #[arg(long, value_name = "PATH")]
    base_path: Option<String>,
}

pub(super) fn run(args: &FromOpenapiArgs) -> Result<(), CliError> {
    let api = Api::load(&args.file, args.base_path.as_deref()).map_err(ConfigError::from)?;
    print_warnings(&api.warnings);
    let error = |message| Diagnostic::of_file(&args.file, "openapi", message);
    let (policy, warnings) = api.policy().map_err(|it| ConfigError::from(error(it)))?;
    for message in warnings {
        eprintln!("{}", Diagnostic { severity: Severity::Warning, ..error(message) });
    }
    print!("{policy}");
    Ok(())
}
