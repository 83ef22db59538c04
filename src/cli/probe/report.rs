//! Probe results as a table or JSON.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::requests::Observations;
use super::verdicts::{Concurrent, Mismatch, Retry, summary};
use crate::claim::replay::EXPIRES;
use crate::config::Field;
use crate::telemetry::text::printable;
use crate::terms;

/// One result, with a machine-readable value and an explanation.
struct Term {
    name: &'static str,
    found: &'static str,
    detail: String,
}

/// All terms in the order in which they are printed.
pub(super) struct Report {
    honoured: Option<bool>,
    terms: Vec<Term>,
}

impl Report {
    pub(super) fn of(seen: &Observations, key: &Field) -> Self {
        let honoured = seen.honoured();
        let header = match honoured {
            Some(true) => "honoured",
            Some(false) => "ignored",
            None => "unclear",
        };
        let terms = [
            ("header", (header, key.to_string().trim_start_matches("header:").to_owned())),
            ("replay", replay(seen)),
            ("marker", marker(&seen.retry)),
            ("retention", retention(seen)),
            ("concurrency", concurrency(seen.concurrent.as_ref())),
            ("mismatch", mismatch(seen.mismatch.as_ref())),
            ("key_limit", key_limit(seen.key_lengths)),
            ("passage", passage(seen)),
            ("terms", published(seen.published)),
            ("effects", (NOT_MEASURED, UNSEEN.to_owned())),
        ];
        let terms = terms.into_iter().map(|(name, (found, detail))| Term { name, found, detail });
        Self { honoured, terms: terms.collect() }
    }

    pub(super) fn are_keys_honoured(&self) -> bool {
        self.honoured == Some(true)
    }

    pub(super) fn to_json(&self) -> Value {
        let terms = self.terms.iter().map(|term| {
            (term.name.to_owned(), json!({ "found": term.found, "detail": term.detail }))
        });
        Value::Object(terms.collect::<Map<_, _>>())
    }

    pub(super) fn to_table(&self) -> String {
        let line = |term: &Term| {
            let name = term.name.replace('_', " ");
            let detail = printable(&term.detail);
            format!("{name:<12} {:<14} {detail}", term.found).trim_end().to_owned() + "\n"
        };
        self.terms.iter().map(line).collect()
    }
}

type TermValue = (&'static str, String);

const NOT_MEASURED: &str = "not measured";

const UNSEEN: &str = "responses cannot show a second effect after a crash or a refreshed token; \
                      `oncegate verify` counts those";

fn replay(seen: &Observations) -> TermValue {
    let status = seen.repeated.status().as_u16();
    match seen.retry {
        Retry::Replayed(_) => ("replayed", format!("{status}, the original response")),
        Retry::Refused => ("refused", summary(&seen.repeated)),
        Retry::Executed => ("executed", format!("{status}, a different response")),
        Retry::Unclear => ("unclear", "different keys also get this response".into()),
    }
}

fn marker(retry: &Retry) -> TermValue {
    match retry {
        Retry::Replayed(Some(line)) => ("there", line.clone()),
        _ => ("none", String::new()),
    }
}

fn retention(seen: &Observations) -> TermValue {
    let left = seen.repeated.headers().get(EXPIRES);
    match left.and_then(|value| value.to_str().ok()?.parse().ok()) {
        Some(seconds) => {
            let left = humantime::format_duration(Duration::from_secs(seconds));
            ("said", format!("{left} from now"))
        }
        None => ("not said", String::new()),
    }
}

fn concurrency(concurrent: Option<&Concurrent>) -> TermValue {
    match concurrent {
        None => (NOT_MEASURED, String::new()),
        Some(Concurrent::Refused(detail)) => ("refused", detail.clone()),
        Some(Concurrent::Shared) => ("shared", "both received the same response".into()),
        Some(Concurrent::Executed) => ("executed", "both concurrent requests executed".into()),
        Some(Concurrent::Neither(detail)) => ("neither", format!("both were rejected: {detail}")),
    }
}

fn mismatch(mismatch: Option<&Mismatch>) -> TermValue {
    match mismatch {
        None => (NOT_MEASURED, "the body is not a JSON object: pass --other-body".into()),
        Some(Mismatch::Refused(detail)) => ("refused", detail.clone()),
        Some(Mismatch::Replayed) => ("replayed", "requests are not compared".into()),
        Some(Mismatch::Executed) => ("executed", String::new()),
        Some(Mismatch::Unclear) => ("unclear", "rejected with any key: pass --other-body".into()),
    }
}

fn key_limit(lengths: Option<(usize, Option<usize>)>) -> TermValue {
    match lengths {
        None => (NOT_MEASURED, String::new()),
        Some((taken, None)) => ("over", format!("{taken} bytes accepted")),
        Some((taken, Some(refused))) if taken + 1 == refused => ("exact", format!("{taken} bytes")),
        Some((taken, Some(refused))) => {
            ("between", format!("{taken} bytes accepted, {refused} rejected"))
        }
    }
}

/// Whether the key reaches a server that recognizes it.
fn passage(seen: &Observations) -> TermValue {
    let found = match seen.honoured() == Some(true) || seen.echoed {
        true => "arrives",
        false => "no sign",
    };
    let via = seen.via.as_ref().map_or_else(String::new, |via| format!("via {via}"));
    (found, via)
}

fn published(published: bool) -> TermValue {
    if published { ("published", terms::PATH.to_owned()) } else { ("not published", String::new()) }
}
