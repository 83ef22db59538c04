//! `oncegate records export`: writes records in a form that `resolve --file` reads.

use clap::{Args, ValueEnum};

use super::list::Filters;
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::cells::csv_field;

/// The CSV columns. The first three are left empty for the operator.
const COLUMNS: [&str; 24] = [
    "verdict",
    "response",
    "reason",
    "indeterminate_since",
    "tenant",
    "sub_account",
    "credential",
    "operation",
    "key",
    "upstream_key",
    "references",
    "cause",
    "upstream_status",
    "method",
    "path",
    "request_id",
    "trace_id",
    "gateway",
    "releasable_at",
    "log_id",
    "fence",
    "record",
    "reconciler",
    "sender_unproven",
];

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    filters: Filters,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Ndjson, conflicts_with = "json")]
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Format {
    Ndjson,
    Csv,
}

pub(super) fn run(args: &ExportArgs) -> Result<(), CliError> {
    let mut needs_header = args.format == Format::Csv;
    let is_queue = args.filters.status.is_none();
    let queue_only = [("state", args.filters.leave_queue_implicitly().then_some("indeterminate"))];
    let columns = COLUMNS.map(|column| match column {
        "indeterminate_since" if !is_queue => "completed_at",
        "upstream_status" if !is_queue => "status",
        column => column,
    });
    args.filters.fetch(&args.api, &queue_only, None, usize::MAX, |records| {
        if std::mem::take(&mut needs_header) {
            println!("{}", columns.join(","));
        }
        for mut record in records {
            if let Some(status) = record.pointer("/revisions/0/response/status").cloned() {
                record["status"] = status;
            }
            match args.format {
                Format::Ndjson => println!("{record}"),
                Format::Csv => println!("{}", columns.map(|it| csv_field(&record[it])).join(",")),
            }
        }
        Ok(())
    })?;
    Ok(())
}
