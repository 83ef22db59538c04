//! Prints each scenario's line as it ends, or one JSON object at the end.

use std::time::Instant;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::VerifyArgs;
use super::counts::{self, Amount};
use super::gaps::{self, Gap};
use crate::advice::Entry;
use crate::cli::CliError;
use crate::cli::output::wrap;
use crate::telemetry::text::printable;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Once,
    /// The client was told of a failure, and no effect remains.
    Refused,
    /// A resend under the prefix has got to the journal's library.
    Delivered,
    /// A request that nothing should serve has reached the handler.
    Admitted,
    /// The API has served another caller's request.
    Accepted,
    /// The request works only without the gateway.
    Hindered,
    /// A caller whom the API refuses has got a replay.
    Leaked,
    Twice,
    Lost,
    Waits,
    /// The key is blocked, but nobody needs to act on it.
    Expires,
    /// The gateway has advice for the policy.
    Misfit,
    Unchecked,
}

impl Verdict {
    const ALL: [Self; 13] = [
        Self::Once,
        Self::Refused,
        Self::Delivered,
        Self::Admitted,
        Self::Accepted,
        Self::Hindered,
        Self::Leaked,
        Self::Twice,
        Self::Lost,
        Self::Waits,
        Self::Expires,
        Self::Misfit,
        Self::Unchecked,
    ];

