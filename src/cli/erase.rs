//! `oncegate records erase`: erases a tenant's stored responses.

use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use http::Method;
use serde_json::json;

use super::CliError;
use super::admin_api::{ApiArgs, WRITE_TIMEOUT};
use crate::api::requests::EraseBody;
use crate::api::responses::{EraseStep, ErasureView};
use crate::cli::response::decode;

const ERASURE: &str = "/v1/admin/records/erasure";

/// How long the command waits without `--wait`. It is enough for a small store.
const WAIT: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    oncegate records erase --tenant acme --reason \"deletion request 17\" --dry-run")]
pub(super) struct EraseArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Tenant whose responses and request details are erased
    #[arg(long)]
    tenant: String,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
    /// Count the records without changing them
    #[arg(long)]
    dry_run: bool,
    /// How long to wait until the erased bytes have left every node's files. The command fails
    /// if they have not, but the nodes continue without it [default: 1m, and only for nodes that
    /// respond]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
}

pub(super) fn run(args: &EraseArgs) -> Result<(), CliError> {
    let EraseArgs { api, tenant, reason, dry_run, wait } = args;
    let mut body = EraseBody {
        tenant: tenant.clone(),
        reason: reason.clone(),
        dry_run: *dry_run,
        after: None,
    };
    let (mut erased, mut unfinished) = (0, 0);
    let erasure = loop {
        let step = api.post("/v1/admin/records/erase", &body).inspect_err(|_| {
            if erased > 0 && !dry_run {
                eprintln!("stopped after {erased} records; run the command again to finish");
            }
        })?;
        let step: EraseStep = decode(&step)?;
        erased += step.erased;
        unfinished += step.unfinished;
        let Some(next) = step.next else { break step.erasure };
        body.after = Some(next);
    };
    if !api.json {
        println!("{erased} {}", if *dry_run { "would be erased" } else { "erased" });
    }
    if erased + unfinished == 0 {
        eprintln!("found nothing to erase for the tenant {tenant:?}; check the name's spelling");
    }
    if unfinished > 0 {
        eprintln!("{unfinished} in flight or indeterminate; erase again once they have an outcome");
    }

    let mut document = json!({ "erased": erased, "unfinished": unfinished, "dry_run": dry_run });
    let mut is_done = true;
    if !dry_run {
        let files = report_files(api, erasure, *wait);
        is_done = unfinished == 0 && files.as_ref().is_some_and(|view| is_success(view, *wait));
        document["erasure"] = json!(erasure);
        document["files"] = json!(files);
    }
    if api.json {
        println!("{document}");
    }
    if is_done { Ok(()) } else { Err(CliError::Printed) }
}

/// Whether the bytes are gone. With `--wait 0s`, it is enough that every node is removing them.
fn is_success(view: &ErasureView, wait: Option<Duration>) -> bool {
    view.complete || (wait == Some(Duration::ZERO) && view.unknown.is_empty())
}

/// Waits for the nodes, and says what they report.
fn report_files(api: &ApiArgs, id: Option<u64>, wait: Option<Duration>) -> Option<ErasureView> {
    let Some(id) = id else {
        eprintln!("this server leaves the erased bytes in its files; upgrade it and erase again");
        return None;
    };
    eprintln!("waiting for the nodes to remove the erased bytes from their files");
    let view = await_nodes(api, id, wait);
    match &view {
        Some(view) if view.complete => eprintln!("the erased bytes have left every node's files"),
        Some(view) => {
            for node in &view.pending {
                eprintln!("node {node} has not finished, and continues by itself");
            }
            for node in &view.unknown {
                eprintln!(
                    "node {node} is unreachable or runs an earlier release; it removes the bytes \
                     once it is back or upgraded"
                );
            }
        }
        None => eprintln!("the API did not report their progress"),
    }
    if !view.as_ref().is_some_and(|view| view.complete) {
        eprintln!("the erased bytes may still be on disk; check with GET {ERASURE}?id={id}");
    }
    view
}

/// Returns the last report, or `None` if the last request failed.
fn await_nodes(api: &ApiArgs, id: u64, wait: Option<Duration>) -> Option<ErasureView> {
    let started = Instant::now();
    let path = format!("{ERASURE}?id={id}");
    loop {
        // A failure is retried, because the API's own node may be restarting.
        let response = api.send(Method::GET, &path, Bytes::new(), WRITE_TIMEOUT).ok();
        let response = response.filter(|(status, _)| status.is_success());
        let view = response.and_then(|(_, body)| decode::<ErasureView>(&body).ok());

        let is_over =
            |view: &ErasureView| view.complete || (wait.is_none() && view.pending.is_empty());
        if view.as_ref().is_some_and(is_over) || started.elapsed() >= wait.unwrap_or(WAIT) {
            return view;
        }
        #[expect(clippy::disallowed_methods, reason = "no runtime runs between the requests")]
        std::thread::sleep(POLL);
    }
}
