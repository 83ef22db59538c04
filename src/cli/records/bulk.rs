//! `oncegate records resolve --file`: resolves many records, each with its own call.
//!
//! Every decision names the fence that it was made for, so an interrupted run can be repeated.

use std::cell::RefCell;
use std::path::Path;

use futures_util::future::join_all;
use serde::Serialize;
use serde_json::json;

use super::decisions::{self, Decision, Defaults, FORGOTTEN};
use super::session::{Session, block_on};
use super::{ResolveArgs, read_input};
use crate::api::responses::{AdminRecord, StateResponse};
use crate::cli::CliError;
use crate::cli::response::{Refusal, decode, decode_record};
use crate::telemetry::text::printable;

const FILE_BYTES_MAX: usize = 256 << 20;
pub(super) const CONNECTIONS: usize = 8;

#[derive(Default, Serialize)]
struct Summary {
    dry_run: bool,
    completed: usize,
    released: usize,
    corrected: usize,
    forgotten: usize,
    pending_approval: usize,
    already_resolved: usize,
    /// Rows without a verdict.
    skipped: usize,
    rejected: usize,
}

enum RowOutcome {
    Completed,
    Released,
    Corrected,
    Forgotten,
    PendingApproval,
    AlreadyResolved,
    Rejected(String),
}

pub(super) fn run(args: &ResolveArgs, file: &Path) -> Result<(), CliError> {
    let ResolveArgs { released, force, new_key, abandon, dry_run, .. } = *args;
    let defaults =
        Defaults { released, reason: args.reason.as_deref(), force, new_key, abandon, dry_run };
    let text = read_input(file, FILE_BYTES_MAX, "save the sheet as CSV")?;
    let rows = decisions::parse(&text, &defaults).map_err(|errors| {
        errors.iter().for_each(|error| eprintln!("{}", printable(error)));
        CliError::Message(format!("{} is invalid; nothing was changed", file.display()))
    })?;
    let (decided, skipped): (Vec<_>, Vec<_>) =
        rows.iter().rev().partition(|it| it.verdict.is_some());
    if decided.is_empty() && !skipped.is_empty() {
        return Err(CliError::Message(format!("{}: no row has a \"verdict\"", file.display())));
    }
    let summary = RefCell::new(Summary { dry_run, skipped: skipped.len(), ..Summary::default() });
    let (access, remaining) = (args.api.access()?, RefCell::new(decided));
    let senders = (0..CONNECTIONS).map(|_| send_all(Session::new(&access), &remaining, &summary));
    let results = block_on(join_all(senders))?;
    let summary = summary.into_inner();
    summary.print(args.api.json);
    results.into_iter().collect::<Result<(), String>>().map_err(CliError::Message)?;
    if summary.rejected > 0 { Err(CliError::Printed) } else { Ok(()) }
}

async fn send_all(
    mut session: Session<'_>,
    remaining: &RefCell<Vec<&Decision>>,
    summary: &RefCell<Summary>,
) -> Result<(), String> {
    loop {
        let Some(row) = remaining.borrow_mut().pop() else { return Ok(()) };
        let outcome = send(&mut session, row).await.map_err(|error| {
            remaining.borrow_mut().clear();
            format!("stopped at line {}: {error}; it is safe to run the file again", row.line)
        })?;
        let mut summary = summary.borrow_mut();
        match outcome {
            RowOutcome::Completed => summary.completed += 1,
            RowOutcome::Released => summary.released += 1,
            RowOutcome::Corrected => summary.corrected += 1,
            RowOutcome::Forgotten => summary.forgotten += 1,
            RowOutcome::PendingApproval => summary.pending_approval += 1,
            RowOutcome::AlreadyResolved => summary.already_resolved += 1,
            RowOutcome::Rejected(why) => {
                summary.rejected += 1;
                eprintln!("line {}: {}", row.line, printable(&why));
            }
        }
    }
}

/// Fails only for errors that are not specific to the row.
async fn send(session: &mut Session<'_>, row: &Decision) -> Result<RowOutcome, String> {
    let (route, body) = row.request().map_err(|error| error.to_string())?;
    let (status, response) = session.post(route, &body).await?;
    let Refusal { code, detail, other_tenant } = Refusal::of(&response);
    let problem = format!("refused ({}, {code}): {detail}", status.as_u16());
    let state = decode::<StateResponse<'_>>(&response).map(|it| it.state).unwrap_or_default();
    Ok(match status.as_u16() {
        200 if state == "completed" => RowOutcome::Completed,
        200 if state == "released" => RowOutcome::Released,
        200 if state == "corrected" => RowOutcome::Corrected,
        200 if state == FORGOTTEN => RowOutcome::Forgotten,
        // A forgotten record leaves no history.
        404 if row.verdict.as_deref() == Some(FORGOTTEN) => RowOutcome::AlreadyResolved,
        202 => RowOutcome::PendingApproval,
        409 if is_applied(session, row).await? => RowOutcome::AlreadyResolved,
        401 | 403 | 429 | 500.. if !other_tenant => return Err(problem),
        _ => RowOutcome::Rejected(problem),
    })
}

/// Whether the record's history shows this decision, from an earlier run of the file.
async fn is_applied(session: &mut Session<'_>, row: &Decision) -> Result<bool, String> {
    let (_, mut document) = session.get("/v1/admin/record", &row.selector()).await?;
    let Ok(AdminRecord { record, .. }) = decode_record(&mut document) else { return Ok(false) };
    let verdict = match row.verdict.as_deref() {
        // The key has been used again since.
        Some(FORGOTTEN) => return Ok(record.generation.map(|it| it.generation) > row.fence),
        Some("corrected") => Some("completed"),
        verdict => verdict,
    };
    let reason = row.reason.as_deref().unwrap_or_default().trim();
    // A second approval appends the first operator's request to the reason.
    let approved = format!("{reason} (requested by ");
    Ok(record.history.iter().any(|entry| {
        row.fence.is_some_and(|fence| (entry.generation..entry.fence).contains(&fence))
            && verdict == Some(entry.verdict)
            && (entry.reason == reason || entry.reason.starts_with(&approved))
    }))
}

impl Summary {
    fn print(&self, as_json: bool) {
        if as_json {
            return println!("{}", json!(self));
        }
        let (prefix, verb) = if self.dry_run { ("dry run: ", "would be ") } else { ("", "") };
        print!("{prefix}{} {verb}completed, {} {verb}released", self.completed, self.released);
        for (count, label) in [
            (self.corrected, &*format!("{verb}corrected")),
            (self.forgotten, &*format!("{verb}forgotten")),
            (self.pending_approval, "awaiting a second approval"),
            (self.already_resolved, "already resolved"),
            (self.skipped, "without a verdict"),
        ] {
            if count > 0 {
                print!(", {count} {label}");
            }
        }
        println!(", {} rejected", self.rejected);
    }
}
