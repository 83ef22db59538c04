//! Missing shards in `recover` and `restore`: the flags, the report and the refusal.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clap::Args;
use cluster::backup::{Backup, BackupError, Coverage, Fill, ShardCoverage};
use cluster::meta::PolicyDocument;
use cluster::{ShardId, SystemClock};
use protocol::{Record, RecordName};
use serde_json::{Value, json};

use super::location::{Opened, Target};
use crate::api::record_view::time;
use crate::cli::CliError;
use crate::cli::progress::Countdown;
use crate::policy::BackupNamings;
use crate::store::encryption::KeyCheck;

/// The most threads that decrypt records. Each holds one chunk of a shard's file.
const THREADS_MAX: usize = 8;

/// How many records they check between two reports of their progress.
const PROGRESS_RECORDS: u64 = 4096;

#[derive(Debug, Args)]
pub(super) struct CoverageArgs {
    /// Copy in the shards that are missing, or newer in this other backup of the same cluster
    #[arg(long, value_name = "LOCATION")]
    fill_from: Option<PathBuf>,
    /// Use --fill-from even if a backup of an earlier release cannot be matched to this cluster
    #[arg(long, requires = "fill_from")]
    assume_same_cluster: bool,
    /// Succeed even if shards are missing. Their keys execute again once the quarantine ends
    #[arg(long)]
    allow_missing_shards: bool,
}

impl CoverageArgs {
    /// Opens and verifies the `--fill-from` backup, if one was given.
    pub(super) fn open_source(
        &self,
        target: &Target,
        data_dir: Option<&Path>,
    ) -> Result<Option<Opened>, CliError> {
        let Some(source) = &self.fill_from else { return Ok(None) };
        let target = target.require_files("the backup that --fill-from adds to")?;
        let source = Target::of(source).map_err(fill_failed)?;
        if let Target::Files(source) = &source
            && matches!((source.canonicalize(), target.canonicalize()), (Ok(a), Ok(b)) if a == b)
        {
            return Err(CliError::Message(
                "--fill-from must name a directory other than the one that it fills".to_owned(),
            ));
        }
        source.open(data_dir).map(Some).map_err(fill_failed)
    }

    /// Fills `backup` from `source`. With `dry_run`, only reports what the result would be.
    pub(super) fn fill(
        &self,
        backup: &mut Backup,
        source: Option<&Backup>,
        dry_run: bool,
    ) -> Result<CoverageReport, CliError> {
        let cluster_id = backup.cluster_id();
        let Some(source) = source else {
            let (coverage, policy) = (backup.coverage(), backup.policy_document().cloned());
            let (former, sets) = (backup.former_namings(), backup.shard_sets().to_vec());
            let (filled, namings) = (Vec::new(), BackupNamings { former, sets });
            let sealed = owned(backup.sealed_constants());
            return Ok(CoverageReport { cluster_id, coverage, filled, policy, namings, sealed });
        };
        let fill = match self.assume_same_cluster {
            true => Fill::plan_assuming_same_cluster(backup, source),
            false => Fill::plan(backup, source),
        };
        let fill = fill.map_err(fill_failed)?;
        let (filled, policy) = (fill.shards().to_vec(), fill.policy().cloned());
        let (former, sets) = (fill.former_namings(), fill.shard_sets().to_vec());
        let (coverage, namings) = (fill.coverage(), BackupNamings { former, sets });
        let sealed = owned(fill.sealed_constants());
        let report = CoverageReport { cluster_id, coverage, filled, policy, namings, sealed };
        if !dry_run {
            fill.apply(&SystemClock).map_err(fill_failed)?;
        }
        Ok(report)
    }

    /// Fails if shards are missing and the operator has not accepted that.
    pub(super) fn require_all_shards(&self, report: &CoverageReport) -> Result<(), CliError> {
        let missing: Vec<_> = report.coverage.missing().iter().map(ShardId::to_string).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "missing shards: {} ({} of {}); after a restore, their keys execute again once the \
             quarantine ends",
            missing.join(", "),
            missing.len(),
            report.coverage.shards().len()
        );
        if self.allow_missing_shards {
            eprintln!("warning: {problem}");
            return Ok(());
        }
        Err(CliError::Message(format!(
            "{problem}. Run `oncegate cluster recover` into the same directory on the other \
             surviving nodes, fill the shards from the last backup with --fill-from LOCATION, \
             or accept the loss with --allow-missing-shards"
        )))
    }
}

