//! `oncegate terms`: prints a policy's idempotency guarantees.

use std::path::{Path, PathBuf};

use clap::Args;

use super::{CliError, print_warnings};
use crate::config::{Kind, Policy, Process};
use crate::server::memory::MemoryPlan;
use crate::terms::{Limits, PublishedTerms};

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    oncegate terms policy.toml > idempotency.md\n  \
    oncegate terms oncegate.toml --openapi > idempotency.json")]
pub(super) struct TermsArgs {
    /// A policy.toml, or an oncegate.toml that refers to one (adds the gateway's limits)
    file: PathBuf,
    /// Print Markdown (the default)
    #[arg(long, group = "format")]
    markdown: bool,
    /// Print a fragment of an OpenAPI 3.1 document
    #[arg(long, group = "format")]
    openapi: bool,
    /// Print the JSON document served at /.well-known/idempotency
    #[arg(long, group = "format")]
    json: bool,
}

pub(super) fn run(args: &TermsArgs) -> Result<(), CliError> {
    let terms = read(&args.file)?;
    if args.openapi {
        println!("{:#}", terms.to_openapi());
    } else if args.json {
        println!("{:#}", terms.to_json());
    } else {
        print!("{}", terms.to_markdown());
    }
    Ok(())
}

fn read(file: &Path) -> Result<PublishedTerms, CliError> {
    let text = super::read_text(file)?;
    let (file, limits) = match Kind::of(&text) {
        Some(Kind::Process) => {
            let (process, warnings) = Process::load(file)?;
            print_warnings(&warnings);
            let policy = process.cluster.policy.ok_or_else(|| {
                CliError::Message(format!(
                    "{} does not set \"policy\": pass the policy file instead",
                    file.display()
                ))
            })?;
            let block_cache = process.node.as_ref().and_then(|node| node.block_cache);
            let largest = MemoryPlan::largest_body_by_settings(block_cache, &process.runtime);
            (policy, process.gateway.map(|gateway| Limits::from(&gateway.fitted_to(largest))))
        }
        Some(Kind::Policy) | None => (file.to_owned(), None),
    };
    let (policy, warnings) = Policy::load(&file)?;
    print_warnings(&warnings);
    Ok(PublishedTerms::of(&policy, limits))
}
