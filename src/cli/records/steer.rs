//! `oncegate records resume`, `pause` and `decide`.

use std::cell::RefCell;

use clap::{ArgGroup, Args};
use futures_util::future::join_all;
use protocol::steps::StepVerdict;
use serde::Serialize;
use serde_json::json;

use super::approval::{ApprovalArgs, print_pending};
use super::bulk::CONNECTIONS;
use super::list::Filters;
use super::next::{self, NextCounts};
use super::session::{Session, block_on};
use crate::api::requests::{DecideBody, SteerBody};
use crate::api::responses::SteerResponse;
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::{Refusal, decode, decode_record};
use crate::telemetry::text::printable;

#[derive(Debug, Args)]
pub(super) struct SteerArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Record ID from `oncegate records list`
    #[arg(long, value_name = "ID", required_unless_present = "all")]
    #[arg(conflicts_with_all = ["all", "Filters", "dry_run"])]
    record: Option<String>,
    /// Every unfinished request that has a journal and matches the filters
    #[arg(long, conflicts_with = "approve")]
    all: bool,
    #[command(flatten)]
    filters: Filters,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
    /// Resume stored requests even if that may execute them twice, as after a restore
    #[arg(long)]
    force: bool,
    /// Only count the requests that match
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    approval: ApprovalArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("verdict").required(true)))]
pub(super) struct DecideArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Record ID from `oncegate records list`
    #[arg(long, value_name = "ID")]
    record: String,
    /// The record's fence before you asked the provider
    #[arg(long)]
    fence: u64,
    /// The open step
    #[arg(long, value_name = "NAME")]
    step: String,
    /// Its start, from `oncegate records show`
    #[arg(long, value_name = "ID")]
    start: String,
    /// The step took effect, and would have returned this result
    #[arg(long, value_name = "JSON", group = "verdict", allow_negative_numbers = true)]
    happened: Option<String>,
    /// It did not; run it again
    #[arg(long, group = "verdict")]
    again: bool,
    /// It did not; run it under a new provider key
    #[arg(long, group = "verdict")]
    new_key: bool,
    /// Confirm that every process which started the step has ended
    #[arg(long)]
    process_ended: bool,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    approval: ApprovalArgs,
}

#[derive(Default, Serialize)]
struct Summary {
    matched: usize,
    changed: usize,
    needs_retry: usize,
    pending_approval: usize,
    /// Requests that have ended since they were listed.
    ended: usize,
    rejected: usize,
    #[serde(skip_serializing_if = "NextCounts::is_empty")]
    next: NextCounts,
}

pub(super) fn decide(args: &DecideArgs) -> Result<(), CliError> {
    let body = DecideBody {
        record: args.record.clone(),
        fence: args.fence,
        step: args.step.clone(),
        start: args.start.clone(),
        verdict: match (args.again, args.new_key) {
            (true, _) => StepVerdict::Again,
            (_, true) => StepVerdict::NewKey,
            _ => StepVerdict::Happened,
        },
        result_json: args.happened.clone(),
        process_ended: args.process_ended,
        reason: args.reason.clone(),
        approves: args.approval.approve.clone(),
    };
    send_one(&args.api, "/v1/admin/records/decide", body)
}

/// `verb` is `resume` or `pause`.
pub(super) fn run(args: &SteerArgs, verb: &str) -> Result<(), CliError> {
    let route = format!("/v1/admin/records/{verb}");
    let body = |record| SteerBody {
        record,
        reason: args.reason.clone(),
        force: args.force,
        approves: args.approval.approve.clone(),
    };
    if let Some(record) = &args.record {
        return send_one(&args.api, &route, body(record.clone()));
    }
    // A request that changes may move within the listing, so all are listed first.
    let mut bodies = Vec::new();
    args.filters.fetch(
        &args.api,
        &[args.filters.all_unfinished(&args.api)?],
        None,
        usize::MAX,
        |page| {
            for mut document in page {
                let listed = decode_record(&mut document)?;
                if listed.progress.is_some_and(|it| it.can_resume) {
                    bodies.push(body(listed.named.record));
                }
            }
            Ok(())
        },
    )?;
    let summary = RefCell::new(Summary { matched: bodies.len(), ..Summary::default() });
    let remaining = RefCell::new(bodies.into_iter().rev().filter(|_| !args.dry_run).collect());
    let access = args.api.access()?;
    let sender = |_| send_all(Session::new(&access), &route, &remaining, &summary);
    let results = block_on(join_all((0..CONNECTIONS).map(sender)))?;
    let summary = summary.into_inner();
    let Summary { matched, changed, needs_retry, pending_approval, ended, rejected, .. } = summary;
    if args.api.json {
        println!("{}", json!(summary));
    } else if args.dry_run {
        println!("dry run: {matched} would be {verb}d");
    } else {
        println!("{changed} {verb}d, {ended} ended meanwhile, {rejected} rejected");
        summary.next.print();
        if pending_approval > 0 {
            println!("{pending_approval} awaiting another operator's approval in the console");
        }
        if needs_retry > 0 && summary.next.is_empty() {
            println!("{needs_retry} waiting for a client's retry, because no request is stored");
        }
    }
    results.into_iter().collect::<Result<(), String>>().map_err(CliError::Message)?;
    if rejected > 0 { Err(CliError::Printed) } else { Ok(()) }
}

fn send_one(api: &ApiArgs, route: &str, body: impl Serialize) -> Result<(), CliError> {
    let response = api.post(route, body)?;
    let SteerResponse { state, needs_retry, next, .. } = decode(&response)?;
    match &*state {
        _ if api.json => println!("{response}"),
        "pending_approval" => print_pending(&response),
        _ if let Some(next) = &next => {
            println!("{state}");
            next::print(next);
        }
        _ if needs_retry => println!("{state}; the client's next retry continues the request"),
        _ => println!("{state}"),
    }
    Ok(())
}

async fn send_all(
    mut session: Session<'_>,
    route: &str,
    remaining: &RefCell<Vec<SteerBody>>,
    summary: &RefCell<Summary>,
) -> Result<(), String> {
    let stop = |error: &str| {
        remaining.borrow_mut().clear();
        format!("stopped: {}; it is safe to run the command again", printable(error))
    };
    loop {
        let Some(body) = remaining.borrow_mut().pop() else { return Ok(()) };
        let sent = session.post(route, &json!(body).to_string()).await;
        let (status, response) = sent.map_err(|error| stop(&error))?;
        let (mut summary, refusal) = (summary.borrow_mut(), Refusal::of(&response));
        match (status.as_u16(), decode::<SteerResponse>(&response)) {
            (200, Ok(steered)) => {
                summary.changed += 1;
                summary.needs_retry += usize::from(steered.needs_retry);
                summary.next.add(steered.next);
            }
            (202, _) => summary.pending_approval += 1,
            _ if status == 404 || response["ended"] == true => summary.ended += 1,
            _ if status == 409 || refusal.other_tenant => {
                summary.rejected += 1;
                eprintln!("{}: {}", body.record, printable(refusal.detail));
            }
            _ => return Err(stop(refusal.detail)),
        }
    }
}