/// What a backup holds after any `--fill-from`.
pub(super) struct CoverageReport {
    cluster_id: Option<String>,
    coverage: Coverage,
    filled: Vec<ShardId>,
    pub(super) policy: Option<PolicyDocument>,
    pub(super) namings: BackupNamings,
    /// The sealed constants and their names.
    pub(super) sealed: Vec<(String, Vec<u8>)>,
}

impl CoverageReport {
    /// The time up to which the backup has every key, which is zero if it is unknown.
    pub(super) fn known_until(&self) -> protocol::Timestamp {
        self.coverage.known_until().unwrap_or_default()
    }

    /// Visits the records that the report covers, even if the fill was a dry run.
    pub(super) fn for_each_record(
        &self,
        backup: &Backup,
        source: Option<&Backup>,
        visit: impl FnMut(&RecordName, &Record),
    ) -> Result<(), BackupError> {
        self.visit_shards(self.coverage.shards(), backup, source, visit)
    }

    /// Adds every record to `keys`, several shards at a time.
    pub(super) fn check_keys(
        &self,
        backup: &Backup,
        source: Option<&Backup>,
        keys: &mut KeyCheck,
    ) -> Result<(), BackupError> {
        let countdown = Countdown::start("checking keys");
        let checked = AtomicU64::new(0);
        let check = |shards: &[ShardCoverage], mut part: KeyCheck| {
            let visited = self.visit_shards(shards, backup, source, |name, record| {
                part.add(name, record);
                let done = checked.fetch_add(1, Ordering::Relaxed);
                if done.is_multiple_of(PROGRESS_RECORDS) {
                    countdown.set(done, self.records());
                }
            });
            visited.map(|()| part)
        };

        let shards = self.coverage.shards();
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for share in shards.chunks(shards.len().div_ceil(THREADS_MAX).max(1)) {
                let part = keys.fork();
                threads.push(scope.spawn(move || check(share, part)));
            }
            for thread in threads {
                keys.join(thread.join().expect("the check does not panic")?);
            }
            Ok(())
        })
    }

    fn visit_shards(
        &self,
        shards: &[ShardCoverage],
        backup: &Backup,
        source: Option<&Backup>,
        mut visit: impl FnMut(&RecordName, &Record),
    ) -> Result<(), BackupError> {
        shards.iter().try_for_each(|it| {
            let holder = source.filter(|_| self.filled.contains(&it.shard)).unwrap_or(backup);
            holder.visit_records(it.shard, &mut visit)
        })
    }

    pub(super) fn records(&self) -> u64 {
        self.coverage.shards().iter().filter_map(|shard| shard.records).sum()
    }

    /// Adds the report's fields to a JSON object.
    pub(super) fn add_to(&self, object: &mut Value) {
        let shards = self.coverage.shards().iter().map(|it| {
            let known_until = it.known_until.map(time);
            json!({ "shard": it.shard, "records": it.records, "known_until": known_until })
        });
        object["cluster_id"] = json!(self.cluster_id);
        object["coverage"] = shards.collect();
        object["missing_shards"] = json!(self.coverage.missing());
        object["filled_shards"] = json!(self.filled);
        object["known_until"] = json!(self.coverage.known_until().map(time));
    }

    pub(super) fn print_table(&self) {
        println!("SHARD     RECORDS  KNOWN UNTIL");
        for shard in self.coverage.shards() {
            let (records, known_until) = match (shard.records, shard.known_until) {
                (None, _) => ("-".to_owned(), "MISSING".to_owned()),
                (Some(records), None) => (records.to_string(), "unknown".to_owned()),
                (Some(records), Some(until)) => (records.to_string(), time(until)),
            };
            let origin = if self.filled.contains(&shard.shard) { " (--fill-from)" } else { "" };
            println!("{:>5}  {records:>10}  {known_until}{origin}", shard.shard.0);
        }
        println!("{}", absent_keys(self.coverage.known_until().map(time).as_deref()));
    }
}

/// States which keys a backup, or the cluster restored from it, may lack.
pub(super) fn absent_keys(known_until: Option<&str>) -> String {
    match known_until {
        Some(time) => format!("keys used since {} may be absent", time.escape_debug()),
        None => "keys of any age may be absent: a shard was missing or had no writes".to_owned(),
    }
}

fn owned<'a>(constants: impl Iterator<Item = (&'a str, &'a [u8])>) -> Vec<(String, Vec<u8>)> {
    constants.map(|(name, sealed)| (name.to_owned(), sealed.to_vec())).collect()
}

fn fill_failed(error: impl std::fmt::Display) -> CliError {
    CliError::Message(format!("--fill-from: {error}"))
}
