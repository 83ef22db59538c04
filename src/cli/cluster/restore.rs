//! `oncegate cluster restore`: verifies a backup and restores it into a new cluster.

use std::path::{Path, PathBuf};

use clap::Args;
use cluster::backup::{self, Backup, BackupError, Progress};
use cluster::meta::PolicyDocument;
use cluster::{Client, Clock, SystemClock};
use serde_json::json;

use super::backups::{counts, follow, load, print_counts, runtime};
use super::coverage::{CoverageArgs, CoverageReport};
use super::location::Target;
use super::process_file::ProcessFileArgs;
use super::quarantine::Forecast;
use crate::api::record_view::time;
use crate::audit::{Ending, Entry};
use crate::cli::audit::ReasonArgs;
use crate::cli::toml_text::escapable;
use crate::cli::{CliError, by_secret, folder, print_warnings, progress, read_text};
use crate::config::keyring::FROM_VARIABLE;
use crate::config::keyring::Keyring;
use crate::config::{ConfigError, Diagnostic, Policy, Process, RuntimeSettings};
use crate::policy::{self, PolicyCheck, PolicyChoice, Regions, RestoreError, RestorePolicy};
use crate::schemes::ClusterPolicy;
use crate::store::Store;
use crate::store::encryption::KeyCheck;
use crate::telemetry::text::printable;

/// The most policy differences that are printed without `--json`.
const DIFFERENCES_MAX: usize = 200;

const SOURCE_IS_LIVE: &str = "\
warning: THE OLD CLUSTER IS STILL RUNNING: it updated this backup after the download.
warning: If both clusters get traffic, requests can execute twice. Stop the old cluster and \
restore again into an empty one. For a drill, pass --drill.";

const DRILL_NOTICE: &str = "this was a drill: the cluster replays keys, but never executes one";

/// With at most this many restores left, `--check` warns.
const FEW_RESTORES: u8 = 100;

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// A directory, or an s3://, gs:// or az:// URL. A continuous backup, or one in a bucket, is
    /// first downloaded to TMPDIR, or to the node's data directory if that is not writable
    location: PathBuf,
    #[command(flatten)]
    process_file: ProcessFileArgs,
    /// Check without a cluster that this command could restore the backup onto the nodes in
    /// --config; change nothing, even with --fill-from
    #[arg(long)]
    check: bool,
    /// With --check, fail instead of warning if this host cannot write to the location, or if the
    /// nodes in --config lack the zones that a home needs
    #[arg(long, requires = "check")]
    strict: bool,
    /// Rehearse: use no restore epoch and only read the backup. The cluster then replays keys, but
    /// never executes one
    #[arg(long, conflicts_with_all = ["show_policy", "fill_from"])]
    drill: bool,
    /// Restore although the old cluster still runs. If both get traffic, requests execute twice
    #[arg(long, conflicts_with_all = ["drill", "show_policy"])]
    allow_running_cluster: bool,
    /// Activate this policy instead of the backup's
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Keep no former naming for the change to --policy. Restored keys may then execute again
    #[arg(long, requires = "policy")]
    abandon_old_names: bool,
    /// Activate the backup's policy even if it differs from the cluster's. This may revive revoked
    /// credentials or weaken protection
    #[arg(long, conflicts_with = "policy")]
    use_backup_policy: bool,
    /// Print the backup's policy and change nothing
    #[arg(long, conflicts_with_all = ["check", "policy", "use_backup_policy", "json"])]
    show_policy: bool,
    /// Succeed even if the key file cannot decrypt all records. These are neither replayed nor
    /// executed again
    #[arg(long)]
    allow_missing_keys: bool,
    #[command(flatten)]
    coverage: CoverageArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    reason: ReasonArgs,
}

