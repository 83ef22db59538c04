//! `oncegate records show` for people, and `oncegate records get` for scripts.

use serde_json::{Value, json};

use super::{list, next, steps};
use crate::api::responses::AdminRecord;
use crate::cli::CliError;
use crate::cli::admin_api::print_document;
use crate::cli::cells::cell;
use crate::cli::output::wrap;
use crate::cli::response::decode_record;
use crate::telemetry::text::printable;

const LABEL_WIDTH: usize = 14;

const FINAL_ERROR: &str = "error: the work failed for good, and later runs raise that error again";

pub(super) fn show(mut document: Value, as_json: bool) -> Result<(), CliError> {
    if as_json {
        print_document(&document);
    } else {
        let summary = summary(&decode_record(&mut document)?);
        println!("{summary}\nAdd --json for the whole record.");
    }
    Ok(())
}

/// Unless `is_quiet`, the steps and any remedy follow on standard error.
pub(super) fn print_json(mut document: Value, is_quiet: bool) {
    print_document(&document);
    let Some(record) = decode_record(&mut document).ok().filter(|_| !is_quiet) else { return };
    let remedy = record.next.as_ref().filter(|next| next.needs_operator());
    for line in steps::lines(&record).iter().chain(remedy.map(|next| &next.advice)) {
        eprintln!("{}", printable(line.trim_end()));
    }
}

fn summary(shown: &AdminRecord<'_>) -> String {
    let mut text = String::new();
    for (label, value) in fields(shown).iter().filter(|(_, value)| !value.is_null()) {
        text += &format!("{label:LABEL_WIDTH$} {}\n", cell(value));
    }

    let steps = steps::lines(shown);
    if !steps.is_empty() {
        text.push('\n');
        text.extend(steps.iter().map(|line| format!("{}\n", printable(line.trim_end()))));
    }
    if let Some(next) = &shown.next {
        text += &format!("\nnext: {}\n   {}\n", next::headline(next), wrap(&next.advice, 3));
    }
    text
}

fn fields(shown: &AdminRecord<'_>) -> Vec<(&'static str, Value)> {
    let AdminRecord { named, record, details, .. } = shown;
    let generation = record.generation.as_ref();
    // A restore moves the last attempt of an unfinished request to its own time.
    let began_earlier = generation.filter(|current| current.first_granted_at != current.granted_at);
    let completed = record.completed.as_ref();
    let response = completed.and_then(|completed| completed.revisions.last());
    let status = response.map(|last| last.response.status).or(details.upstream_status);
    let has_failed = completed.is_some_and(|completed| completed.final_error);
    let request = details.method.zip(details.path).map(|(method, path)| format!("{method} {path}"));
    let resolution = record
        .history
        .last()
        .map(|last| format!("{} by {}: {}", last.verdict, last.by, last.reason));

    vec![
        ("key", json!(named.key)),
        ("tenant", json!(named.tenant)),
        ("sub-account", json!(Some(&named.sub_account).filter(|values| !values.is_empty()))),
        ("credential", json!(named.credential)),
        ("operation", json!(named.operation)),
        ("request", json!(request)),
        ("references", json!(Some(&details.references).filter(|values| !values.is_empty()))),
        ("request-id", json!(details.request_id)),
        ("upstream-key", json!(details.upstream_key)),
        ("state", json!(record.state)),
        ("status", json!(status.filter(|_| !has_failed))),
        ("outcome", json!(has_failed.then_some(FINAL_ERROR))),
        ("cause", json!(details.cause)),
        ("blocked-step", json!(generation.and_then(|current| current.blocked_step.as_ref()))),
        ("attempts", json!(generation.map(|current| current.attempts))),
        ("first-attempt", json!(began_earlier.map(|current| &current.first_granted_at))),
        ("last-attempt", json!(generation.map(|current| &current.granted_at))),
        ("releasable-at", json!(shown.releasable_at)),
        ("reconciler", json!(shown.reconciler.as_ref().and_then(list::last_lookup))),
        ("resolution", json!(resolution)),
        ("to-approve", json!(shown.pending_approval)),
        ("record", json!(named.record)),
        ("fence", json!(generation.map(|current| current.fence))),
    ]
}
