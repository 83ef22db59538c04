//! `oncegate audit`: lists and exports the audit log. Also the `--reason` flag that feeds it.

use clap::{Args, ValueEnum};
use serde_json::{Map, Value, json};

use super::CliError;
use super::admin_api::ApiArgs;
use super::cells::{cell, csv_field, labelled};
use crate::api::responses::AuditEntry;
use crate::audit::{Entry, check_reason};
use crate::cli::response::{Page, decode};

const PAGE_MAX: usize = 1000;

/// The number of entries that are listed by default. An export has all of them.
const LIMIT_DEFAULT: usize = 50;

const TABLE_COLUMNS: [&str; 6] = ["at", "by", "action", "outcome", "tenant", "reason"];

const CSV_COLUMNS: [&str; 13] = [
    "at",
    "by",
    "action",
    "outcome",
    "reason",
    "tenant",
    "operation",
    "details",
    "error",
    "log_id",
    "record",
    "id",
    "key",
];

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    oncegate audit --action record.resolve --since 24h\n  \
    oncegate audit --since 2027-01-01T00:00:00Z --format csv > audit.csv")]
pub(super) struct AuditArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Only this action, such as record.resolve, or this group, such as policy
    #[arg(long)]
    action: Option<String>,
    /// Only decisions with this verdict, such as released or completed
    #[arg(long)]
    verdict: Option<String>,
    /// Only actions of this admin
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Only actions on this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only actions on this record
    #[arg(long, value_name = "ID")]
    record: Option<String>,
    /// Only actions from this time on, or from this long ago, such as 24h
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only actions before this time, or before this long ago
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Maximum number of entries [default: 50, or all with --format]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Pagination cursor printed by the previous page
    #[arg(long, value_name = "NEXT")]
    after: Option<String>,
    /// Export in this format instead of printing a table
    #[arg(long, value_enum, conflicts_with = "json")]
    format: Option<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Format {
    Ndjson,
    Csv,
}

/// The optional `--reason` flag.
#[derive(Debug, Args)]
pub(super) struct ReasonArgs {
    /// Why; recorded in the audit log
    #[arg(long, value_name = "TEXT", value_parser = |it: &str| check_reason(it).map(str::to_owned))]
    pub(super) reason: Option<String>,
}

impl ReasonArgs {
    pub(super) fn text(&self) -> Option<String> {
        self.reason.clone()
    }
}

pub(super) fn run(args: &AuditArgs) -> Result<(), CliError> {
    let limit = args.limit.map(|limit| limit as usize);
    if let Some(format) = args.format {
        return export(args, format, limit.unwrap_or(usize::MAX));
    }
    let mut entries = Vec::new();
    let next = fetch(args, limit.unwrap_or(LIMIT_DEFAULT), |page| entries.extend_from_slice(page))?;
    if args.api.json {
        println!("{}", json!({ "entries": entries, "next": next }));
        return Ok(());
    }
    print_table(&decode::<Vec<_>>(&entries.into())?);
    if let Some(next) = next {
        println!("next page: --after {next}");
    }
    Ok(())
}

fn export(args: &AuditArgs, format: Format, limit: usize) -> Result<(), CliError> {
    let mut needs_header = format == Format::Csv;
    fetch(args, limit, |entries| {
        if std::mem::take(&mut needs_header) {
            println!("{}", CSV_COLUMNS.join(","));
        }
        for entry in entries {
            match format {
                Format::Ndjson => println!("{entry}"),
                Format::Csv => {
                    println!("{}", CSV_COLUMNS.map(|it| csv_field(&entry[it])).join(","))
                }
            }
        }
    })?;
    Ok(())
}

/// Passes up to `limit` matching entries to `take`, and returns the cursor after them.
fn fetch(
    args: &AuditArgs,
    mut limit: usize,
    mut take: impl FnMut(&[Value]),
) -> Result<Option<String>, CliError> {
    let filters = [
        ("action", &args.action),
        ("verdict", &args.verdict),
        ("by", &args.by),
        ("tenant", &args.tenant),
        ("record", &args.record),
        ("since", &args.since),
        ("until", &args.until),
        ("after", &args.after),
    ];
    let given =
        |(name, value): (&str, &Option<String>)| Some((name.to_owned(), value.as_deref()?.into()));
    let mut query: Map<String, Value> = filters.into_iter().filter_map(given).collect();
    loop {
        query.insert("limit".to_owned(), limit.min(PAGE_MAX).to_string().into());
        let Page { entries, next } = decode(&args.api.get("/v1/admin/audit", &query)?)?;
        take(&entries);
        limit = limit.saturating_sub(entries.len());
        match next {
            Some(next) if limit > 0 => query.insert("after".to_owned(), next.into()),
            next => return Ok(next),
        };
    }
}

/// Each row is followed by an indented line with the entry's other fields.
fn print_table(entries: &[AuditEntry]) {
    let header = TABLE_COLUMNS.map(str::to_uppercase);
    let rows = Vec::from_iter(entries.iter().map(|AuditEntry { at, entry, .. }| {
        let Entry { by, action, outcome, tenant, reason, .. } = entry;
        [json!(at), json!(by), json!(action), json!(outcome), json!(tenant), json!(reason)]
            .map(|it| cell(&it))
    }));
    let width = |column: usize| {
        rows.iter().chain([&header]).map(|row| row[column].chars().count()).max().unwrap_or(0)
    };
    let widths = Vec::from_iter((0..header.len()).map(width));
    let print_row = |row: &[String]| {
        let cells = row.iter().zip(&widths).map(|(text, &width)| format!("{text:width$}"));
        println!("{}", Vec::from_iter(cells).join("  ").trim_end());
    };
    print_row(&header);
    for (row, AuditEntry { key, entry, .. }) in rows.iter().zip(entries) {
        print_row(row);
        let Entry { details, operation, record, log_id, error, .. } = entry;
        let details = details.iter().map(|(name, value)| (name.as_str(), value.clone()));
        let fields = [
            ("operation", operation),
            ("key", key),
            ("record", record),
            ("log_id", log_id),
            ("error", error),
        ];
        let line = labelled(details.chain(fields.map(|(name, value)| (name, json!(value)))));
        if !line.is_empty() {
            println!("    {line}");
        }
    }
}
