//! `oncegate records list`, and the filters that it shares with `export`.

use clap::Args;
use clap::builder::PossibleValuesParser;
use protocol::cause::Cause;
use serde_json::{Value, json};

use super::session::{Session, block_on};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::cells::cell;

const PAGE_MAX: usize = 100;

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    filters: Filters,
    /// Maximum number of records to list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Pagination cursor printed by the previous page
    #[arg(long, value_name = "NEXT")]
    after: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Filters {
    /// Only records of this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only records of this operation
    #[arg(long)]
    operation: Option<String>,
    /// Only records with this cause
    #[arg(long, value_parser = PossibleValuesParser::new(Cause::NAMES))]
    cause: Option<String>,
    /// Only records that have been indeterminate for at least this long, such as 10m
    #[arg(long, value_name = "DURATION")]
    older_than: Option<String>,
    /// Only records that have been indeterminate for at most this long
    #[arg(long, value_name = "DURATION")]
    newer_than: Option<String>,
    /// Only records with this client key or upstream key
    #[arg(long)]
    key: Option<String>,
    /// Only records with this request ID
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Only the record that logs name by this ID
    #[arg(long, value_name = "ID")]
    log_id: Option<String>,
}

impl Filters {
    /// Passes up to `limit` matching records to `page`, and returns the cursor after them.
    pub(super) fn fetch(
        &self,
        api: &ApiArgs,
        mut after: Option<String>,
        mut limit: usize,
        mut page: impl FnMut(&[Value]),
    ) -> Result<Option<String>, CliError> {
        let access = api.access()?;
        let mut session = Session::new(&access);
        block_on(async {
            loop {
                let query = self.query(after, limit.min(PAGE_MAX));
                let response = session.get("/v1/admin/records", &query).await;
                let (status, list) = response.map_err(CliError::Message)?;
                let list = api.check_status(status, list)?;
                let records = list["records"].as_array().map_or(&[][..], Vec::as_slice);
                page(records);
                limit = limit.saturating_sub(records.len());
                after = list["next"].as_str().map(str::to_owned);
                if after.is_none() || limit == 0 {
                    return Ok(after);
                }
            }
        })?
    }

    fn query(&self, after: Option<String>, limit: usize) -> Vec<(&'static str, String)> {
        let parameters = [
            ("limit", &Some(limit.to_string())),
            ("after", &after),
            ("tenant", &self.tenant),
            ("operation", &self.operation),
            ("cause", &self.cause),
            ("older_than", &self.older_than),
            ("newer_than", &self.newer_than),
            ("key", &self.key),
            ("request_id", &self.request_id),
            ("log_id", &self.log_id),
        ];
        parameters.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect()
    }
}

pub(super) fn run(args: &ListArgs) -> Result<(), CliError> {
    let mut records = Vec::new();
    let collect = |page: &[Value]| records.extend_from_slice(page);
    let next = args.filters.fetch(&args.api, args.after.clone(), args.limit as usize, collect)?;
    if args.api.json {
        println!("{}", json!({ "records": records, "next": next }));
        return Ok(());
    }
    records.iter().for_each(print_record);
    match next {
        Some(next) => println!("next page: --after {next}"),
        None => println!("{} waiting", records.len()),
    }
    Ok(())
}

fn print_record(record: &Value) {
    let line = |names: &[&str]| {
        let present = names.iter().filter(|name| !record[name].is_null());
        let fields =
            present.map(|name| format!("{} {}", name.replace('_', "-"), cell(&record[name])));
        fields.collect::<Vec<_>>().join("  ")
    };
    let identity = ["tenant", "sub_account", "credential", "operation", "key", "fence", "attempts"];
    println!("{}  {}", cell(&record["indeterminate_since"]), line(&identity));
    let lines = [
        line(&["record"]),
        line(&["cause", "upstream_status", "method", "path", "upstream_key", "references"]),
        line(&["request_id", "trace_id", "gateway", "log_id"]),
        line(&["pending_approval"]),
    ];
    lines.iter().filter(|line| !line.is_empty()).for_each(|line| println!("    {line}"));
}
