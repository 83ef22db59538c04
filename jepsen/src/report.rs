//! The verdict and the availability statistics of a run.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::checker::{Case, Done, Finding, Window};
use crate::history::Installation;
use crate::operation::Verb;
use crate::run::{Plan, Test};

/// A run's result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The date in UTC.
    pub date: String,
    /// The commit that was checked out.
    pub commit: String,
    /// Identifies the programs that ran. A series reuses a result only for the same ones.
    pub fingerprint: String,
    /// The workload.
    pub workload: String,
    /// The fault.
    pub fault: String,
    /// The seed.
    pub seed: u64,
    /// Duration of the load phase, in seconds.
    pub seconds: u64,
    /// Duration of the whole run, in milliseconds.
    #[serde(default)]
    pub took_ms: u64,
    /// Number of client operations.
    pub operations: usize,
    /// Number of distinct keys.
    pub keys: usize,
    /// Number of executions in the ledger.
    pub executions: usize,
    /// Descriptions of the injected faults.
    pub installed: Vec<String>,
    /// Number of completed cluster changes.
    pub changes: usize,
    /// Why the run was skipped, if it was.
    pub skipped: Option<String>,
    /// Why the harness failed, if it did.
    pub failed: Option<String>,
    /// The findings of the checkers that did not pass.
    pub findings: Vec<Finding>,
    /// The longest time without a new key being decided, in milliseconds.
    pub unavailable_ms: u64,
    /// The longest time from the end of a fault until every node was ready, in milliseconds.
    pub recovered_ms: u64,
    /// For each fault, milliseconds from its start until a later request claimed a new key.
    pub first_decided_ms: Vec<u64>,
    /// For each fault, milliseconds from its end until a later request claimed a new key.
    pub decided_again_ms: Vec<u64>,
    /// Operations on the majority side, at least five seconds into a partition.
    pub majority_calls: usize,
    /// How many of those were served.
    pub majority_answered: usize,
}

impl Report {
    /// Builds the report of a run.
    pub async fn new(
        plan: &Plan,
        case: &Case,
        findings: Vec<Finding>,
        skipped: Option<String>,
    ) -> Self {
        Self { skipped, ..plan.blank_report() }.with_results(case, findings).await
    }

    /// Fills in the findings and the statistics of a finished run.
    pub(crate) async fn with_results(self, case: &Case, findings: Vec<Finding>) -> Self {
        let names: BTreeSet<_> = case.calls.iter().map(|done| &done.call.name).collect();
        let installed = case.windows.iter().filter_map(|window| match &window.installed {
            Some(Installation::Installed(what)) => Some(what.clone()),
            _ => None,
        });
        let recovered = case.windows.iter().filter_map(|window| window.recovered_ms);
        let windows = case.windows.iter();
        let healed = windows.filter_map(|window| first_decided_ms(case, window.healed?));
        let majority = majority(case);
        Self {
            date: command_output("date", &["-u", "+%F"]).await,
            commit: command_output("git", &["rev-parse", "--short", "HEAD"]).await,
            operations: case.calls.len(),
            keys: names.len(),
            executions: case.executions.iter().filter(|it| !it.refused).count(),
            installed: installed.collect(),
            changes: case.wishes.iter().filter(|wish| wish.ended.is_some()).count(),
            findings: findings.into_iter().filter(|finding| !finding.is_clean()).collect(),
            unavailable_ms: unavailable_ms(case),
            recovered_ms: recovered.max().unwrap_or(0),
            first_decided_ms: case
                .windows
                .iter()
                .filter_map(|window| first_decided_ms(case, window.begin))
                .collect(),
            decided_again_ms: healed.collect(),
            majority_calls: majority.len(),
            majority_answered: majority.iter().filter(|it| !it.answer.is_unavailable()).count(),
            ..self
        }
    }

    /// Builds the report of a run in which the harness failed.
    pub fn failure(plan: &Plan, why: String) -> Self {
        Self { failed: Some(why), ..plan.blank_report() }
    }

    /// Whether the run completed without findings.
    pub fn passed(&self) -> bool {
        self.skipped.is_none() && self.failed.is_none() && self.findings.is_empty()
    }

