//! `oncegate cluster accept-clock`, and the description of a clock step.

use std::time::Duration;

use clap::Args;

use crate::api::requests::AcceptClockBody;
use crate::api::responses::{AcceptClockResponse, ClockStepView};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;

#[derive(Debug, Args)]
pub(super) struct AcceptClockArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Why the wall clocks are right; recorded in the audit log
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

pub(super) fn accept(args: &AcceptClockArgs) -> Result<(), CliError> {
    let body = AcceptClockBody { reason: args.reason.as_str().into() };
    let response = args.api.post("/v1/admin/cluster/accept-clock", body)?;
    match decode::<AcceptClockResponse>(&response)?.step_ms {
        _ if args.api.json => println!("{response}"),
        0 => println!("cluster time already agrees with the wall clocks"),
        step_ms if step_ms > 0 => println!("cluster time moved forward by {}", span(step_ms)),
        step_ms => println!("cluster time moved back by {}", span(step_ms)),
    }
    Ok(())
}

/// The lines of `cluster status` about a step.
pub(super) fn step_notice(step: &ClockStepView) -> String {
    let step_ms = step.step_ms;
    let direction = if step_ms > 0 { "ahead of" } else { "behind" };
    let remedy = if step.needs_acceptance {
        "correct them or, if they are right, run `oncegate cluster accept-clock --reason TEXT`"
    } else {
        "cluster time will follow them if the step lasts"
    };
    format!(
        "CLOCK STEP: the wall clocks are {} {direction} cluster time\n{remedy}\n",
        span(step_ms)
    )
}

/// The size of a step, to the nearest second.
fn span(step_ms: i64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs((step_ms.unsigned_abs() + 500) / 1000))
}
