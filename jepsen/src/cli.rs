//! Command-line interface.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand, ValueEnum};
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};

use crate::checker::{Case, check};
use crate::history::{Event, read_lines};
use crate::matrix;
use crate::nemesis::Fault;
use crate::report::Report;
use crate::run::{Plan, Test, run};
use crate::scenario::{Scenario, ScenarioPlan};
use crate::skips::Skips;
use crate::swarm::{self, SwarmArgs};
use crate::upstream::Execution;
use crate::workload::Workload;

/// Fault injection tests for oncegate.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one workload under one fault
    Run {
        /// Workload, w1 to w5; the swarm command runs w6
        #[arg(long)]
        workload: Workload,
        /// Fault to inject, such as kill-leader; see docs/internals/testing.md
        #[arg(long)]
        fault: Fault,
        /// Random seed
        #[arg(long)]
        seed: u64,
        /// Duration of the load phase
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        /// Keep the history and logs of a passing run too
        #[arg(long)]
        keep: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Run combinations of workloads and faults, except those with this binary's result in --dir
    Matrix {
        /// Number of seeds per combination
        #[arg(long, default_value_t = 1)]
        seeds: u64,
        /// First seed
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Duration of each run's load phase
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        /// Comma-separated workloads; all by default
        #[arg(long, value_delimiter = ',')]
        workloads: Vec<Workload>,
        /// Comma-separated faults; all by default
        #[arg(long, value_delimiter = ',')]
        faults: Vec<Fault>,
        /// Start no further run after this total run time, including earlier invocations
        #[arg(long)]
        minutes: Option<u64>,
        /// Total number of runs, spread over the workloads and faults
        #[arg(long)]
        runs: Option<usize>,
        /// Stop after the first run with a violation
        #[arg(long)]
        until_found: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Run scripted fault sequences, except those with this binary's result in --dir
    Scenario(ScenarioArgs),
    /// Run workload w6: random features, operator procedures and faults
    Swarm(SwarmArgs),
    /// Run the checkers on a saved history
    Check {
        /// Directory of the run
        folder: PathBuf,
        /// Fault that the run injected
        #[arg(long)]
        fault: Fault,
    },
}

#[derive(Debug, clap::Args)]
struct ScenarioArgs {
    /// Scenarios to run; all by default
    scenarios: Vec<Scenario>,
    /// Scenarios to leave out, separated by commas
    #[arg(long, value_delimiter = ',')]
    without: Vec<Scenario>,
    /// Random seed, which assigns nodes to roles
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Path of an earlier release's binary, which the former hosts of former-hosts keep
    #[arg(long)]
    old_binary: Option<PathBuf>,
    /// Keep the history and logs of passing runs too
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct CommonArgs {
    /// Path of the oncegate binary
    #[arg(long)]
    binary: PathBuf,
    /// Directory of the fault scripts
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts"))]
    scripts: PathBuf,
    /// Output directory for results and the files of failed runs
    #[arg(long, default_value = ".oncegate/faults")]
    dir: PathBuf,
    /// Bug to inject into every node; requires a test build
    #[arg(long)]
    bug: Option<String>,
    #[command(flatten)]
    skips: Skips,
}

/// Runs the command given on the command line and returns whether every test passed.
///
/// # Errors
/// Returns an error if the harness itself fails.
pub async fn main() -> Result<bool, String> {
    match Arguments::parse().command {
        Command::Run { workload, fault, seed, seconds, keep, common } => {
            let plan = common.plan(workload, fault, seed, seconds, keep);
            let report = run(&plan).await?;
            print_report(&plan, &report)?;
            Ok(report.passed())
        }
        Command::Matrix {
            seeds,
            first,
            seconds,
            workloads,
            faults,
            minutes,
            runs,
            until_found,
            common,
        } => {
            let workloads = if workloads.is_empty() { Workload::ALL.to_vec() } else { workloads };
            let faults = if faults.is_empty() { Fault::all().collect() } else { faults };
            let plan = |(seed, fault, workload)| common.plan(workload, fault, seed, seconds, false);
            let chosen = match runs {
                Some(runs) => spread(&workloads, &faults, first, runs),
                None => product(&workloads, &faults, first, seeds),
            };
            let plans: Vec<_> = chosen.into_iter().map(plan).collect();
            let end = matrix::End { minutes, found: until_found };
            matrix::run(&plans, &common.dir, end, interrupted(), common.on_report()).await
        }
        Command::Scenario(args) => run_scenarios(args).await,
        Command::Swarm(args) => swarm::run(args, interrupted(), print_line).await,
        Command::Check { folder, fault } => {
            let read = |error: io::Error| format!("{}: {error}", folder.display());
            let events: Vec<Event> = read_lines(&folder.join("history.ndjson")).map_err(read)?;
            let ledger: Vec<Execution> = read_lines(&folder.join("ledger.ndjson")).map_err(read)?;
            let findings = check(&Case::new(&events, ledger), fault);
            let findings: Vec<_> = findings.into_iter().filter(|it| !it.is_clean()).collect();
            let report = Report { findings, ..Report::default() };
            print_line(report.verdict())?;
            print_line(&details(&report, &folder))?;
            Ok(report.passed())
        }
    }
}

async fn run_scenarios(args: ScenarioArgs) -> Result<bool, String> {
    let ScenarioArgs { scenarios, without, seed, old_binary, keep, common } = args;
    let scenarios = if scenarios.is_empty() { Scenario::value_variants() } else { &scenarios };
    let plan = |scenario: &Scenario| {
        let CommonArgs { binary, scripts, dir, bug, .. } = common.clone();
        let old_binary = old_binary.clone().filter(|_| *scenario == Scenario::FormerHosts);
        ScenarioPlan {
            scenario: *scenario,
            seed,
            binary,
            old_binary,
            scripts,
            folder: dir,
            keep,
            bug,
        }
    };
    let plans: Vec<_> = scenarios.iter().filter(|it| !without.contains(it)).map(plan).collect();
    matrix::run_tests(
        &plans,
        &common.dir,
        matrix::End::default(),
        interrupted(),
        common.on_report(),
    )
    .await
}

fn print_report(test: &impl Test, report: &Report) -> Result<(), String> {
    print_line(&line(report))?;
    print_line(&details(report, &test.directory()))
}

/// Resolves on SIGINT or SIGTERM.
async fn interrupted() {
    let mut terminated = match signal(SignalKind::terminate()) {
        Ok(terminated) => terminated,
        Err(_) => return std::future::pending().await,
    };
    tokio::select! {
        Ok(()) = ctrl_c() => {}
        _ = terminated.recv() => {}
    }
    // The terminal may already be closed.
    drop(print_line("interrupted; run the same command to resume"));
}

impl CommonArgs {
    /// Prints each result of a series, and ends the series at a skip that is not allowed.
    fn on_report<T: Test>(&self) -> impl Fn(&T, &Report) -> Result<(), String> {
        |test, report| {
            print_report(test, report)?;
            report.skipped.iter().try_for_each(|reason| self.skips.check(&report.fault, reason))
        }
    }

    fn plan(&self, workload: Workload, fault: Fault, seed: u64, seconds: u64, keep: bool) -> Plan {
        let Self { binary, scripts, dir, bug, .. } = self.clone();
        Plan { workload, fault, seed, seconds, binary, scripts, folder: dir, keep, bug }
    }
}

/// Every compatible pair of workload and fault, with `seeds` seeds each.
fn product(
    workloads: &[Workload],
    faults: &[Fault],
    first: u64,
    seeds: u64,
) -> Vec<(u64, Fault, Workload)> {
    let seeds = first..first.saturating_add(seeds);
    let pairs =
        || faults.iter().flat_map(|fault| workloads.iter().map(move |workload| (fault, workload)));
    let pairs = || pairs().filter(|(fault, workload)| fault.suits(**workload));
    seeds.flat_map(|seed| pairs().map(move |(fault, workload)| (seed, *fault, *workload))).collect()
}

/// Selects `runs` runs with distinct seeds, cycling through the faults and rotating the workloads.
fn spread(
    workloads: &[Workload],
    faults: &[Fault],
    first: u64,
    runs: usize,
) -> Vec<(u64, Fault, Workload)> {
    let suited = |fault: &Fault| {
        let suited: Vec<_> = workloads.iter().copied().filter(|it| fault.suits(*it)).collect();
        (!suited.is_empty()).then_some((*fault, suited))
    };
    let faults: Vec<_> = faults.iter().filter_map(suited).collect();
    let run = |(turn, seed): (usize, u64)| {
        let (round, place) = (turn / faults.len(), turn % faults.len());
        let (fault, suited) = &faults[place];
        (seed, *fault, suited[(place + round) % suited.len()])
    };
    (0..if faults.is_empty() { 0 } else { runs }).zip(first..).map(run).collect()
}

/// Prints a line.
fn print_line(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(|error| error.to_string())
}

/// The one-line summary of a run.
fn line(report: &Report) -> String {
    format!(
        "{:<14} {} {:<14} seed {:<6} {:>5} calls {:>4} keys {:>2} faults {:>2} changes; at most \
         {} ms without a new key, recovered in {} ms",
        report.verdict(),
        report.workload,
        report.fault,
        report.seed,
        report.operations,
        report.keys,
        report.installed.len(),
        report.changes,
        report.unavailable_ms,
        report.recovered_ms
    )
}

/// The errors and findings of a run that did not pass.
fn details(report: &Report, folder: &Path) -> String {
    let mut text = String::new();
    for why in report.skipped.iter().chain(&report.failed) {
        text += &format!("{why}\n");
    }
    for finding in &report.findings {
        for violation in &finding.violations {
            text += &format!("{}: violated: {violation}\n", finding.checker);
        }
        for undecided in &finding.undecided {
            text += &format!("{}: undecided: {undecided}\n", finding.checker);
        }
    }
    if !report.findings.is_empty() {
        text += &format!("history and logs: {}", folder.display());
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn partial_matrix_covers_every_fault_without_duplicates() {
        let faults: Vec<_> = Fault::all().collect();
        let most = Workload::ALL.len();
        let runs = spread(&Workload::ALL, &faults, 100, most * faults.len());
        let different: BTreeSet<_> = runs.iter().collect();
        assert_eq!((different.len(), runs.len()), (most * faults.len(), most * faults.len()));
        let pairs: BTreeSet<_> = runs.iter().map(|(_, fault, it)| (*fault, *it)).collect();
        let suited = product(&Workload::ALL, &faults, 1, 1);
        assert_eq!(pairs.len(), suited.len(), "every compatible pair is covered");
        let first: BTreeSet<_> = runs[..faults.len()].iter().map(|(_, fault, _)| fault).collect();
        assert_eq!(first.len(), faults.len());
        assert_eq!(product(&Workload::ALL, &faults, 1, 2).len(), 2 * suited.len());
        assert!(spread(&[Workload::Race], &[Fault::Wiped], 1, 5).is_empty());
    }

    /// The text of every Markdown file below `path`.
    fn markdown(path: &Path) -> String {
        if path.is_dir() {
            path.read_dir().unwrap().map(|entry| markdown(&entry.unwrap().path())).collect()
        } else if path.extension().is_some_and(|extension| extension == "md") {
            std::fs::read_to_string(path).unwrap()
        } else {
            String::new()
        }
    }

    #[test]
    fn every_fault_and_workload_is_documented() {
        let text = markdown(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs"));
        for fault in Fault::all().chain([Fault::FsyncLiesAll]).filter(|it| *it != Fault::Nothing) {
            assert!(text.contains(&format!("`{fault}`")), "{fault} is not documented");
        }
        for workload in Workload::ALL {
            assert!(text.contains(&format!("| {workload} |")), "{workload} is not documented");
        }
    }

    #[test]
    fn argument_definitions_are_valid() {
        use clap::CommandFactory;
        Arguments::command().debug_assert();
    }
}
