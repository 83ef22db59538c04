//! `oncegate records accept-database`.

use clap::Args;

use super::approval::{ApprovalArgs, print_pending};
use crate::api::requests::AcceptDatabaseBody;
use crate::api::responses::{AcceptDatabaseResponse, StateResponse};
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::telemetry::text::printable;

#[derive(Debug, Args)]
pub(super) struct AcceptDatabaseArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Operation name
    #[arg(long)]
    operation: String,
    /// Only this tenant's requests
    #[arg(long)]
    tenant: Option<String>,
    /// The new database's identity [default: each one that a waiting request has met]
    #[arg(long, value_name = "ID")]
    database: Option<String>,
    /// Why; recorded in the audit log
    #[arg(long)]
    reason: String,
    /// Only report what would be accepted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    approval: ApprovalArgs,
}

pub(super) fn run(args: &AcceptDatabaseArgs) -> Result<(), CliError> {
    let body = AcceptDatabaseBody {
        operation: args.operation.clone(),
        tenant: args.tenant.clone(),
        database: args.database.clone(),
        reason: args.reason.clone(),
        approves: args.approval.approve.clone(),
        dry_run: args.dry_run,
    };
    let response = args.api.post("/v1/admin/records/accept-database", body)?;
    if args.api.json {
        println!("{response}");
        return Ok(());
    }
    if decode::<StateResponse<'_>>(&response)?.state == "pending_approval" {
        print_pending(&response);
        return Ok(());
    }

    let AcceptDatabaseResponse { databases, requests, needs_retry, partial, .. } =
        decode(&response)?;
    let verb = if args.dry_run { "dry run: would accept" } else { "accepted" };
    if databases.is_empty() {
        println!("{verb} the journals that are behind");
    }
    for database in &databases {
        println!("{verb} the database {}", printable(database));
    }
    println!("waiting requests that may continue: {requests}");
    if needs_retry > 0 {
        println!("{needs_retry} of them will not be resent, and wait for a client's retry");
    }
    println!("a call_once that the database lacks stops its request again, for `records decide`");
    if partial && !args.dry_run {
        return Err(CliError::Message("more requests wait; run the command again".to_owned()));
    }
    Ok(())
}