/// What the command reports, whether or not it restores anything.
struct Report {
    coverage: CoverageReport,
    keys: KeyCheck,
    /// See [`RestorePolicy::difference`]. `None` if no policies were compared.
    difference: Option<Vec<String>>,
    quarantine: Forecast,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), CliError> {
    let process = load(&args.process_file.path()?)?;
    let target = Target::of(&args.location)?;
    let data_dir = process.node.as_ref().map(|node| node.data_dir.as_path());
    let opened_source = args.coverage.open_source(&target, data_dir)?;
    let mut opened = target.open(data_dir)?;
    let (backup, source) = (&mut opened.backup, opened_source.as_ref().map(|it| &it.backup));
    let is_dry_run = args.check || args.show_policy;
    let mut coverage = args.coverage.fill(backup, source, is_dry_run)?;
    let document = coverage.policy.take().ok_or_else(|| {
        CliError::Message("the backup has no policy: its cluster never had one".to_owned())
    })?;
    if args.show_policy {
        show_policy(&document);
        return Ok(());
    }
    let mut keys = KeyCheck::new(keyring(&process.runtime)?);
    let stored = (&document, &coverage.namings.former[..]);
    let (choice, active) = choose_policy(args, stored, &mut keys)?;
    coverage.check_keys(backup, source, &mut keys)?;
    coverage.sealed.iter().for_each(|(name, sealed)| keys.add_constant(name, sealed));
    let difference = match &choice {
        PolicyChoice::Replacement { text, .. } => Some(policy::difference(&document.text, text)),
        PolicyChoice::Unspecified | PolicyChoice::Backup => None,
    };
    let usable = args.coverage.require_all_shards(&coverage);
    let mut usable = usable.and_then(|()| require_keys(args, &keys, &process.runtime));
    if args.check && usable.is_ok() {
        let (regions, folder) = (regions(&process), folder(&args.process_file.path()?));
        let check = PolicyCheck::new(&document, &coverage.namings, &choice, &regions, &folder);
        usable = require_epoch(args, backup, source)
            .and_then(|()| check_policy(args, check?, &coverage, backup, source));
    }
    drop(opened_source);
    let quarantine =
        Forecast::new(active, &document, coverage.known_until(), backup.was_quarantined());
    let mut report = Report { coverage, keys, difference, quarantine };
    if args.check || usable.is_err() {
        report.print(args, None);
        return usable;
    }
    let progress = runtime()?.block_on(async {
        let remote = by_secret::reach_new(&process).await?;
        let restored = apply(args, remote.client(), backup, &document, choice, &mut report).await;
        report.quarantine.refine(remote.client()).await;
        remote.stop().await;
        restored
    })?;
    report.print(args, Some(progress));
    Ok(())
}

fn show_policy(document: &PolicyDocument) {
    let (author, at) = (json!(document.author), time(document.at));
    println!("# version {}, by {author}, at {at}", document.version);
    print!("{}", escapable(&document.text));
}

/// Reports what would stop a restore from here, but not one with other credentials or nodes.
fn local_obstacle(args: &RestoreArgs, error: CliError) -> Result<(), CliError> {
    if args.strict {
        return Err(error);
    }
    eprintln!("warning: a restore from here would fail: {}", printable(&error.to_string()));
    Ok(())
}

/// Checks that the backup's location has an epoch left, and can record one.
fn require_epoch(
    args: &RestoreArgs,
    backup: &Backup,
    source: Option<&Backup>,
) -> Result<(), CliError> {
    let runtime = runtime()?;
    let left = runtime.block_on(backup.check_restore(source, true))?;
    if left <= FEW_RESTORES {
        eprintln!("warning: this backup has {left} restores left; rehearse with --drill");
    }
    match runtime.block_on(backup.check_restore(source, args.drill)) {
        Err(error @ BackupError::Io { .. }) => local_obstacle(args, error.into()),
        checked => Ok(checked.map(drop)?),
    }
}

/// The regions of the cluster that a process file would create.
fn regions(process: &Process) -> Regions {
    let nodes = process.cluster.peers.iter().map(|peer| (peer.id, peer.region.as_str()));
    Regions::new(nodes, &process.cluster.zones)
}

fn check_policy(
    args: &RestoreArgs,
    mut check: PolicyCheck,
    coverage: &CoverageReport,
    backup: &Backup,
    source: Option<&Backup>,
) -> Result<(), CliError> {
    check.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if let Some(error) = check.misplaced.take() {
        local_obstacle(args, RestoreError::from(error).into())?;
    }
    if check.needs_records() {
        let now = SystemClock.wall();
        coverage.for_each_record(backup, source, |name, record| check.add(name, record, now))?;
    }
    Ok(check.finish()?)
}

fn keyring(runtime: &RuntimeSettings) -> Result<Option<Keyring>, CliError> {
    let Some(file) = runtime.encryption.as_ref().map(|it| &it.key_file) else { return Ok(None) };
    let failed = |error| CliError::Message(format!("{}: {error}", file.display()));
    Keyring::read(file).map(Some).map_err(failed)
}