    /// Number of violations.
    pub fn violations(&self) -> usize {
        self.findings.iter().map(|finding| finding.violations.len()).sum()
    }

    /// Number of inconclusive checks.
    pub fn undecided(&self) -> usize {
        self.findings.iter().map(|finding| finding.undecided.len()).sum()
    }

    /// The verdict, as printed.
    pub fn verdict(&self) -> &'static str {
        match (&self.failed, &self.skipped) {
            (Some(_), _) => "HARNESS FAILED",
            (_, Some(_)) => "skipped",
            _ if self.violations() > 0 => "VIOLATED",
            _ if self.undecided() > 0 => "UNDECIDED",
            _ => "passed",
        }
    }
}

async fn command_output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().await;
    let stdout = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    stdout.unwrap_or_default()
}

/// Whether an operation claimed a new key, which, unlike a replay, requires a quorum.
fn decides(done: &Done) -> bool {
    let response = &done.answer;
    match done.call.verb {
        Verb::Post { .. } => response.has_outcome() && !response.replayed,
        Verb::Claim { .. } => response.status == 201,
        _ => false,
    }
}

/// The longest time, within the load, without a new key being decided.
fn unavailable_ms(case: &Case) -> u64 {
    let begin = case.load.0;
    // Exclude the time spent draining clients after the last invocation.
    let load = case.calls.iter().filter(|done| done.invoked < case.load.1);
    let end = load.map(|done| done.invoked).max().unwrap_or(begin);
    let mut times: Vec<_> =
        case.calls.iter().filter(|done| decides(done)).map(|done| done.returned).collect();
    times.extend([begin, end]);
    times.retain(|at| (begin..=end).contains(at));
    times.sort_unstable();
    times.windows(2).map(|pair| (pair[1] - pair[0]) / 1000).max().unwrap_or(0)
}

/// Milliseconds from `from` until an operation invoked later, during the load, claimed a new key.
fn first_decided_ms(case: &Case, from: u64) -> Option<u64> {
    let behind = |done: &&Done| done.invoked > from && done.invoked < case.load.1;
    let after = case.calls.iter().filter(|done| decides(done)).filter(behind);
    after.map(|done| (done.returned - from) / 1000).min()
}

/// Time allowed for the majority to fail over, in microseconds.
const FAILOVER_US: u64 = 5_000_000;

/// The operations on the majority side of a partition, after the failover time.
fn majority(case: &Case) -> Vec<&Done> {
    let within = |window: &Window, done: &Done| {
        !window.isolated.is_empty()
            && !window.isolated.contains(&done.call.node)
            && done.invoked >= window.begin + FAILOVER_US
            && window.healed.is_some_and(|healed| done.returned < healed)
    };
    let calls = case.calls.iter();
    calls.filter(|done| case.windows.iter().any(|window| within(window, done))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::{S, name, outcome, post, refused};

    /// One operation per second. Node 2 is isolated from second 10 to second 20.
    fn case() -> Case {
        let mut case = Case { load: (0, 30 * S), ..Case::default() };
        for second in 0..30 {
            let cut = (10..13).contains(&second);
            let end = if cut { refused(503, "shard-unavailable") } else { outcome("n") };
            let at = (second * S, second * S + S / 10);
            case = case.call(&name("orders", "k"), post(0), at, end);
        }
        case.windows.push(Window {
            fault: "isolate".to_owned(),
            begin: 10 * S - 1,
            installed: None,
            isolated: vec![2],
            healed: Some(20 * S - 1),
            recovered_ms: Some(7),
        });
        case
    }

    #[test]
    fn times_are_counted_from_the_fault_and_from_its_end() {
        let case = case();
        assert_eq!(unavailable_ms(&case), 4000);
        assert_eq!(first_decided_ms(&case, 10 * S - 1), Some(3100));
        assert_eq!(first_decided_ms(&case, 20 * S - 1), Some(100));
    }

    #[test]
    fn majority_excludes_the_failover_time_and_the_isolated_node() {
        let mut case = case();
        assert_eq!(majority(&case).len(), 5, "seconds 15 to 19");
        case.windows[0].isolated = vec![1];
        assert_eq!(majority(&case).len(), 0, "all calls were made at node 1");
    }
}
