//! Runs a series of tests and tabulates the results. Each result is saved immediately, so an
//! interrupted matrix can resume with the same programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::pin::pin;
use std::time::Instant;

use crate::history::read_lines;
use crate::report::Report;
use crate::run::{Plan, Test};

/// The results file in the output directory.
const RESULTS: &str = "results.ndjson";

/// The columns of the table.
const COLUMNS: [&str; 16] = [
    "fault",
    "runs",
    "skipped",
    "harness failed",
    "calls",
    "keys",
    "faults injected",
    "changes",
    "violations",
    "undecided",
    "longest without a new key",
    "slowest recovery",
    "fault to first new key, p99",
    "healed to first new key, max",
    "served by the majority, 5 s into a partition",
    "seeds",
];

/// The Markdown summary in the output directory.
const TABLE: &str = "results.md";

/// Conditions for stopping a matrix early.
#[derive(Clone, Copy, Debug, Default)]
pub struct End {
    /// Start no run after this many minutes.
    pub minutes: Option<u64>,
    /// Stop after the first run with a violation.
    pub found: bool,
}

/// Runs the plans that have no result yet, until `stop` resolves, and writes the table. Returns
/// `true` if it was not interrupted, some run passed, and every other one was skipped.
///
/// # Errors
/// Fails if there is no plan, or if a result cannot be written.
pub async fn run(
    plans: &[Plan],
    folder: &Path,
    end: End,
    stop: impl Future<Output = ()>,
    on_report: impl FnMut(&Plan, &Report) -> Result<(), String>,
) -> Result<bool, String> {
    run_tests(plans, folder, end, stop, on_report).await
}

/// [`run`] for any kind of test.
pub(crate) async fn run_tests<T: Test>(
    plans: &[T],
    folder: &Path,
    end: End,
    stop: impl Future<Output = ()>,
    mut on_report: impl FnMut(&T, &Report) -> Result<(), String>,
) -> Result<bool, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let fingerprint = plans.first().ok_or("these arguments select no run")?.fingerprint()?;
    fs::create_dir_all(folder).map_err(failed)?;
    let path = folder.join(RESULTS);
    let mut results: Vec<Report> =
        if path.exists() { read_lines(&path).map_err(failed)? } else { Vec::new() };
    let mut file = File::options().create(true).append(true).open(&path).map_err(failed)?;
    let (mut stop, mut stopped) = (pin!(stop), false);
    let planned: Vec<_> = plans.iter().map(Test::blank_report).collect();
    let is_planned = |result: &Report| planned.iter().any(|plan| is_result_of(result, plan));

    // A result says nothing about other programs, and a run without a verdict is tried again.
    results.retain(|result| {
        let has_verdict = result.failed.is_none() && result.skipped.is_none();
        result.fingerprint == fingerprint && (has_verdict || !is_planned(result))
    });

    for (plan, blank) in plans.iter().zip(&planned) {
        let found = end.found && results.iter().any(|result| result.violations() > 0);
        if found || end.minutes.is_some_and(|minutes| spent(&planned, &results) >= minutes * 60_000)
        {
            break;
        }
        if results.iter().any(|result| is_result_of(result, blank)) {
            continue;
        }
        let begin = Instant::now();
        let done = tokio::select! {
            biased;
            () = &mut stop => None,
            done = plan.run() => Some(done),
        };
        let Some(done) = done else {
            // Dropping the run killed its nodes. It starts over when the matrix resumes.
            plan.tear_down().await?;
            stopped = true;
            break;
        };
        let mut report =
            done.unwrap_or_else(|why| Report { failed: Some(why), ..plan.blank_report() });
        report.took_ms = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
        report.fingerprint.clone_from(&fingerprint);
        let line = serde_json::to_string(&report).map_err(|error| error.to_string())?;
        writeln!(file, "{line}").map_err(failed)?;
        on_report(plan, &report)?;
        results.push(report);
    }
    fs::write(folder.join(TABLE), table(&results)).map_err(failed)?;

    // The table also shows other series in this folder, but they have had their own verdicts.
    results.retain(|result| is_planned(result) && result.skipped.is_none());
    Ok(!stopped && !results.is_empty() && results.iter().all(Report::passed))
}

/// Total time spent on `plans` so far, in milliseconds.
fn spent(plans: &[Report], results: &[Report]) -> u64 {
    let of_these = |result: &&Report| plans.iter().any(|plan| is_result_of(result, plan));
    results.iter().filter(of_these).map(|result| result.took_ms).sum()
}

