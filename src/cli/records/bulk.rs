//! `oncegate records resolve --file` and `release`: resolves many records, each with its own call.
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
use super::{ResolveArgs, approval, read_input};
use crate::api::responses::{AdminRecord, NextView, ResolveResponse, StateResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::data_dir::failed;
use crate::cli::response::{Refusal, decode, decode_record};
use crate::telemetry::text::printable;

const FILE_BYTES_MAX: usize = 256 << 20;
pub(super) const CONNECTIONS: usize = 8;

const NO_MATCH: &str = "no record matches, and the audit log does not show that it was forgotten; \
                        unless it has expired, correct the row from `oncegate records export`";

const HOW_TO_APPROVE: &str = "another operator must approve in the console, or apply the file that \
                              this command writes if you repeat it with --for-approval FILE";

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
    /// The completions that have stored no body, because a stranger may have sent the key.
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
    /// The rows that await a second operator, each with the ID of its request.
    #[serde(skip)]
    requests: Vec<(&'a Decision, String)>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

enum RowOutcome {
    Completed { warning: Option<String> },
    Released(Option<NextView>),
    Corrected,
    Forgotten,
    PendingApproval { request_id: String },
    AlreadyResolved,
    Unmatched,
    Rejected(String),
}

pub(super) fn run(args: &ResolveArgs, file: &Path) -> Result<(), CliError> {
    let ResolveArgs { released, force, new_key, abandon, dry_run, .. } = *args;
    let defaults =
        Defaults { released, reason: args.reason.as_deref(), force, new_key, abandon, dry_run };
    let text = read_input(file, FILE_BYTES_MAX)?;
    let rows = parse(&text, &defaults, &file.display().to_string())?;
    if !rows.is_empty() && rows.iter().all(|row| row.verdict.is_none()) {
        return Err(CliError::Message(format!("{}: no row has a \"verdict\"", file.display())));
    }
    let batch = Batch {
        api: &args.api,
        label: |row| format!("line {}", row.line),
        for_approval: args.for_approval.as_deref(),
        dry_run,
    };
    batch.apply(&rows)
}

/// Parses the rows of `source`, and prints the error of each invalid one.
pub(super) fn parse(
    text: &str,
    defaults: &Defaults<'_>,
    source: &str,
) -> Result<Vec<Decision>, CliError> {
    decisions::parse(text, defaults).map_err(|errors| {
        errors.iter().for_each(|error| eprintln!("{}", printable(error)));
        CliError::Message(format!("{source} is invalid; nothing was changed"))
    })
}

/// How to apply many decisions, and to report on them.
pub(super) struct Batch<'a> {
    pub(super) api: &'a ApiArgs,
    /// Names a row in a message.
    pub(super) label: fn(&Decision) -> String,
    /// Where to write the rows with which a second operator approves.
    pub(super) for_approval: Option<&'a Path>,
    pub(super) dry_run: bool,
}

impl Batch<'_> {
    pub(super) fn apply(&self, rows: &[Decision]) -> Result<(), CliError> {
        let decided = Vec::from_iter(rows.iter().rev().filter(|row| row.verdict.is_some()));
        let skipped = rows.len() - decided.len();
        let summary =
            RefCell::new(Summary { dry_run: self.dry_run, skipped, ..Summary::default() });
        let access = self.api.access()?;
        let remaining = RefCell::new(decided);
        let sender = |_| send_all(Session::new(&access), &remaining, &summary, self.label);
        let mut results = block_on(join_all((0..CONNECTIONS).map(sender)))?;

        let mut summary = summary.into_inner();
        if !summary.unmatched.is_empty() {
            let forgotten = block_on(ForgottenRecords::read(Session::new(&access)))?;
            results.push(forgotten.map(|forgotten| summary.explain_unmatched(&forgotten)));
        }
        summary.print(self.api.json);
        self.hand_over(&summary.requests)?;

        results.into_iter().collect::<Result<(), String>>().map_err(CliError::Message)?;
        let has_failed = summary.rejected > 0 || summary.leaves_key_blocked;
        if has_failed { Err(CliError::Printed) } else { Ok(()) }
    }

    /// Writes the file with which a second operator approves `requests`, or says how to get it.
    fn hand_over(&self, requests: &[(&Decision, String)]) -> Result<(), CliError> {
        let Some(file) = self.for_approval else {
            if !requests.is_empty() && !self.dry_run {
                eprintln!("{HOW_TO_APPROVE}");
            }
            return Ok(());
        };
        let rows = requests.iter().map(|(row, request_id)| row.approval(request_id));
        let text: String = rows.collect::<Result<_, _>>().map_err(failed(file))?;
        std::fs::write(file, text).map_err(failed(file))
    }
}

async fn send_all<'a>(
    mut session: Session<'_>,
    remaining: &RefCell<Vec<&'a Decision>>,
    summary: &RefCell<Summary<'a>>,
    label: fn(&Decision) -> String,
) -> Result<(), String> {
    loop {
        let Some(row) = remaining.borrow_mut().pop() else { return Ok(()) };
        let outcome = send(&mut session, row).await.map_err(|error| {
            remaining.borrow_mut().clear();
            format!("stopped at {}: {error}; it is safe to run the command again", label(row))
        })?;
        let mut summary = summary.borrow_mut();
        match outcome {
            RowOutcome::Completed { warning } => {
                summary.completed += 1;
                if let Some(warning) = warning {
                    summary.sender_unproven += 1;
                    eprintln!("{}: warning: {}", label(row), printable(&warning));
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
            RowOutcome::PendingApproval { request_id } => {
                summary.pending_approval += 1;
                summary.requests.push((row, request_id));
            }
            RowOutcome::AlreadyResolved => summary.already_resolved += 1,
            RowOutcome::Rejected(why) => {
                summary.rejected += 1;
                eprintln!("{}: {}", label(row), printable(&why));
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
        202 => RowOutcome::PendingApproval { request_id: approval::request_id(&response) },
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
            println!(
                "{} completed without a body, as the sender is unproven",
                self.sender_unproven
            );
        }
        self.next.print();
    }
}
