//! Prints the steps of one request, and the unfinished requests by failing step.

use serde_json::{Value, json};

use crate::api::responses::{AdminRecord, StepGroups};
use crate::cli::CliError;
use crate::cli::cells::labelled;
use crate::cli::response::decode;

/// The attempts and steps of a request with a journal.
pub(super) fn lines(record: &AdminRecord<'_>) -> Vec<String> {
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
        ("database", json!(progress.other_database.as_ref().and(progress.database.as_ref()))),
        ("other-database", json!(progress.other_database)),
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
    let scheduled = progress.stored_request.iter().filter(|stored| stored.scheduled);
    lines.extend(scheduled.map(|stored| format!("resent until {}", stored.resends_until)));
    lines.retain(|line| !line.is_empty());
    lines
}

pub(super) fn print_groups(response: &Value) -> Result<(), CliError> {
    let StepGroups { groups, actors, partial, .. } = decode(response)?;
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
    let with_steps: u64 = groups.iter().map(|group| group.requests).sum();
    let total = with_steps.max(actors.values().sum());
    if total > with_steps && !partial {
        println!("{:>6}  without a journal", total - with_steps);
    }
    if !actors.is_empty() {
        println!(
            "next: {}",
            labelled(actors.iter().map(|(actor, count)| (&**actor, json!(count))))
        );
    }
    println!("{}{total} unfinished", if partial { "at least " } else { "" });
    Ok(())
}
