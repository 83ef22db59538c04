//! `oncegate records`: inspects, resolves and imports records.

mod accept_database;
mod approval;
mod bulk;
mod decisions;
mod export;
mod forgotten;
mod list;
mod next;
mod read;
mod release;
mod session;
mod steer;
mod steps;
mod summary;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Map, Value};

use self::approval::{ApprovalArgs, print_pending};
use super::CliError;
use super::admin_api::ApiArgs;
use super::import::{self, ImportArgs};
use crate::api::requests::RejectBody;
use crate::api::responses::{
    ForgetResponse, LookupVerdict, NextView, ResolveResponse, StateResponse,
};
use crate::cli::response::decode;
use crate::net::text_file;
use crate::telemetry::text::printable;

/// The read limit for a response file in bytes. It exceeds the API's body limit.
const RESPONSE_MAX: usize = 4 << 20;

const ABANDON: &str = "to free the key, undo its steps and release it with --abandon";

#[derive(Debug, Args)]
pub(super) struct RecordsArgs {
    #[command(subcommand)]
    command: RecordsCommand,
}

#[derive(Debug, Subcommand)]
enum RecordsCommand {
    /// List unfinished requests and who acts on each, or search records in any state
    #[command(after_help = "Examples:\n  \
        ONCEGATE_TOKEN=... oncegate records list --api 127.0.0.1:7201\n  \
        oncegate records list --next operator\n  \
        oncegate records list --reference 4711")]
    List(list::ListArgs),
    /// Write all matching indeterminate records, or those with a stored --status
    #[command(after_help = "Example:\n  \
        oncegate records export --cause lease_expired --format csv > incident.csv")]
    Export(export::ExportArgs),
    /// Summarize a record, its steps and who acts next
    #[command(after_help = "Examples:\n  \
        oncegate records show order-4711\n  \
        oncegate records show --record ID")]
    Show(ReadArgs),
    /// Print a whole record as JSON
    #[command(after_help = "Example:\n  \
        oncegate records get --token-file token --tenant acme --operation capture --key K")]
    Get(ReadArgs),
    /// Record the outcome of an indeterminate key, or of many from a file
    #[command(after_help = "Examples:\n  \
        oncegate records resolve --record ID --fence 7 --completed response.json \\\n    \
        --reason \"found as ch_1 at the provider\"\n  \
        oncegate records resolve --record ID --fence 7 --released --reason \"never arrived\"\n  \
        oncegate records resolve --file incident.csv --reason \"checked the ledger\" --dry-run")]
    Resolve(ResolveArgs),
    /// Release every indeterminate key that the filters select, so that its retry executes
    #[command(after_help = "Example:\n  \
        oncegate records release --cause quarantined --reason \"not in the ledger\" --dry-run")]
    Release(release::ReleaseArgs),
    /// Resume requests that have a journal now, as after a fix
    #[command(after_help = "Example:\n  \
        oncegate records resume --all --step save --reason \"the fix is deployed\"")]
    Resume(steer::SteerArgs),
    /// Stop further attempts of requests that have a journal, including clients' retries
    #[command(after_help = "Example:\n  \
        oncegate records pause --record ID --reason \"asking the provider\"")]
    Pause(steer::SteerArgs),
    /// Tell the next attempt whether an open step took effect
    #[command(after_help = "Example:\n  \
        oncegate records decide --record ID --fence 7 --step receipt --start 5d1c \\\n    \
        --happened null --reason \"in the mail log\"")]
    Decide(steer::DecideArgs),
    /// Let unfinished requests continue in a database that may lack their steps
    #[command(after_help = "Make sure first that the former database accepts no more writes.\n\n\
        Example:\n  \
        oncegate records accept-database --operation pay --reason \"promoted the standby\"")]
    AcceptDatabase(accept_database::AcceptDatabaseArgs),
    /// Send the reconciler's lookup for an indeterminate key now
    #[command(after_help = "Example:\n  oncegate records lookup --record ID")]
    Lookup(LookupArgs),
    /// Remove a completed record; its key becomes reusable after a few seconds
    #[command(after_help = "Example:\n  \
        oncegate records forget --record ID --fence 7 --reason \"a test order\"")]
    Forget(ForgetArgs),
    /// Reject or withdraw an action that awaits a second approval
    #[command(after_help = "Example:\n  \
        oncegate records reject --record ID --reason \"it did execute\"")]
    Reject(RejectArgs),
    /// Import live keys from another store without overwriting existing records
    #[command(after_help = "Example:\n  \
        ONCEGATE_TOKEN=... oncegate records import keys.ndjson --api 127.0.0.1:7201")]
    Import(ImportArgs),
    /// Erase a tenant's stored responses; its keys stay used
    Erase(super::erase::EraseArgs),
}

