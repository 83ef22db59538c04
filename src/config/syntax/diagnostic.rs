//! Configuration errors and warnings, with source positions.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Serialize, Serializer};
use thiserror::Error;

use super::file::Kind;
use super::reads::Recorder;
use crate::telemetry::text::printable;
use utoipa::ToSchema;

/// The severity of a diagnostic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The file is rejected.
    Error,
    /// The file is accepted but should be reviewed.
    Warning,
}

/// An error or warning. Printed as `FILE:LINE:COLUMN: error[RULE]: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Diagnostic {
    /// The file path as given.
    #[serde(serialize_with = "display_path")]
    #[schema(value_type = String)]
    pub file: PathBuf,
    /// The 1-based line; `None` if the diagnostic applies to the whole file.
    pub line: Option<usize>,
    /// The 1-based column, in characters.
    pub column: Option<usize>,
    /// Whether this is an error or a warning.
    pub severity: Severity,
    /// The rule's name.
    pub rule: &'static str,
    /// What is wrong, and what to do.
    pub message: String,
}

impl Diagnostic {
    /// An error about a file as a whole.
    pub fn of_file(file: &Path, rule: &'static str, message: impl Into<String>) -> Self {
        Self {
            file: file.to_owned(),
            line: None,
            column: None,
            severity: Severity::Error,
            rule,
            message: message.into(),
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", printable(&self.file.to_string_lossy()))?;
        if let (Some(line), Some(column)) = (self.line, self.column) {
            write!(f, "{line}:{column}:")?;
        }
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        write!(f, " {severity}[{}]: {}", self.rule, printable(&self.message))
    }
}

/// A file was rejected with at least one error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{}", lines(.findings))]
pub struct ConfigError {
    /// The diagnostics, in source order.
    pub findings: Vec<Diagnostic>,
}

impl From<Diagnostic> for ConfigError {
    fn from(finding: Diagnostic) -> Self {
        Self { findings: vec![finding] }
    }
}

/// The most diagnostics that are listed for a rejected file.
const LISTED_MAX: usize = 1000;

/// Rules that reject a setting although its meaning is clear. A rule that a release adds for an
/// existing setting belongs here, and its check must still produce the value.
const ADMISSION_RULES: &[&str] = &[
    "auth-ca-file",
    "derived-key-above-downstream",
    "forever-without-natural-key",
    "jwks-file",
    "key-max-above-downstream",
    "money-released",
    "money-retention",
    "retention-under-24h",
    "retention-under-retries",
];

/// Admission rules that an earlier release did not have. The policy file that a node reads at every
/// start may break them, so the check must also disable the unsafe action.
const NEWER_ADMISSION_RULES: &[&str] = &[
    "ambiguous-lookup",
    "anonymous-then-cookie",
    "misleading-route",
    "money-not-found",
    "resume-without-journal",
    "unlisted-api-key",
    "unnamed-users",
    "webhook-failure",
];

/// Which rules reject a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validation {
    /// All of them.
    Strict,
    /// A node is starting with this file, so [`NEWER_ADMISSION_RULES`] only warn.
    Startup,
    /// The policy is active or comes from a backup, so [`ADMISSION_RULES`] only warn too.
    Accepted,
}

/// Collects the diagnostics for one file.
pub(crate) struct Diagnostics<'a> {
    validation: Validation,
    file: &'a Path,
    text: &'a str,
    found: RefCell<Vec<(usize, Diagnostic)>>,
    pub(super) recorder: Option<&'a Recorder<'a>>,
    /// What the file is read as, if its settings are checked.
    pub(super) kind: Option<Kind>,
}

impl<'a> Diagnostics<'a> {
    pub(crate) fn new(file: &'a Path, text: &'a str) -> Self {
        Self {
            file,
            text,
            validation: Validation::Strict,
            found: RefCell::default(),
            recorder: None,
            kind: None,
        }
    }

    /// Also reports each call of a getter to `recorder`.
    pub(crate) fn recording(self, recorder: &'a Recorder<'a>) -> Self {
        Self { recorder: Some(recorder), ..self }
    }

