//! Takes rows through `policy explain`.
//!
//! It knows no records. So it must protect a request whose answer depends on one, find the same key
//! in a request and in its replayed retry, and agree with any other answer.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use super::answer::{REPLAY, RUNS, UNPROTECTED};
use super::entry_point::EntryPoint;
use super::node::complete_policy;
use super::request::Draft;
use super::table::Row;
use super::{Case, placeholders};
use crate::support::verdicts::Request;

const FROM_RECORDS: [&str; 8] = [
    RUNS,
    REPLAY,
    "key-in-progress",
    "key-reused",
    "operation-mismatch",
    "outcome-indeterminate",
    "replay-redirect",
    "response-not-replayable",
];

struct Explainer {
    binary: PathBuf,
    folder: TempDir,
    /// Many rows share a request, and each report takes a process.
    reports: HashMap<Request, Result<Value, String>>,
}

/// Returns a result for each case. All have the same policy.
pub(super) async fn check_all(binary: &Path, batch: &[Case<'_>]) -> Vec<Result<(), String>> {
    let folder = tempfile::tempdir().unwrap();
    let policy = complete_policy(&batch[0].0.policy, false);
    fs::write(folder.path().join("policy.toml"), policy).unwrap();
    placeholders::write_key_set(folder.path());

    let mut explainer = Explainer { binary: binary.to_owned(), folder, reports: HashMap::new() };
    let mut results = Vec::new();
    for (row, _) in batch {
        results.push(explainer.check(row).await);
    }
    results
}

impl Explainer {
    async fn check(&mut self, row: &Row) -> Result<(), String> {
        let answer = row.expected(EntryPoint::Explain).without_status();
        let expected = match answer {
            UNPROTECTED => "pass",
            _ if FROM_RECORDS.contains(&answer) => "protect",
            code => code,
        };
        let second = self.report(&row.second).await?;
        let got = second["problem"].as_str().or(second["action"].as_str()).unwrap();
        if got != expected {
            return Err(format!("expected {expected:?}, got {got:?}"));
        }

        if answer == REPLAY {
            let first = self.report(&row.first).await?;
            if first["key"] != second["key"] {
                return Err(format!("the keys are {} and {}", first["key"], second["key"]));
            }
        }
        Ok(())
    }

    async fn report(&mut self, draft: &Draft) -> Result<Value, String> {
        let request = draft.with_key("k");
        if let Some(report) = self.reports.get(&request) {
            return report.clone();
        }
        let (binary, policy) = (self.binary.clone(), self.folder.path().join("policy.toml"));
        let explained = request.clone();
        let report = tokio::task::spawn_blocking(move || explained.explain(&binary, &policy));
        self.reports.entry(request).or_insert(report.await.unwrap()).clone()
    }
}
