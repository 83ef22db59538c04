//! Backup and disaster recovery: `oncegate cluster backup | recover`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use cluster::backup::{self, Backup, BackupError, Progress};
use cluster::{Clock, NodeConfig, SystemClock};
use indicatif::HumanCount;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::coverage::CoverageArgs;
use super::location::Target;
use super::process_file::ProcessFileArgs;
use crate::api::record_view::time;
use crate::cli::{CliError, by_secret, print_warnings, progress};
use crate::config::Process;
use crate::net::object_storage::{Location, ObjectStorage, Retries};

/// The minimum rate. Nodes drop a shard snapshot unless its next chunk is requested within a
/// minute.
const PACE_MIN: ByteSize = ByteSize::kib(64);

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// A directory or the URL of a bucket: new, empty, or with an earlier backup of this cluster to
    /// update
    location: PathBuf,
    #[command(flatten)]
    process_file: ProcessFileArgs,
    /// Maximum bytes copied per second, at least 64KiB
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = parse_pace)]
    pace: ByteSize,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// Backup directory. If several nodes are recovered into it, the newest copy of each shard is
    /// kept
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The process file of the stopped node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    coverage: CoverageArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_pace(text: &str) -> Result<ByteSize, String> {
    let pace: ByteSize = text.parse()?;
    if pace < PACE_MIN { Err(format!("must be at least {PACE_MIN}")) } else { Ok(pace) }
}

pub(super) fn take(args: &BackupArgs) -> Result<(), CliError> {
    let process = load(&args.process_file.path()?)?;
    let pace = args.pace.as_u64();
    let (progress, cluster_id) = match Target::of(&args.location)? {
        Target::Files(directory) => write_files(&process, &directory, pace)?,
        Target::Objects(location) => upload(&process, location, pace)?,
    };
    if args.json {
        let mut output = counts(progress);
        output["cluster_id"] = json!(cluster_id);
        println!("{output}");
    } else {
        print_counts(progress, "copied");
    }
    Ok(())
}

/// Repeats a backup that a change of naming has overtaken. An upgrade makes one by itself.
async fn until_names_hold<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, BackupError>,
) -> Result<T, BackupError> {
    for pause in [1, 2, 4] {
        match attempt().await {
            Err(BackupError::Renamed) => tokio::time::sleep(Duration::from_secs(pause)).await,
            result => return result,
        }
    }
    attempt().await
}

/// Returns the counts and the cluster's ID.
fn write_files(
    process: &Process,
    directory: &Path,
    pace: u64,
) -> Result<(Progress, Option<String>), CliError> {
    let mut backup = Backup::create(directory, &process.cluster.name, process.cluster.shards)?;
    let progress = runtime()?.block_on(async {
        let remote = by_secret::reach(process).await?;
        let shards = remote.client().status().shards.len();
        let bar = progress::bar("backing up", shards as u64, "shards");
        tokio::spawn(follow(backup.progress(), move |done| {
            bar.set_position(done.shards as u64);
            bar.set_message(format!(", {} records", HumanCount(done.records)));
        }));
        let take = async || backup::take(remote.client(), &mut backup, pace).await;
        let taken = until_names_hold(take).await;
        remote.stop().await;
        taken.map_err(CliError::from)
    })?;
    Ok((progress, backup.cluster_id()))
}

/// Like [`write_files`], into an object store.
fn upload(
    process: &Process,
    location: Location,
    pace: u64,
) -> Result<(Progress, Option<String>), CliError> {
    let (name, store) = (process.cluster.name.clone(), ObjectStorage::new(location, Retries::Many));
    let runtime = runtime()?;
    let remote = runtime.block_on(by_secret::reach(process))?;
    let upload =
        until_names_hold(async || backup::upload(remote.client(), &name, &store, pace).await);
    let uploaded = progress::spin("backing up", || runtime.block_on(upload));
    runtime.block_on(remote.stop());
    let (progress, cluster_id) = uploaded?;
    Ok((progress, Some(cluster_id)))
}

pub(super) fn recover(args: &RecoverArgs) -> Result<(), CliError> {
    let process = load(&args.config)?;
    let Some(node) = process.node else {
        return Err(CliError::Message(format!("{} has no [node]", args.config.display())));
    };
    let config = NodeConfig::new(
        process.cluster.name,
        node.id,
        node.data_dir,
        process.cluster.peers,
        process.cluster.shards,
        process.cluster.secret,
    );
    let target = Target::of(&args.directory)?;
    let directory = target.require_files("the output of `recover`")?;
    let opened = args.coverage.open_source(&target, Some(&config.data_dir))?;
    let source = opened.as_ref().map(|it| &it.backup);
    let mut backup = Backup::create(directory, &config.cluster, config.shards)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let progress = progress::spin("recovering", || backup::recover(&config, &clock, &mut backup))?;
    let report = args.coverage.fill(&mut backup, source, false)?;
    if args.json {
        let mut output = counts(progress);
        report.add_to(&mut output);
        println!("{output}");
    } else {
        report.print_table();
        print_counts(progress, "recovered");
    }
    args.coverage.require_all_shards(&report)
}

/// Shows each update until the runtime is dropped.
pub(super) async fn follow(mut updates: watch::Receiver<Progress>, show: impl Fn(Progress)) {
    while updates.changed().await.is_ok() {
        show(*updates.borrow_and_update());
    }
}

pub(super) fn load(config: &Path) -> Result<Process, CliError> {
    let (process, mut warnings) = Process::load(config)?;
    // That warning concerns a first start, and would say of a member that it is still waiting.
    warnings.retain(|warning| warning.rule != "not-a-peer");
    print_warnings(&warnings);
    Ok(process)
}

/// File I/O blocks the runtime, so a second thread keeps the connections alive.
pub(super) fn runtime() -> Result<tokio::runtime::Runtime, CliError> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))
}

/// The counts as a JSON object.
pub(super) fn counts(Progress { shards, unchanged, records }: Progress) -> Value {
    json!({ "shards": shards, "unchanged": unchanged, "records": records })
}

pub(super) fn print_counts(Progress { shards, unchanged, records }: Progress, done: &str) {
    match unchanged {
        0 => println!("{done}: {records} records"),
        _ => println!("{done}: {records} records of {shards} shards; {unchanged} had not changed"),
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        let BackupError::Begun { theirs, ours } = error else {
            return Self::Message(error.to_string());
        };
        let theirs = theirs.map_or_else(|| "an unknown time".to_owned(), time);
        Self::Message(format!(
            "{error} (backup being restored: {theirs}; this backup: {})",
            time(ours)
        ))
    }
}