    fn text(self) -> &'static str {
        match self {
            Self::Once => "ran once",
            Self::Refused => "refused",
            Self::Delivered => "reached the library",
            Self::Admitted => "reached the handler",
            Self::Accepted => "accepted",
            Self::Hindered => "failed only with a key",
            Self::Leaked => "got another caller's response",
            Self::Twice => "ran twice",
            Self::Lost => "lost an effect",
            Self::Waits => "would wait for an operator",
            Self::Expires => "would be blocked until its key expires",
            Self::Misfit => "did not fit the policy",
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
    /// Whether it needs a look, although it does not fail the run.
    warning: bool,
    /// Lines for the user to copy.
    cure: Option<String>,
    moved: Option<Vec<f64>>,
    #[serde(skip)]
    pub(super) fails_if_strict: bool,
    #[serde(skip)]
    gaps: Vec<Gap>,
}

impl Line {
    pub(super) fn new(verdict: Verdict) -> Self {
        Self {
            name: String::new(),
            verdict,
            failed: false,
            detail: None,
            advice: None,
            warning: false,
            cure: None,
            moved: None,
            fails_if_strict: false,
            gaps: Vec::new(),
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

    pub(super) fn warn(self, advice: impl Into<String>) -> Self {
        Self { warning: true, ..self.advise(advice) }
    }

    pub(super) fn fail_with(self, entry: Entry) -> Self {
        let line = self.fail(entry.paragraph());
        Self { cure: entry.lines, ..line }
    }

    pub(super) fn warn_with(self, entry: Entry) -> Self {
        let line = self.warn(entry.paragraph());
        Self { cure: entry.lines, ..line }
    }

    pub(super) fn failing_if_strict(self) -> Self {
        Self { fails_if_strict: true, ..self }
    }

    /// Adds to what the last line lists as untested.
    pub(super) fn leaving(mut self, gap: Gap) -> Self {
        self.gaps.push(gap);
        self
    }
}

pub(super) struct Report {
    is_json: bool,
    is_strict: bool,
    has_counts: bool,
    /// Whether the operation's blocked keys expire by themselves.
    pub(super) has_expiry: bool,
    began: Instant,
    clean: Value,
    lines: Vec<Line>,
    gaps: Vec<Gap>,
}

impl Report {
    pub(super) fn new(args: &VerifyArgs) -> Self {
        Self {
            is_json: args.json,
            is_strict: args.strict || args.run.is_some(),
            has_counts: !args.counts.is_empty(),
            has_expiry: false,
            began: Instant::now(),
            clean: Value::Null,
            lines: Vec::new(),
            gaps: Vec::new(),
        }
    }

    pub(super) fn begin(&mut self, operation: &str, status: u16, moved: &[Amount]) {
        self.clean =
            json!({"operation": operation, "status": status, "moved": counts::numbers(moved)});
        if !self.is_json {
            println!("Operation: {}", printable(operation));
            if self.has_counts {
                let moved = counts::text(moved);
                println!("A clean request gets {status}, and moves the counts by {moved}.\n");
            } else {
                println!("A clean request gets {status}. Each success counts as one effect.\n");
            }
        }
        if !self.has_counts {
            self.leave_untested(gaps::effects());
        }
        if moved.iter().all(|moved| *moved == 0) {
            return;
        }
        for (index, _) in moved.iter().enumerate().filter(|it| *it.1 == 0) {
            let line = Line::new(Verdict::Unchecked).detail("a clean request does not move it");
            self.add(&format!("count {}", index + 1), line);
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.lines.iter().any(|line| line.name == name)
    }

    pub(super) fn leave_untested(&mut self, gap: Gap) {
        if !self.gaps.contains(&gap) {
            self.gaps.push(gap);
        }
    }

    /// Each advice is printed once, under the first line that has it.
    pub(super) fn add(&mut self, name: &str, mut line: Line) {
        if line.verdict == Verdict::Waits && self.has_expiry {
            line.verdict = Verdict::Expires;
        }
        line.failed |= self.is_strict && line.fails_if_strict;
        for gap in std::mem::take(&mut line.gaps) {
            if line.failed {
                line.advice.get_or_insert_with(|| format!("To test {}, {}.", gap.what, gap.how));
            }
            self.leave_untested(gap);
        }
        if !self.is_json {
            let mark = match line.verdict {
                _ if line.failed => "FAIL",
                _ if line.warning => "WARN",
                Verdict::Once | Verdict::Accepted | Verdict::Refused | Verdict::Delivered => "ok",
                _ => "-",
            };
            let mut text = format!("{mark:<5}{name:<34} {}", line.verdict.text());
            text.extend(line.detail.iter().map(|it| format!(" ({it})")));
            println!("{}", printable(&text));
            let is_new = self.lines.iter().all(|it| it.advice != line.advice);
            if let Some(advice) = line.advice.as_ref().filter(|_| is_new) {
                println!("{:6}{}", "", wrap(advice, 6));
            }
            let is_new = self.lines.iter().all(|earlier| earlier.cure != line.cure);
            for setting in line.cure.iter().filter(|_| is_new).flat_map(|cure| cure.lines()) {
                println!("{:11}{}", "", printable(setting));
            }
        }
        self.lines.push(Line { name: name.to_owned(), ..line });
    }

    pub(super) fn finish(self, result: Result<(), CliError>) -> Result<(), CliError> {
        let passed = result.is_ok() && self.lines.iter().all(|it| !it.failed);
        if self.is_json {
            let error = result.as_ref().err().map(CliError::to_string);
            let report = json!({
                "passed": passed,
                "strict": self.is_strict,
                "error": error,
                "clean": self.clean,
                "scenarios": self.lines,
                "untested": self.gaps,
            });
            println!("{report:#}");
        } else if result.is_ok() {
            let totals = Verdict::ALL.into_iter().filter_map(|verdict| {
                let count = self.lines.iter().filter(|it| it.verdict == verdict).count();
                (count > 0).then(|| format!("{count} {}", verdict.text()))
            });
            let totals = Vec::from_iter(totals).join(", ");
            let gaps = self.gaps.iter().map(|gap| format!("{} ({})", gap.what, gap.how));
            let gaps = Vec::from_iter(gaps).join("; ");
            let seconds = self.began.elapsed().as_secs();
            let word = if passed { "No failure" } else { "FAILED" };
            println!("\n{word} in {seconds} s: {totals}.\nNot tested: {}.", printable(&gaps));
        }
        result.and(if passed { Ok(()) } else { Err(CliError::Printed) })
    }
}
