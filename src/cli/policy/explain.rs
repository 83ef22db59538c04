//! `oncegate policy explain`: shows what a policy does with one request.

pub(in crate::cli) mod report;

use clap::Args;
use cluster::{Clock, SystemClock};
use serde_json::json;

use self::report::Report;
use crate::cli::CliError;
use crate::cli::request_args::RequestArgs;
use crate::gateway::dry_run::DryRun;

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ExplainArgs) -> Result<(), CliError> {
    let (policy, _) = args.request.load_policy()?;
    let (head, body) = args.request.request()?.into_parts();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
    let run = runtime.block_on(DryRun::of(&policy, &head, &body, SystemClock.wall()));
    let report = Report::new(&policy, &head, &run, args.request.source());
    if args.json {
        println!("{}", json!(report));
    } else {
        print!("{report}");
    }
    Ok(())
}
