//! The `swarm` command: runs many seeds, several at a time, and reports failures and coverage.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Instant;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::watch;

use super::feature::{Action, Caller, Feature, Route, Setting};
use super::oracle::Violation;
use super::plan::{Plan, Step};
use super::policy::Policy;
use super::shrink::shrink;
use super::world::{Programs, text};
use super::{coverage, trial};
use crate::fingerprint;
use crate::history::read_lines;
use crate::nemesis::{clock, disk};
use crate::script::Scripts;
use crate::skips::Skips;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SwarmArgs {
    /// Number of runs, with consecutive seeds; those that this binary passed in --dir are skipped
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Comma-separated seeds, which run even if they have passed before
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["runs", "first"])]
    seeds: Vec<u64>,
    /// Comma-separated features, in place of the seed's
    #[arg(long, value_delimiter = ',', num_args = 0..=1)]
    features: Option<Vec<Feature>>,
    /// Comma-separated steps, such as send:1,reshard:2, in place of the seed's
    #[arg(long, value_delimiter = ',')]
    steps: Option<Vec<Step>>,
    /// Comma-separated features and actions to leave out
    #[arg(long, value_delimiter = ',')]
    without: Vec<Feature>,
    /// Number of clusters that run at once
    #[arg(long, default_value = "1")]
    jobs: NonZeroUsize,
    /// Most runs to spend on shortening each failure
    #[arg(long, default_value_t = 16)]
    shrink: usize,
    /// Keep the history and logs of passing runs too
    #[arg(long)]
    keep: bool,
    /// Output directory for results and the files of failed runs
    #[arg(long, default_value = ".oncegate/faults")]
    dir: PathBuf,
    #[command(flatten)]
    programs: Programs,
    #[command(flatten)]
    skips: Skips,
}

/// A line of `swarm.ndjson`.
#[derive(Debug, Serialize, Deserialize)]
struct Summary {
    plan: String,
    /// Identifies the programs that ran.
    #[serde(default)]
    fingerprint: String,
    seconds: u64,
    intents: usize,
    attempts: usize,
    effects: usize,
    violations: Vec<String>,
    undecided: Option<String>,
    shortened: Option<String>,
    pairs: BTreeSet<String>,
}

impl Summary {
    fn passed(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_none()
    }

    fn verdict(&self) -> &'static str {
        match self.violations.is_empty() {
            true if self.passed() => "passed",
            true => "undecided",
            false => "violated",
        }
    }
}

type Print = fn(&str) -> Result<(), String>;

/// Runs the campaign until it ends or `interrupted` resolves. Returns whether every run passed.
pub(crate) async fn run(
    mut args: SwarmArgs,
    interrupted: impl Future<Output = ()> + Send + 'static,
    print: Print,
) -> Result<bool, String> {
    fs::create_dir_all(&args.dir).map_err(text)?;
    for (feature, reason) in args.unavailable().await? {
        print(&format!("{feature} is switched off: {reason}"))?;
        args.skips.check(&feature.to_string(), &reason)?;
        args.without.push(feature);
    }
    let (mut plans, path) = (args.plans(), args.dir.join("swarm.ndjson"));
    let mut file = File::options().create(true).append(true).open(&path).map_err(text)?;
    let mut results: Vec<Summary> = read_lines(&path).map_err(text)?;
    let planned = BTreeSet::from_iter(plans.iter().map(Plan::to_string));
    let fingerprint = args.fingerprint()?;
    results.retain(|result| result.fingerprint == fingerprint);
    results.retain(|it| args.seeds.is_empty() && it.passed() && planned.contains(&it.plan));
    plans.retain(|plan| results.iter().all(|result| result.plan != plan.to_string()));
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(async move {
        interrupted.await;
        stop.send_replace(true);
    });
    let start = |plan| {
        let (args, stopped) = (args.clone(), stopped.clone());
        tokio::task::spawn_blocking(move || args.examine(&plan, &stopped, print))
    };
    let plans = plans.into_iter().take_while(|_| !*stopped.borrow());
    let mut runs = stream::iter(plans).map(start).buffer_unordered(args.jobs.get());
    while let Some(result) = runs.next().await {
        if let Some(mut summary) = result.map_err(text)?? {
            summary.fingerprint.clone_from(&fingerprint);
            writeln!(file, "{}", serde_json::to_string(&summary).map_err(text)?).map_err(text)?;
            results.push(summary);
        }
    }
    let report = report(&results);
    fs::write(args.dir.join("swarm.md"), &report).map_err(text)?;
    report.lines().take(2).try_for_each(print)?;
    Ok(!*stopped.borrow() && !results.is_empty() && results.iter().all(Summary::passed))
}

fn report(results: &[Summary]) -> String {
    let count = |verdict| results.iter().filter(|result| result.verdict() == verdict).count();
    let sum = |field: fn(&Summary) -> usize| results.iter().map(field).sum::<usize>();
    let met = results.iter().flat_map(|result| &result.pairs).map(String::as_str).collect();
    format!(
        "w6: {} passed, {} violated, {} undecided; {} intents, {} attempts, {} effects.\n{}",
        count("passed"),
        count("violated"),
        count("undecided"),
        sum(|result| result.intents),
        sum(|result| result.attempts),
        sum(|result| result.effects),
        coverage::report(&met)
    )
}

impl SwarmArgs {
    fn fingerprint(&self) -> Result<String, String> {
        let Programs { binary, old_binary, scripts, bug } = &self.programs;
        let mut binaries = vec![binary.as_path()];
        binaries.extend(old_binary.as_deref());
        fingerprint::of(&binaries, scripts, bug.as_deref())
    }

