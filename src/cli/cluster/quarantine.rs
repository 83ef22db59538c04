//! `oncegate cluster end-quarantine`, and what `restore` says about the quarantine.

use clap::Args;
use serde_json::Map;

use super::coverage::absent_keys;
use crate::api::responses::EndQuarantineResponse;
use crate::cli::CliError;
use crate::cli::admin_api::ApiArgs;
use crate::cli::response::decode;
use crate::config::Policy;
use crate::telemetry::text::printable;

/// The most operations that a message names.
const NAMES_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct EndQuarantineArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// Why keys absent from the backup are safe to execute; recorded with the admin's name
    #[arg(long)]
    reason: String,
    /// End it only for this tenant
    #[arg(long)]
    tenant: Option<String>,
    /// End it only for this operation
    #[arg(long)]
    operation: Option<String>,
    /// End the quarantine even if requests started by the lost cluster may still be executing
    #[arg(long)]
    force: bool,
}

pub(super) fn end(args: &EndQuarantineArgs) -> Result<(), CliError> {
    let (mut body, mut scope) = (Map::new(), String::new());
    body.insert("reason".into(), args.reason.as_str().into());
    body.insert("force".into(), args.force.into());
    for (name, value) in [("operation", &args.operation), ("tenant", &args.tenant)] {
        let Some(value) = value else { continue };
        body.insert(name.into(), value.as_str().into());
        scope += &format!(" {} {name} {value:?}", if scope.is_empty() { "for" } else { "of" });
    }
    let response = args.api.post("/v1/admin/cluster/end-quarantine", body)?;
    if args.api.json {
        println!("{response}");
    } else {
        println!("the quarantine has ended{scope}: keys absent from the backup now execute as new");
        if let Some(known_until) = decode::<EndQuarantineResponse<'_>>(&response)?.known_until {
            println!("{}", absent_keys(known_until.as_deref()));
        }
    }
    Ok(())
}

/// Says what keys absent from the backup wait for under the restored cluster's `policy`.
pub(super) fn notice(policy: &Policy) -> String {
    let resolving = policy.listed().filter(|it| it.quarantine_max_age().is_some());
    let names = Vec::from_iter(resolving.map(|it| printable(&it.name).into_owned()));
    let notice = "the cluster is in quarantine: keys absent from the backup do not execute until \
                  you run `oncegate cluster end-quarantine`";
    let mut notice = notice.to_owned();
    if !policy.resuming().is_empty() {
        notice += ", except those of operations that resume, if the backup's policy also resumed \
                   them and named their keys in the same way";
    }
    match names.len() {
        0 => notice,
        1..=NAMES_MAX => format!("{notice}\nthe reconciler decides those of: {}", names.join(", ")),
        count => format!("{notice}\nthe reconciler decides those of {count} operations"),
    }
}