fn is_result_of(result: &Report, plan: &Report) -> bool {
    result.workload == plan.workload
        && result.fault == plan.fault
        && result.seed == plan.seed
        && result.seconds == plan.seconds
}

/// Totals for one fault.
#[derive(Default)]
struct Row {
    runs: usize,
    skipped: usize,
    failed: usize,
    operations: usize,
    keys: usize,
    installed: usize,
    changes: usize,
    violations: usize,
    undecided: usize,
    unavailable_ms: u64,
    recovered_ms: u64,
    first_decided_ms: Vec<u64>,
    decided_again_ms: u64,
    majority_calls: usize,
    majority_answered: usize,
    seeds: Vec<u64>,
}

/// The table, in Markdown, one row for each fault.
fn table(results: &[Report]) -> String {
    let mut rows: BTreeMap<&str, Row> = BTreeMap::new();
    for report in results {
        let row = rows.entry(&report.fault).or_default();
        row.skipped += usize::from(report.skipped.is_some());
        row.failed += usize::from(report.failed.is_some());
        if report.skipped.is_some() || report.failed.is_some() {
            continue;
        }
        row.runs += 1;
        row.operations += report.operations;
        row.keys += report.keys;
        row.installed += report.installed.len();
        row.changes += report.changes;
        row.violations += report.violations();
        row.undecided += report.undecided();
        row.unavailable_ms = row.unavailable_ms.max(report.unavailable_ms);
        row.recovered_ms = row.recovered_ms.max(report.recovered_ms);
        row.first_decided_ms.extend(&report.first_decided_ms);
        let again = report.decided_again_ms.iter().copied().max().unwrap_or(0);
        row.decided_again_ms = row.decided_again_ms.max(again);
        row.majority_calls += report.majority_calls;
        row.majority_answered += report.majority_answered;
        row.seeds.push(report.seed);
    }
    let mut text = format!("| {} |\n|{}\n", COLUMNS.join(" | "), "---|".repeat(COLUMNS.len()));
    for (fault, row) in &mut rows {
        text += &line(fault, row);
    }
    text + &summary(results, &rows)
}

/// A one-line total of all completed runs.
fn summary(results: &[Report], rows: &BTreeMap<&str, Row>) -> String {
    let sum = |of: fn(&Row) -> usize| rows.values().map(of).sum::<usize>();
    let commits: BTreeSet<_> = results.iter().map(|report| report.commit.as_str()).collect();
    let commits: Vec<_> = commits.into_iter().filter(|commit| !commit.is_empty()).collect();
    let took_ms: u64 = results.iter().map(|report| report.took_ms).sum();
    format!(
        "\n{} runs in {} minutes, {} calls on {} keys, {} faults injected, {} violations, {} \
         undecided; commit {}\n",
        sum(|row| row.runs),
        took_ms / 60_000,
        sum(|row| row.operations),
        sum(|row| row.keys),
        sum(|row| row.installed),
        sum(|row| row.violations),
        sum(|row| row.undecided),
        commits.join(", ")
    )
}