    fn plans(&self) -> Vec<Plan> {
        let mut seeds = BTreeSet::from_iter(self.seeds.iter().copied());
        if seeds.is_empty() {
            seeds.extend(self.first..self.first.saturating_add(self.runs));
        }
        let plan = |seed| {
            let drawn = Plan::draw(seed);
            let features = self.features.clone().map_or(drawn.features, BTreeSet::from_iter);
            let plan = Plan { seed, features, steps: self.steps.clone().unwrap_or(drawn.steps) };
            self.without.iter().copied().fold(plan, Plan::without)
        };
        seeds.into_iter().map(plan).collect()
    }

    /// The planned features that this binary or this machine lacks, each with the reason.
    async fn unavailable(&self) -> Result<Vec<(Feature, String)>, String> {
        let (plans, scratch) = (self.plans(), self.dir.join("w6-probe"));
        fs::create_dir_all(&scratch).map_err(text)?;
        let mut missing = Vec::new();
        for feature in Feature::all().filter(|it| plans.iter().any(|plan| plan.has(*it))) {
            let reason = match feature {
                Feature::Route(route) if route.is_new() => {
                    self.rejection(feature, &scratch).await?
                }
                Feature::Setting(
                    Setting::Scoped
                    | Setting::Stored
                    | Setting::Early
                    | Setting::Always
                    | Setting::ForwardAuth
                    | Setting::Expire,
                ) => self.rejection(feature, &scratch).await?,
                Feature::Action(Action::Upgrade) if self.programs.old_binary.is_none() => {
                    Some("there is no --old-binary".to_owned())
                }
                Feature::Action(Action::Clock | Action::LongOutage) => {
                    clock::environment(&scratch).err()
                }
                Feature::Action(Action::Fsync) => disk::library(&scratch).await.err(),
                Feature::Action(Action::Disk) => {
                    let scripts = Scripts::new(&self.programs.scripts, &scratch);
                    let mounted = scripts.run("disk.sh", &["up", "1"]).await;
                    mounted.and(scripts.run("disk.sh", &["down", "1"]).await).err()
                }
                _ => None,
            };
            missing.extend(reason.map(|reason| (feature, reason)));
        }
        fs::remove_dir_all(&scratch).map_err(text)?;
        Ok(missing)
    }

    /// Why the binary rejects a policy with this feature, if it does.
    async fn rejection(&self, feature: Feature, scratch: &Path) -> Result<Option<String>, String> {
        let is_of_journal = Setting::OF_JOURNAL.map(Feature::Setting).contains(&feature);
        let route = if is_of_journal { Route::Journal } else { Route::Host };
        let features = [feature, Feature::Route(route), Feature::Setting(Setting::Derived)];
        let mut plan = Plan { seed: 0, features: features.into(), steps: Vec::new() };
        plan.features.insert(Feature::Caller(Caller::Passthrough));
        let policy =
            Policy::initial(&plan).render(&plan, SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
        let (binary, file) = (&self.programs.binary, scratch.join("policy.toml"));
        fs::write(&file, policy).map_err(text)?;
        let output = Command::new(binary).args(["config", "check"]).arg(file).output().await;
        let output = output.map_err(|error| format!("{}: {error}", binary.display()))?;
        Ok((!output.status.success()).then(|| "the binary rejects its settings".to_owned()))
    }

    /// Runs a plan, prints the result, and shortens a failure. Returns `None` if interrupted.
    fn examine(
        &self,
        plan: &Plan,
        stop: &watch::Receiver<bool>,
        print: Print,
    ) -> Result<Option<Summary>, String> {
        let (seed, begin) = (plan.seed, Instant::now());
        let dir = self.dir.join(format!("w6-{seed}"));
        let Some(outcome) = trial::run(plan, &self.programs, &dir, stop.clone())? else {
            return Ok(None);
        };
        let trial::Outcome { violations, undecided, intents, attempts, effects, pairs } = outcome;
        let seconds = begin.elapsed().as_secs();
        let mut summary = Summary {
            plan: plan.to_string(),
            fingerprint: String::new(),
            seconds,
            intents,
            attempts,
            effects,
            violations: violations.iter().map(text).collect(),
            undecided,
            shortened: None,
            pairs,
        };
        let size = format!("{intents:>4} intents {attempts:>5} attempts {effects:>4} effects");
        let mut lines =
            vec![format!("{:<14} w6 seed {seed:<6} {size} {seconds:>3} s", summary.verdict())];
        if !summary.passed() {
            lines.extend(summary.violations.iter().chain(&summary.undecided).cloned());
            lines.extend([format!("plan: {plan}"), format!("history and logs: {}", dir.display())]);
        } else if !self.keep {
            fs::remove_dir_all(&dir).map_err(text)?;
        }
        print(&lines.join("\n  "))?;
        if let Some(violation) = violations.first().filter(|_| self.shrink > 0) {
            let short = self.shorten(plan, violation, stop);
            print(&format!("shortened: {short}"))?;
            summary.shortened = Some(short.to_string());
        }
        Ok(Some(summary))
    }

    /// Shortens a plan, and keeps the files of the shortest run that failed.
    fn shorten(&self, plan: &Plan, violation: &Violation, stop: &watch::Receiver<bool>) -> Plan {
        let [dir, kept] =
            ["candidate", "short"].map(|it| self.dir.join(format!("w6-{}-{it}", plan.seed)));
        shrink(plan, violation.intent.as_ref(), self.shrink, |candidate| {
            let outcome = trial::run(candidate, &self.programs, &dir, stop.clone()).ok().flatten();
            let fails =
                outcome.is_some_and(|it| it.violations.iter().any(|it| it.resembles(violation)));
            // The plan is the result. Losing its files only costs another run.
            drop(fs::remove_dir_all(if fails { &kept } else { &dir }));
            drop(fs::rename(&dir, &kept));
            fails
        })
    }
}
