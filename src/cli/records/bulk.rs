//! `oncegate records resolve --file`: resolves many records, each with its own call.
//!
//! Every decision names the fence that it was made for, so an interrupted run can be repeated.

use std::cell::RefCell;
use std::path::Path;

use futures_util::future::join_all;
use serde::Serialize;
use serde_json::json;

use super::decisions::{self, Decision, Defaults, FORGOTTEN};
use super::forgotten::ForgottenRecords;
use super::next::NextCounts;
use super::session::{Session, block_on};
use super::{ResolveArgs, read_input};
use crate::api::responses::{AdminRecord, NextView, ResolveResponse, StateResponse};
use crate::cli::CliError;
use crate::cli::response::{Refusal, decode, decode_record};
use crate::telemetry::text::printable;

const FILE_BYTES_MAX: usize = 256 << 20;
pub(super) const CONNECTIONS: usize = 8;

const NO_MATCH: &str = "no record matches, and the audit log does not show that it was forgotten; \
                        unless it has expired, correct the row from `oncegate records export`";

#[derive(Default, Serialize)]
struct Summary<'a> {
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
    /// The completions whose response may go to a stranger.
    #[serde(skip_serializing_if = "is_zero")]
    sender_unproven: usize,
    /// Who acts next on the released requests that keep their keys.
    #[serde(skip_serializing_if = "NextCounts::is_empty")]
    next: NextCounts,
    #[serde(skip)]
    leaves_key_blocked: bool,
    /// The rows that have found no record to forget.
    #[serde(skip)]
    unmatched: Vec<&'a Decision>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

enum RowOutcome {
    Completed { warning: Option<String> },
    Released(Option<NextView>),
    Corrected,
    Forgotten,
    PendingApproval,
    AlreadyResolved,
    Unmatched,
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
    let mut results = block_on(join_all(senders))?;
    let mut summary = summary.into_inner();
    if !summary.unmatched.is_empty() {
        let forgotten = block_on(ForgottenRecords::read(Session::new(&access)))?;
        results.push(forgotten.map(|forgotten| summary.explain_unmatched(&forgotten)));
    }
    summary.print(args.api.json);
    results.into_iter().collect::<Result<(), String>>().map_err(CliError::Message)?;
    if summary.rejected > 0 || summary.leaves_key_blocked { Err(CliError::Printed) } else { Ok(()) }
}

async fn send_all<'a>(
    mut session: Session<'_>,
    remaining: &RefCell<Vec<&'a Decision>>,
    summary: &RefCell<Summary<'a>>,
) -> Result<(), String> {
    loop {
        let Some(row) = remaining.borrow_mut().pop() else { return Ok(()) };
        let outcome = send(&mut session, row).await.map_err(|error| {
            remaining.borrow_mut().clear();
            format!("stopped at line {}: {error}; it is safe to run the file again", row.line)
        })?;
        let mut summary = summary.borrow_mut();
        match outcome {
            RowOutcome::Completed { warning } => {
                summary.completed += 1;
                if let Some(warning) = warning {
                    summary.sender_unproven += 1;
                    eprintln!("line {}: warning: {}", row.line, printable(&warning));
                }
            }
            RowOutcome::Released(next) => {
                summary.released += 1;
                summary.leaves_key_blocked |= next.as_ref().is_some_and(NextView::needs_operator);
                summary.next.add(next);
            }
            RowOutcome::Unmatched => summary.unmatched.push(row),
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
    let resolved = || decode::<ResolveResponse<'_>>(&response).ok();
    Ok(match status.as_u16() {
        200 if state == "completed" => {
            RowOutcome::Completed { warning: resolved().and_then(|it| it.warning) }
        }
        200 if state == "released" => RowOutcome::Released(resolved().and_then(|it| it.next)),
        200 if state == "corrected" => RowOutcome::Corrected,
        200 if state == FORGOTTEN => RowOutcome::Forgotten,
        404 if row.verdict.as_deref() == Some(FORGOTTEN) => RowOutcome::Unmatched,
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

impl Summary<'_> {
    /// Counts each row that has found nothing to forget.
    fn explain_unmatched(&mut self, forgotten: &ForgottenRecords) {
        for row in std::mem::take(&mut self.unmatched) {
            if forgotten.contains(row) {
                self.already_resolved += 1;
            } else {
                self.rejected += 1;
                eprintln!("line {}: {NO_MATCH}", row.line);
            }
        }
    }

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
        if self.sender_unproven > 0 {
            println!("{} of the completed keys may be a stranger's", self.sender_unproven);
        }
        self.next.print();
    }
}