/// Flags that identify a record.
#[derive(Debug, Args)]
struct RecordSelector {
    /// Record ID from `oncegate records list`
    #[arg(long, value_name = "ID", required_unless_present = "key")]
    record: Option<String>,
    /// Tenant name
    #[arg(long, requires = "key", conflicts_with = "record")]
    tenant: Option<String>,
    /// Credential name, if the operation isolates keys by credential
    #[arg(long, requires = "key", conflicts_with = "record")]
    credential: Option<String>,
    /// Sub-account as a JSON array of strings, if the operation uses sub-accounts
    #[arg(long, value_name = "JSON", requires = "key", conflicts_with = "record")]
    sub_account: Option<String>,
    /// Operation name
    #[arg(long, requires = "key", conflicts_with = "record")]
    operation: Option<String>,
    /// The idempotency key
    #[arg(long, requires = "tenant", requires = "operation", conflicts_with = "record")]
    key: Option<String>,
}

#[derive(Debug, Args)]
#[command(mut_arg("record", |arg| arg.required_unless_present("value")))]
struct ReadArgs {
    /// A reference, key, request ID or trace ID that exactly one record has
    #[arg(value_name = "VALUE", conflicts_with = "RecordSelector")]
    value: Option<String>,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    which: RecordSelector,
}

#[derive(Debug, Args)]
struct LookupArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    which: RecordSelector,
}

#[derive(Debug, Args)]
#[command(mut_arg("record", |arg| arg.required_unless_present("file")))]
struct ResolveArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    which: RecordSelector,
    /// The record's current fence; the command fails if the record has changed
    #[arg(long, required_unless_present = "file")]
    fence: Option<u64>,
    /// Mark as executed. FILE holds the response to replay as JSON: {"status", "headers", and
    /// "json" or "body_base64"}; - reads standard input
    #[arg(long, value_name = "FILE", required_unless_present_any = ["released", "file"])]
    completed: Option<PathBuf>,
    /// Mark as not executed, so that a retry can execute
    #[arg(long, conflicts_with = "completed")]
    released: bool,
    /// Reason, stored in the record with the admin's name
    #[arg(long, required_unless_present = "file")]
    reason: Option<String>,
    /// Release even if the request may still be executing, or be pending at the API
    #[arg(long, conflicts_with = "completed")]
    force: bool,
    /// Give the retry a new derived key, which providers cannot recognize as a duplicate
    #[arg(long, requires = "released", conflicts_with = "completed")]
    new_key: bool,
    /// End the request's journal although its steps may have taken effect, so that a retry starts
    /// over; also frees a rejection that keeps its journal
    #[arg(long, requires = "released", conflicts_with = "completed")]
    abandon: bool,
    /// Resolve the records in FILE: an export (NDJSON or CSV) with "verdict", "response" and
    /// "reason" filled in; - reads standard input. --released and --reason set defaults. The
    /// verdicts are completed and released, and for stored responses corrected and forgotten
    #[arg(long, value_name = "FILE", conflicts_with_all = ["RecordSelector", "fence", "completed"])]
    #[arg(conflicts_with = "approve")]
    file: Option<PathBuf>,
    /// Write the rows that await a second approval to FILE, for another operator to apply
    #[arg(long, value_name = "FILE", conflicts_with_all = ["RecordSelector", "dry_run"])]
    for_approval: Option<PathBuf>,
    #[command(flatten)]
    approval: ApprovalArgs,
    /// Report what would happen without changing any record
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
struct ForgetArgs {
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    which: RecordSelector,
    /// The record's current fence
    #[arg(long)]
    fence: u64,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    approval: ApprovalArgs,
}

#[derive(Debug, Args)]
struct RejectArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Record ID from `oncegate records list`
    #[arg(long, value_name = "ID")]
    record: String,
    /// Reject only the request with this ID, and none that has replaced it
    #[arg(long, value_name = "ID")]
    request: Option<String>,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
}

pub(super) fn run(args: &RecordsArgs) -> Result<(), CliError> {
    match &args.command {
        RecordsCommand::List(args) => list::run(args),
        RecordsCommand::Export(args) => export::run(args),
        RecordsCommand::Show(args) => read::show(args),
        RecordsCommand::Get(args) => {
            summary::print_json(read::document(args)?, args.api.json);
            Ok(())
        }
        RecordsCommand::Resolve(args) => resolve(args),
        RecordsCommand::Release(args) => release::run(args),
        RecordsCommand::Resume(args) => steer::run(args, "resume"),
        RecordsCommand::Pause(args) => steer::run(args, "pause"),
        RecordsCommand::Decide(args) => steer::decide(args),
        RecordsCommand::AcceptDatabase(args) => accept_database::run(args),
        RecordsCommand::Lookup(args) => look_up(args),
        RecordsCommand::Erase(args) => super::erase::run(args),
        RecordsCommand::Reject(args) => reject(args),
        RecordsCommand::Import(args) => import::run(args),
        RecordsCommand::Forget(args) => {
            let mut body = args.which.members();
            body.insert("fence".into(), args.fence.into());
            body.insert("reason".into(), args.reason.as_str().into());
            body.extend(args.approval.member());
            let response = args.api.post("/v1/admin/records/forget", body)?;
            if args.api.json {
                println!("{response}");
            } else if decode::<StateResponse<'_>>(&response)?.state == "pending_approval" {
                print_pending(&response);
            } else {
                let ForgetResponse { free_in_ms, .. } = decode(&response)?;
                println!("forgotten; the key is free in {free_in_ms} ms");
            }
            Ok(())
        }
    }
}

