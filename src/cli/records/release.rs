//! `oncegate records release`: releases every indeterminate record that the filters select.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::bulk;
use super::decisions::Defaults;
use super::list::Filters;
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;

#[derive(Debug, Args)]
#[command(mut_group("Filters", |group| group.required(true)))]
pub(super) struct ReleaseArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    filters: Filters,
    /// Reason, stored in each record with the admin's name
    #[arg(long)]
    reason: String,
    /// Release even if a request may still be executing, or be pending at the API
    #[arg(long)]
    force: bool,
    /// Write the releases that await a second approval to FILE, for `records resolve --file`
    #[arg(long, value_name = "FILE", conflicts_with = "dry_run")]
    for_approval: Option<PathBuf>,
    /// Report what would happen without changing any record
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &ReleaseArgs) -> Result<(), CliError> {
    // All are listed first, so that no key which becomes blocked meanwhile is released unseen.
    let mut rows = String::new();
    let queue_only = [("state", Some("indeterminate"))];
    args.filters.fetch(&args.api, &queue_only, None, usize::MAX, |records| {
        for record in records {
            if args.filters.may_mistake(&record) {
                return Err(CliError::Message(format!(
                    "a request of {} has that reference only in its path, where it may name a shop \
                     or an account; nothing was changed; choose the route with --operation",
                    record["operation"]
                )));
            }
            let row = json!({ "record": record["record"], "fence": record["fence"] });
            rows += &format!("{row}\n");
        }
        Ok(())
    })?;
    if rows.is_empty() {
        args.filters.warn_of_unknown_operation(&args.api);
    }

    let defaults = Defaults {
        released: true,
        reason: Some(&args.reason),
        force: args.force,
        dry_run: args.dry_run,
        ..Defaults::default()
    };
    let decisions = bulk::parse(&rows, &defaults, "the list of records")?;
    let batch = bulk::Batch {
        api: &args.api,
        label: |row| row.record.clone().unwrap_or_default(),
        for_approval: args.for_approval.as_deref(),
        dry_run: args.dry_run,
    };
    batch.apply(&decisions)
}