/// Validates the backup's policy and any replacement, and adds the keys that they name to `keys`.
fn choose_policy(
    args: &RestoreArgs,
    (backup, former_namings): (&PolicyDocument, &[u8]),
    keys: &mut KeyCheck,
) -> Result<(PolicyChoice, ClusterPolicy), CliError> {
    let place = policy::place(&folder(&args.process_file.path()?));
    let (stored, _) = Policy::parse_accepted(&place, &backup.text)?;
    let mut active = ClusterPolicy::from(stored).with_previous_schemes(former_namings, &place);
    // These name the records, whichever policy becomes active.
    let former = active.previous.digest_keys(None).into_iter().filter_map(|(id, _)| id);
    former.chain(active.encryption.digest_key).for_each(|id| keys.require(id));
    let choice = match &args.policy {
        Some(file) => {
            let text = read_text(file)?;
            active = parse_replacement(file, &place, &text)?;
            PolicyChoice::Replacement { text, abandon_old_names: args.abandon_old_names }
        }
        None if args.use_backup_policy => PolicyChoice::Backup,
        None => PolicyChoice::Unspecified,
    };
    let named = [active.encryption.digest_key, active.encryption.required_key];
    named.into_iter().flatten().for_each(|id| keys.require(id));
    Ok((choice, active))
}

/// Resolves relative paths at `place`, as the cluster will, but reports diagnostics for `file`.
fn parse_replacement(file: &Path, place: &Path, text: &str) -> Result<ClusterPolicy, ConfigError> {
    let of_file = |findings: Vec<Diagnostic>| -> Vec<Diagnostic> {
        findings.into_iter().map(|it| Diagnostic { file: file.to_owned(), ..it }).collect()
    };
    policy::refuse_empty(file, text)?;
    let (policy, warnings) = Policy::parse_at_startup(place, text)
        .map_err(|refused| ConfigError { findings: of_file(refused.findings) })?;
    print_warnings(&of_file(warnings));
    Ok(policy.into())
}

/// Fails if records cannot be decrypted and the operator has not accepted that.
fn require_keys(
    args: &RestoreArgs,
    keys: &KeyCheck,
    runtime: &RuntimeSettings,
) -> Result<(), CliError> {
    let missing: Vec<_> = keys.needed().filter(|it| it.is_missing).map(|it| it.id).collect();
    let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
    let loses_names = !keys.unreadable_constants().is_empty();
    let (problem, remedy) = if !missing.is_empty() {
        let remedy = match &runtime.encryption {
            Some(settings) => {
                let source = settings.key_file.display().to_string();
                // Without the prefix, a value that has leaked would admit nodes again.
                let is_variable = source.starts_with(FROM_VARIABLE);
                let how = if is_variable { ", each with the prefix \"decrypt:\"" } else { "" };
                format!("Add them to {source}{how}")
            }
            None => format!("Set [encryption] key_file in {}", args.process_file.path()?.display()),
        };
        (format!("missing encryption keys: {}", missing.join(", ")), remedy)
    } else if keys.corrupt() > 0 {
        let problem = format!("{} records do not decrypt with their key", keys.corrupt());
        (problem, "Use another backup".to_owned())
    } else if loses_names {
        ("the passthrough digest key is damaged".to_owned(), "Use another backup".to_owned())
    } else {
        return Ok(());
    };
    if loses_names && !(args.allow_missing_keys && args.abandon_old_names) {
        return Err(CliError::Message(format!(
            "{problem}. {remedy}. Without the passthrough digest key, retries of passthrough \
             requests are not recognised and may execute again; to accept that, pass \
             --allow-missing-keys, --abandon-old-names and --policy"
        )));
    }
    if args.allow_missing_keys {
        eprintln!("warning: {problem}");
        return Ok(());
    }
    Err(CliError::Message(format!(
        "{problem}. {remedy}, or accept with --allow-missing-keys that the affected records \
         cannot be replayed"
    )))
}

/// Compares the policies, and prints the report if the operator has to choose one.
async fn plan(
    args: &RestoreArgs,
    client: &Client,
    backup: &PolicyDocument,
    choice: PolicyChoice,
    report: &mut Report,
) -> Result<RestorePolicy, CliError> {
    let backend = Store::from(client.clone());
    let stored = (backup, report.coverage.namings.clone());
    let plan =
        RestorePolicy::plan(&backend, stored, choice, &folder(&args.process_file.path()?)).await;
    match &plan {
        Ok(plan) => report.difference = Some(plan.difference.clone()),
        Err(RestoreError::Differs(difference)) => {
            report.difference = Some(difference.clone());
            report.print(args, None);
        }
        Err(_) => {}
    }
    Ok(plan?)
}