    pub(crate) fn of_kind(self, kind: Kind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    pub(crate) fn with(self, validation: Validation) -> Self {
        Self { validation, ..self }
    }

    /// The byte offsets of the errors so far.
    pub(crate) fn error_offsets(&self) -> BTreeSet<usize> {
        let found = self.found.borrow();
        found.iter().filter(|(_, it)| it.severity == Severity::Error).map(|(at, _)| *at).collect()
    }

    /// The file path as given.
    pub(crate) fn file(&self) -> &'a Path {
        self.file
    }

    /// The text of a span, as written in the file.
    pub(crate) fn source(&self, at: &Range<usize>) -> &'a str {
        self.text.get(at.clone()).unwrap_or_default()
    }

    /// Reports an error at a span.
    pub(crate) fn error(&self, at: &Range<usize>, rule: &'static str, message: impl Into<String>) {
        let is_waived = (self.validation == Validation::Accepted
            && ADMISSION_RULES.contains(&rule))
            || (self.validation != Validation::Strict && NEWER_ADMISSION_RULES.contains(&rule));
        let severity = if is_waived { Severity::Warning } else { Severity::Error };
        self.note(at, severity, rule, message.into());
    }

    /// Reports a warning at a span.
    pub(crate) fn warn(&self, at: &Range<usize>, rule: &'static str, message: impl Into<String>) {
        self.note(at, Severity::Warning, rule, message.into());
    }

    /// Reports an error for the whole file.
    pub(crate) fn error_of_file(&self, rule: &'static str, message: impl Into<String>) {
        let diagnostic = Diagnostic::of_file(self.file, rule, message);
        self.found.borrow_mut().push((0, diagnostic));
    }

    /// Returns the value and its warnings, or the diagnostics if any is an error.
    ///
    /// `value` may be `None` only if an error was reported.
    pub(crate) fn conclude<T>(self, value: Option<T>) -> Result<(T, Vec<Diagnostic>), ConfigError> {
        let mut found = self.found.into_inner();
        found.sort_by_key(|(offset, _)| *offset);
        // A setting in [defaults] is read once for every operation.
        found.dedup_by(|left, right| left == right);
        let mut findings = locate(self.text, found);
        if findings.iter().any(|diagnostic| diagnostic.severity == Severity::Error) {
            if findings.len() > LISTED_MAX {
                findings.retain(|diagnostic| diagnostic.severity == Severity::Error);
            }
            if findings.len() > LISTED_MAX {
                let message = format!("{} more errors are not listed", findings.len() - LISTED_MAX);
                findings.truncate(LISTED_MAX);
                findings.push(Diagnostic::of_file(self.file, "too-many-errors", message));
            }
            return Err(ConfigError { findings });
        }
        let value = value.expect("a value is missing only when an error was noted");
        Ok((value, findings))
    }

    fn note(&self, at: &Range<usize>, severity: Severity, rule: &'static str, message: String) {
        // `locate` fills in the position.
        let diagnostic = Diagnostic {
            file: self.file.to_owned(),
            line: Some(1),
            column: Some(1),
            severity,
            rule,
            message,
        };
        self.found.borrow_mut().push((at.start, diagnostic));
    }
}

/// Converts sorted byte offsets to lines and columns in one pass over the text.
fn locate(text: &str, found: Vec<(usize, Diagnostic)>) -> Vec<Diagnostic> {
    let mut characters = text.char_indices().peekable();
    let (mut line, mut column) = (1, 1);
    let located = found.into_iter().map(|(offset, mut diagnostic)| {
        while let Some((_, character)) = characters.next_if(|(at, _)| *at < offset) {
            (line, column) = if character == '\n' { (line + 1, 1) } else { (line, column + 1) };
        }
        if diagnostic.line.is_some() {
            (diagnostic.line, diagnostic.column) = (Some(line), Some(column));
        }
        diagnostic
    });
    located.collect()
}

fn lines(findings: &[Diagnostic]) -> String {
    findings.iter().map(Diagnostic::to_string).collect::<Vec<_>>().join("\n")
}

fn display_path<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&path.display())
}
