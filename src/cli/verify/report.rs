//! Prints each scenario's line as it ends, or one JSON object at the end.

use std::time::Instant;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::counts::{self, Amount};
use crate::cli::CliError;
use crate::cli::output::wrap;
use crate::telemetry::text::printable;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Once,
    Twice,
    Lost,
    Waits,
    Unchecked,
}

impl Verdict {
    const ALL: [Self; 5] = [Self::Once, Self::Twice, Self::Lost, Self::Waits, Self::Unchecked];

    fn text(self) -> &'static str {
        match self {
            Self::Once => "ran once",
            Self::Twice => "ran twice",
            Self::Lost => "lost an effect",
            Self::Waits => "would wait for an operator",
            Self::Unchecked => "not checked",
        }
    }
}

impl Serialize for Verdict {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

/// The result of one scenario.
#[derive(Serialize)]
pub(super) struct Line {
    name: String,
    pub(super) verdict: Verdict,
    pub(super) failed: bool,
    pub(super) detail: Option<String>,
    pub(super) advice: Option<String>,
    moved: Option<Vec<f64>>,
}

impl Line {
    pub(super) fn new(verdict: Verdict) -> Self {
        Self {
            name: String::new(),
            verdict,
            failed: false,
            detail: None,
            advice: None,
            moved: None,
        }
    }

    pub(super) fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    pub(super) fn moved(self, moved: &[Amount]) -> Self {
        Self { moved: Some(counts::numbers(moved)), ..self }
    }

    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    pub(super) fn fail(self, advice: impl Into<String>) -> Self {
        Self { failed: true, ..self.advise(advice) }
    }
}

pub(super) struct Report {
    is_json: bool,
    began: Instant,
    clean: Value,
    lines: Vec<Line>,
}

impl Report {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, began: Instant::now(), clean: Value::Null, lines: Vec::new() }
    }

    pub(super) fn begin(&mut self, operation: &str, status: u16, moved: &[Amount]) {
        self.clean =
            json!({"operation": operation, "status": status, "moved": counts::numbers(moved)});
        if !self.is_json {
            println!("Operation: {}", printable(operation));
            println!(
                "A clean request gets {status}, and moves the counts by {}.\n",
                counts::text(moved)
            );
        }
        for (index, _) in moved.iter().enumerate().filter(|it| *it.1 == 0) {
            let line = Line::new(Verdict::Unchecked).detail("a clean request does not move it");
            self.add(&format!("count {}", index + 1), line);
        }
    }

    /// Each advice is printed once, under the first line that has it.
    pub(super) fn add(&mut self, name: &str, line: Line) {
        if !self.is_json {
            let mark = match line.verdict {
                _ if line.failed => "FAIL",
                Verdict::Once => "ok",
                _ => "-",
            };
            let mut text = format!("{mark:<5}{name:<34} {}", line.verdict.text());
            text.extend(line.detail.iter().map(|it| format!(" ({it})")));
            println!("{}", printable(&text));
            let is_new = self.lines.iter().all(|it| it.advice != line.advice);
            if let Some(advice) = line.advice.as_ref().filter(|_| is_new) {
                println!("{:6}{}", "", wrap(advice, 6));
            }
        }
        self.lines.push(Line { name: name.to_owned(), ..line });
    }

    pub(super) fn finish(self, result: Result<(), CliError>) -> Result<(), CliError> {
        let passed = result.is_ok() && self.lines.iter().all(|it| !it.failed);
        if self.is_json {
            let error = result.as_ref().err().map(CliError::to_string);
            let (clean, lines) = (&self.clean, &self.lines);
            let report =
                json!({"passed": passed, "error": error, "clean": clean, "scenarios": lines});
            println!("{report:#}");
        } else if result.is_ok() {
            let totals = Verdict::ALL.into_iter().filter_map(|verdict| {
                let count = self.lines.iter().filter(|it| it.verdict == verdict).count();
                (count > 0).then(|| format!("{count} {}", verdict.text()))
            });
            let (totals, seconds) = (Vec::from_iter(totals), self.began.elapsed().as_secs());
            let word = if passed { "No failure" } else { "FAILED" };
            println!("\n{word} in {seconds} s: {}.", totals.join(", "));
        }
        result.and(if passed { Ok(()) } else { Err(CliError::Printed) })
    }
}