fn resolve(args: &ResolveArgs) -> Result<(), CliError> {
    if args.abandon {
        eprintln!(
            "warning: a retry starts over with new derived provider keys; if the application \
             chooses its own, they must change too, or a provider replays the abandoned call"
        );
        eprintln!(
            "warning: also call journal.close in the application; otherwise a retry continues the \
             abandoned steps if the cluster loses this decision, as in a restore of an older backup"
        );
    }
    if let Some(file) = &args.file {
        return bulk::run(args, file);
    }
    let mut body = args.which.members();
    body.insert("fence".into(), args.fence.into());
    body.insert("reason".into(), args.reason.as_deref().into());
    body.extend(args.approval.member());
    if args.dry_run {
        body.insert("dry_run".into(), true.into());
    }
    match &args.completed {
        Some(file) => {
            body.insert("verdict".into(), "completed".into());
            body.insert("response".into(), response(file)?);
        }
        None => {
            body.insert("verdict".into(), "released".into());
            body.insert("force".into(), args.force.into());
            if args.abandon {
                body.insert("abandon".into(), true.into());
            }
            if args.new_key {
                body.insert("new_key".into(), true.into());
            }
        }
    }
    let reply = args.api.post("/v1/admin/records/resolve", body)?;
    let ResolveResponse { state, fence, stays_queued, next, warning, .. } = decode(&reply)?;
    if let Some(warning) = warning {
        eprintln!("warning: {}", printable(&warning));
    }
    match state {
        _ if args.api.json => println!("{reply}"),
        "pending_approval" if args.dry_run => {
            println!("dry run: the release would need another operator's approval")
        }
        "pending_approval" => print_pending(&reply),
        _ if args.dry_run => println!("dry run: the record would be {state}"),
        // A released record shows the fence of its last attempt.
        "released" if !stays_queued => println!("{state}"),
        _ => println!("{state}; the record's fence is now {fence}"),
    }
    if stays_queued && !args.api.json {
        println!("it may be partly done, so it stays in the queue until a retry finishes it");
        next.iter().for_each(next::print);
        if !next.as_ref().is_some_and(NextView::needs_operator) {
            println!("{ABANDON}");
        }
    }
    if let Some(next) = next.filter(NextView::needs_operator) {
        return Err(CliError::Message(format!(
            "the key stays blocked ({}); {ABANDON}",
            next.reason
        )));
    }
    Ok(())
}

fn look_up(args: &LookupArgs) -> Result<(), CliError> {
    let response = args.api.post("/v1/admin/records/lookup", args.which.members())?;
    let LookupVerdict { result, error } = decode(&response)?;
    match error {
        _ if args.api.json => println!("{response}"),
        Some(error) => println!("{result}: {}", printable(&error)),
        None => println!("{result}"),
    }
    Ok(())
}

fn reject(args: &RejectArgs) -> Result<(), CliError> {
    let body = RejectBody {
        record: args.record.clone(),
        reason: args.reason.clone(),
        rejects: args.request.clone(),
    };
    let response = args.api.post("/v1/admin/records/reject", body)?;
    match args.api.json {
        true => println!("{response}"),
        false => println!("rejected; the record is unchanged"),
    }
    Ok(())
}

/// Reads a JSON response from a file or standard input.
fn response(file: &Path) -> Result<Value, CliError> {
    let text = read_input(file, RESPONSE_MAX)?;
    serde_json::from_str(&text).map_err(|error| {
        CliError::Message(format!("{}: not a JSON document: {error}", file.display()))
    })
}

/// Reads a file, or standard input if its name is `-`.
fn read_input(file: &Path, max: usize) -> Result<String, CliError> {
    let text = match file.to_str() {
        Some("-") => text_file::decode(std::io::stdin().lock(), max),
        _ => text_file::read(file, max),
    };
    text.map_err(|error| CliError::Message(format!("{}: {error}", file.display())))
}

impl RecordSelector {
    fn members(&self) -> Map<String, Value> {
        let parts = [
            ("record", &self.record),
            ("tenant", &self.tenant),
            ("credential", &self.credential),
            ("sub_account", &self.sub_account),
            ("operation", &self.operation),
            ("key", &self.key),
        ];
        let given = parts.into_iter().filter_map(|(name, part)| Some((name, part.as_deref()?)));
        given.map(|(name, part)| (name.to_owned(), part.into())).collect()
    }
}
