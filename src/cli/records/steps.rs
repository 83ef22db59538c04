//! Prints the steps of one request, and the queue's requests by failing step.

use std::io::IsTerminal;

use serde_json::{Value, json};

use crate::api::responses::{AdminRecord, StepGroups};
use crate::cli::CliError;
use crate::cli::admin_api::print_document;
use crate::cli::cells::labelled;
use crate::cli::response::{decode, decode_record};
use crate::telemetry::text::printable;

/// Explains an empty queue during the first minutes of an incident.
pub(super) const QUEUE_DELAY: &str = "a failing request enters the queue after two minutes; \
                                      `oncegate records list --recent` shows newer ones";

/// Prints a record. Scripts read standard output as JSON, so the summary goes to standard error.
pub(super) fn print_record(mut document: Value, as_json: bool) {
    let mut copy = document.clone();
    let record = decode_record(&mut copy).ok().filter(|_| !as_json);
    let lines = record.as_ref().map(summary).unwrap_or_default();
    let is_replaced = !lines.is_empty() && std::io::stdout().is_terminal();
    if let Some(fields) = document.as_object_mut().filter(|_| is_replaced) {
        fields.retain(|name, _| !matches!(&**name, "timeline" | "attempt_runs" | "progress"));
    }
    print_document(&document);
    lines.iter().for_each(|line| eprintln!("{}", printable(line.trim_end())));
}

fn summary(record: &AdminRecord<'_>) -> Vec<String> {
    let Some(progress) = &record.progress else { return Vec::new() };
    let mut lines = Vec::from_iter(record.attempt_runs.iter().map(|run| {
        let numbers = match (run.first, run.last) {
            (first, last) if first == last => format!("attempt {first}"),
            (first, last) => format!("attempts {first}-{last}"),
        };
        let failure = labelled([("step", json!(run.step)), ("error", json!(run.error))]);
        format!("{numbers}: {}  {failure}", run.cause.as_ref().unwrap_or(&run.outcome))
    }));
    lines.extend(progress.as_of_attempt.map(|it| format!("steps after attempt {it}:")));
    let width = progress.steps.iter().map(|it| it.name.len()).max().unwrap_or(0);
    lines.extend(progress.steps.iter().map(|it| {
        let details = labelled([
            ("provider-key", json!(it.provider_key)),
            ("start", json!(it.start)),
            ("error", json!(it.error)),
            ("message", json!(it.message)),
            ("result", json!(it.result)),
        ]);
        format!("    {:width$}  {:8}  {details}", it.name, it.state)
    }));
    lines.extend((progress.omitted > 0).then(|| format!("    and {} more", progress.omitted)));
    lines.push(labelled([
        ("blocked-because", json!(progress.reason)),
        ("message", json!(progress.message)),
        ("paused-by", json!(progress.paused_by)),
    ]));
    lines.extend(progress.decision.as_ref().map(|it| {
        labelled([
            ("decision", json!(it.finding.verdict)),
            ("step", json!(it.finding.step)),
            ("by", json!(it.by)),
            ("provider-key", json!(it.provider_key)),
            ("status", json!(progress.can_resume.then_some(it.status))),
        ])
    }));
    if let Some(stored) = &progress.stored_request {
        let schedule = stored.scheduled.then(|| format!("resent until {}", stored.resends_until));
        lines.extend(stored.advice.clone().or(schedule));
    }
    lines.retain(|line| !line.is_empty());
    lines
}

pub(super) fn print_groups(response: &Value) -> Result<(), CliError> {
    let StepGroups { groups, partial } = decode(response)?;
    for it in &groups {
        let details = labelled([
            ("operation", json!(it.operation)),
            ("step", json!(it.step)),
            ("partly-done", json!(it.partly_done)),
            ("blocked", json!(it.blocked)),
            ("paused", json!(it.paused)),
            ("errors", json!(Some(&it.errors).filter(|it| !it.is_empty()))),
        ]);
        println!("{:>6}  {details}", it.requests);
    }
    let total: u64 = groups.iter().map(|it| it.requests).sum();
    println!("{}{total} unfinished", if partial { "at least " } else { "" });
    if total == 0 {
        println!("{QUEUE_DELAY}");
    }
    Ok(())
}
