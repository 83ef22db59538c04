//! `oncegate cluster safe-to-stop`: checks that every Raft group keeps its quorum without a node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::Value;

use crate::api::responses::SafeToStopResponse;
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;

/// The pause between checks with `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of one check, which takes about four seconds if a node does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct SafeToStopArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// The node to check [default: the node at --api]
    #[arg(long, value_name = "NODE")]
    id: Option<u64>,
    /// Repeat the check until it passes, for up to this long
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
}

pub(super) fn run(args: &SafeToStopArgs) -> Result<(), CliError> {
    let result = check(args)?;
    let response @ SafeToStopResponse { node, safe, .. } = &decode(&result)?;
    if args.api.json {
        println!("{result}");
    } else if *safe {
        println!("node {node} is safe to stop");
    } else {
        println!("node {node} is not safe to stop; these groups would have no quorum:");
        print_risks(response);
    }
    if *safe { Ok(()) } else { Err(CliError::Printed) }
}

/// The first result that is safe, or the last one. Only transient errors are retried.
fn check(args: &SafeToStopArgs) -> Result<Value, CliError> {
    args.api.access()?;
    let query = args.id.map(|id| format!("?node={id}")).unwrap_or_default();
    let path = format!("/v1/admin/cluster/safe-to-stop{query}");
    let start = Instant::now();
    loop {
        let response = args.api.send(Method::GET, &path, Bytes::new(), REQUEST_TIMEOUT);
        let is_final = response.as_ref().is_ok_and(|(status, body)| {
            status.is_client_error()
                || decode::<SafeToStopResponse<'_>>(body).is_ok_and(|it| it.safe)
        });
        if is_final || start.elapsed() >= args.wait.unwrap_or_default() {
            let (status, body) = response?;
            return args.api.check_status(status, body);
        }
        #[expect(clippy::disallowed_methods, reason = "polls a remote API")]
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Prints each reason once, below the groups that it applies to.
fn print_risks(response: &SafeToStopResponse<'_>) {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for risk in &response.at_risk {
        let group = match risk.shard {
            Some(shard) => format!("shard {shard}"),
            None => "metadata group".to_owned(),
        };
        by_reason.entry(&risk.reason).or_default().push(group);
    }
    for (reason, groups) in by_reason {
        println!("  {}\n    {}", groups.join(", "), reason.replace(char::is_control, " "));
    }
}