fn line(fault: &str, row: &mut Row) -> String {
    row.first_decided_ms.sort_unstable();
    let rank = (row.first_decided_ms.len() * 99).div_ceil(100);
    let first = rank.checked_sub(1).and_then(|rank| row.first_decided_ms.get(rank));
    let first = first.map_or_else(|| "-".to_owned(), |millis| format!("{millis} ms"));
    let (least, most) = (row.seeds.iter().min(), row.seeds.iter().max());
    let seeds = match (least, most) {
        (Some(least), Some(most)) if least != most => format!("{least} to {most}"),
        (Some(least), _) => least.to_string(),
        _ => "-".to_owned(),
    };
    let again = match row.first_decided_ms.is_empty() {
        true => "-".to_owned(),
        false => format!("{} ms", row.decided_again_ms),
    };
    let majority = match row.majority_calls {
        0 => "-".to_owned(),
        calls => format!("{} of {calls}", row.majority_answered),
    };
    format!(
        "| {fault} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} ms | {} ms | {first} | \
         {again} | {majority} | {seeds} |\n",
        row.runs,
        row.skipped,
        row.failed,
        row.operations,
        row.keys,
        row.installed,
        row.changes,
        row.violations,
        row.undecided,
        row.unavailable_ms,
        row.recovered_ms
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Finding;

    fn report(fault: &str, seed: u64) -> Report {
        Report {
            fault: fault.to_owned(),
            seed,
            commit: "abc".to_owned(),
            took_ms: 90_000,
            operations: 10,
            installed: vec!["x".to_owned()],
            changes: 3,
            unavailable_ms: seed * 100,
            first_decided_ms: vec![seed],
            decided_again_ms: vec![seed + 1],
            majority_calls: 5,
            majority_answered: 4,
            ..Report::default()
        }
    }

    /// A test whose result is given.
    struct Scripted {
        programs: &'static str,
        result: Report,
    }

    impl Test for Scripted {
        fn directory(&self) -> std::path::PathBuf {
            self.programs.into()
        }

        fn blank_report(&self) -> Report {
            report(&self.result.fault, self.result.seed)
        }

        fn fingerprint(&self) -> Result<String, String> {
            Ok(self.programs.to_owned())
        }

        async fn run(&self) -> Result<Report, String> {
            Ok(self.result.clone())
        }
    }

    /// Runs a series until a violation. Returns whether it passed, and how many of its tests ran.
    async fn series(folder: &Path, programs: &'static str, results: &[Report]) -> (bool, usize) {
        let tests = results.iter().map(|result| Scripted { programs, result: result.clone() });
        let tests = Vec::from_iter(tests);
        let mut runs = 0;
        let count = |_: &Scripted, _: &Report| {
            runs += 1;
            Ok(())
        };

        let end = End { minutes: None, found: true };
        let passed = run_tests(&tests, folder, end, std::future::pending(), count).await.unwrap();
        (passed, runs)
    }

    fn with_finding(seed: u64, add: fn(&mut Finding, String)) -> Report {
        let mut finding = Finding::new("executions");
        add(&mut finding, "twice".to_owned());
        Report { findings: vec![finding], ..report("loss", seed) }
    }

    #[tokio::test]
    async fn saved_result_counts_only_for_the_same_programs() {
        let folder = tempfile::tempdir().unwrap();
        let passing = [report("loss", 1)];
        let failing = [with_finding(1, Finding::violated)];

        assert_eq!(series(folder.path(), "old", &passing).await, (true, 1));
        assert_eq!(series(folder.path(), "old", &passing).await, (true, 0));
        assert_eq!(series(folder.path(), "broken", &failing).await, (false, 1));
        assert_eq!(series(folder.path(), "broken", &passing).await, (false, 0));
        assert_eq!(series(folder.path(), "fixed", &passing).await, (true, 1));
    }

    #[tokio::test]
    async fn skipped_run_is_no_pass_and_is_tried_again() {
        let folder = tempfile::tempdir().unwrap();
        let skipped = Report { skipped: Some("no root".to_owned()), ..report("loss", 1) };

        assert_eq!(series(folder.path(), "same", &[skipped]).await, (false, 1));
        assert_eq!(series(folder.path(), "same", &[report("loss", 1)]).await, (true, 1));
    }

    #[tokio::test]
    async fn search_for_a_violation_continues_after_an_undecided_run() {
        let folder = tempfile::tempdir().unwrap();
        let undecided = with_finding(1, Finding::undecided);
        let results = [undecided, with_finding(2, Finding::violated), report("loss", 3)];

        assert_eq!(series(folder.path(), "same", &results).await, (false, 2));
    }

    #[test]
    fn table_totals_exclude_skipped_runs() {
        let mut violated = report("kill-one", 7);
        violated.findings.push(Finding {
            checker: "executions".to_owned(),
            violations: vec!["twice".to_owned()],
            undecided: Vec::new(),
        });
        let skipped = Report { skipped: Some("no root".to_owned()), ..report("kill-one", 9) };
        let table = table(&[report("kill-one", 3), violated, skipped, report("loss", 1)]);
        let lines: Vec<_> = table.lines().skip(2).collect();
        assert_eq!(
            lines,
            [
                "| kill-one | 2 | 1 | 0 | 20 | 0 | 2 | 6 | 1 | 0 | 700 ms | 0 ms | 7 ms | 8 ms | \
                 8 of 10 | 3 to 7 |",
                "| loss | 1 | 0 | 0 | 10 | 0 | 1 | 3 | 0 | 0 | 100 ms | 0 ms | 1 ms | 2 ms | \
                 4 of 5 | 1 |",
                "",
                "3 runs in 6 minutes, 30 calls on 0 keys, 3 faults injected, 1 violations, 0 \
                 undecided; commit abc",
            ]
        );
    }
}
