//! `oncegate policy show`, `history`, `diff` and `rollback`.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use protocol::Timestamp;
use serde_json::{Map, Value, json};

use super::{PATH, submit};
use crate::api::record_view::time;
use crate::api::requests::PolicyBody;
use crate::api::responses::{PolicyHistory, PolicyResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::audit::ReasonArgs;
use crate::cli::response::decode;
use crate::cli::toml_text::escapable;
use crate::policy::{difference, edits, revived_access};
use crate::telemetry::text::printable;

/// Allows for downloading the largest policy.
const SHOW_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    /// A version from `policy history` [default: the active one]
    #[arg(id = "policy_version", value_name = "VERSION")]
    version: Option<u64>,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// The version to compare from
    from: u64,
    /// The version to compare to [default: the active one]
    to: Option<u64>,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// The version to apply again
    #[arg(id = "policy_version", value_name = "VERSION")]
    version: u64,
    /// Only show what would change
    #[arg(long)]
    check: bool,
    /// Allow it to bring back API keys, admin tokens or other access that the active policy lacks
    #[arg(long)]
    revive_credentials: bool,
    /// As for `policy apply`
    #[arg(long)]
    abandon_old_names: bool,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

pub(super) fn fetch(api: &ApiArgs, version: Option<u64>) -> Result<Value, CliError> {
    let query = version.map(|version| ("version".to_owned(), version.to_string().into()));
    api.get_within(PATH, &query.into_iter().collect(), SHOW_TIMEOUT)
}

pub(super) fn show(args: &ShowArgs) -> Result<(), CliError> {
    let shown = fetch(&args.api, args.version)?;
    if args.api.json {
        println!("{shown}");
        return Ok(());
    }
    let shown: PolicyResponse<'_> = decode(&shown)?;
    println!("{}", edits::heading(shown.version, shown.author));
    print!("{}", escapable(shown.policy));
    Ok(())
}

pub(super) fn list(args: &HistoryArgs) -> Result<(), CliError> {
    let history = args.api.get(&format!("{PATH}/history"), &Map::new())?;
    if args.api.json {
        println!("{history}");
        return Ok(());
    }
    println!("{:<8} {:<25} AUTHOR", "VERSION", "APPLIED");
    for entry in decode::<PolicyHistory>(&history)?.versions {
        let at = time(Timestamp::from_millis(entry.at_ms));
        println!("{:<8} {at:<25} {}", entry.version, printable(&entry.author));
    }
    Ok(())
}

pub(super) fn diff(args: &DiffArgs) -> Result<(), CliError> {
    let (from, to) = (fetch(&args.api, Some(args.from))?, fetch(&args.api, args.to)?);
    let [from, to]: [PolicyResponse<'_>; 2] = [decode(&from)?, decode(&to)?];
    let lines = difference(from.policy, to.policy);
    if args.api.json {
        println!("{}", json!({ "from": from.version, "to": to.version, "difference": lines }));
    } else {
        lines.iter().for_each(|line| println!("{}", printable(line)));
    }
    Ok(())
}

pub(super) fn rollback(args: &RollbackArgs) -> Result<(), CliError> {
    let (active, earlier) = (fetch(&args.api, None)?, fetch(&args.api, Some(args.version))?);
    let [active, earlier]: [PolicyResponse<'_>; 2] = [decode(&active)?, decode(&earlier)?];
    let (revived, others) = revived_access(active.policy, earlier.policy);
    if !revived.is_empty() && !args.revive_credentials && !args.check {
        return Err(CliError::Message(format!(
            "version {} would bring back access through {}; pass --revive-credentials to allow \
             that, or edit the output of `oncegate policy show {0}` and apply it",
            args.version,
            printable(&revived.join(", "))
        )));
    }
    if !others.is_empty() {
        eprintln!("warning: review the rollback of {}", printable(&others.join(", ")));
    }
    let body = PolicyBody {
        policy: earlier.policy.into(),
        base: Some(active.version),
        check: args.check,
        abandon_old_names: args.abandon_old_names,
        // The operator has consented above, or only asks what would change.
        revive_credentials: !revived.is_empty(),
        rollback_to: Some(args.version),
        reason: args.reason.text(),
    };
    let label = format!("version {}", args.version);
    submit(&args.api, body, Path::new(&label))
}