/// Plans the restore, and runs it under an audit entry.
async fn apply(
    args: &RestoreArgs,
    client: &Client,
    backup: &mut Backup,
    document: &PolicyDocument,
    choice: PolicyChoice,
    report: &mut Report,
) -> Result<Progress, CliError> {
    let plan = plan(args, client, document, choice, report).await?;
    // A drill cluster refuses a real restore anyway, and the check writes to the backup.
    if !args.drill && !args.allow_running_cluster && !client.is_drill() {
        require_old_cluster_stopped(client, backup).await?;
    }
    let entry =
        Entry::new("cluster.restore", policy::RESTORE_AUTHOR, args.reason.reason.as_deref());
    let entry = entry.detail("records", backup.records()).begin(Some(client)).await;
    let entry = entry.map_err(|error| CliError::Message(error.to_string()))?;
    let restored = restore(args, client, backup, &plan, &report.keys).await;
    entry.finish(restored.as_ref().map_or_else(Ending::unknown, |_| Ending::SUCCEEDED)).await;
    restored
}

/// Fails if the old cluster shows a sign of life. Each of two clusters would execute a key once.
async fn require_old_cluster_stopped(client: &Client, backup: &Backup) -> Result<(), CliError> {
    eprintln!("checking that the old cluster has stopped");

    // The first check takes seconds, which gives former peers the time to dial a new node.
    let sign = if backup.has_writer().await? {
        "it keeps updating this backup".to_owned()
    } else if let Some(node) = client.former_peer().await {
        format!("its node {node} keeps connecting to this cluster")
    } else {
        return Ok(());
    };
    Err(CliError::Message(format!(
        "the old cluster is still running: {sign}. Nothing was restored. A node that has lost its \
         disk should --join that cluster under a new ID. Otherwise stop every old node, rehearse \
         with --drill, or accept with --allow-running-cluster that requests can execute twice"
    )))
}

/// Closes the shards, restores the policy and the records, and opens the shards in quarantine.
async fn restore(
    args: &RestoreArgs,
    client: &Client,
    backup: &mut Backup,
    policy: &RestorePolicy,
    keys: &KeyCheck,
) -> Result<Progress, CliError> {
    policy.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let countdown = progress::Countdown::start("restoring");
    let total = backup.records();
    tokio::spawn(follow(backup.progress(), move |done| countdown.set(done.records, total)));
    let backend = Store::from(client.clone());
    let mut restoration = match args.drill {
        true => backup::begin_drill(client, backup).await?,
        false => backup::begin_restore(client, backup).await?,
    };
    if restoration.is_source_live() {
        eprintln!("{SOURCE_IS_LIVE}");
    }
    keys.unreadable_constants().iter().for_each(|name| restoration.abandon_constant(name));
    let installed = policy.install(&backend).await?;
    restoration.finish_with(async { Ok(policy.replace(&backend, installed).await?) }).await
}

impl Report {
    /// `restored` is `None` if the backup was only read.
    fn print(&self, args: &RestoreArgs, restored: Option<Progress>) {
        let read = Progress { records: self.coverage.records(), ..Progress::default() };
        let progress = restored.unwrap_or(read);
        if args.json {
            let mut output = counts(progress);
            self.coverage.add_to(&mut output);
            let keys = self.keys.needed().map(|it| {
                json!({ "id": it.id.to_string(), "records": it.records, "missing": it.is_missing })
            });
            output["encryption_keys"] = keys.collect();
            output["policy_difference"] = json!(self.difference);
            output["quarantine"] = json!(self.quarantine.operations());
            println!("{output}");
            return;
        }
        self.coverage.print_table();
        for key in self.keys.needed() {
            let usage = match key.records {
                0 if key.seals_constant => "the passthrough digest key".to_owned(),
                0 => "named by the policy".to_owned(),
                records => format!("{records} records"),
            };
            let state = if key.is_missing { "MISSING" } else { "present" };
            println!("encryption key {} ({usage}): {state}", key.id);
        }
        self.print_difference(args);
        print_counts(progress, if restored.is_some() { "restored" } else { "read" });
        if restored.is_some() || args.check {
            self.quarantine.print(restored.is_some() && !args.drill);
        }
        if restored.is_some() && args.drill {
            println!("{DRILL_NOTICE}");
        }
    }

    fn print_difference(&self, args: &RestoreArgs) {
        let Some(lines) = self.difference.as_ref().filter(|it| !it.is_empty()) else { return };
        match &args.policy {
            Some(file) => println!("changes from the backup's policy to {}:", file.display()),
            None => println!("changes from the cluster's policy to the backup's:"),
        }
        lines.iter().take(DIFFERENCES_MAX).for_each(|line| println!("  {}", printable(line)));
        if lines.len() > DIFFERENCES_MAX {
            println!("  and {} more; --json lists them", lines.len() - DIFFERENCES_MAX);
        }
    }
}

impl From<RestoreError> for CliError {
    fn from(error: RestoreError) -> Self {
        Self::Message(error.to_string())
    }
}
