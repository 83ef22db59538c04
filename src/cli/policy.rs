//! `oncegate policy`: generates, explains, validates, applies and shows policies.

mod add_lookup;
pub(super) mod advice;
mod confirm;
pub(super) mod explain;
mod from_openapi;
mod history;
mod init;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::admin_api::ApiArgs;
use super::audit::ReasonArgs;
use super::{CliError, by_secret, folder, former_namings, print_warnings, read_text};
use crate::api::requests::{AbandonBody, PolicyBody};
use crate::api::responses::{ApplyPolicyResponse, WarningView};
use crate::cli::response::decode;
use crate::config::{ConfigError, Diagnostic, Policy, Process};
use crate::policy::lockout::LAST_ADMIN;
use crate::policy::{self, ApplyError, PolicyUpdate, Purpose};
use crate::store::Store;
use crate::store::encryption::Encryption;
use crate::telemetry::text::printable;

/// The policy endpoint.
const PATH: &str = "/v1/admin/policy";

/// The request timeout. A change may count all records twice.
const APPLY_TIMEOUT: Duration = Duration::from_secs(240);

/// The author recorded for a policy applied with the cluster secret.
const BY_SECRET: &str = "cluster secret";

#[derive(Debug, Args)]
pub(super) struct PolicyArgs {
    #[command(subcommand)]
    command: PolicyCommand,
}

#[derive(Debug, Subcommand)]
enum PolicyCommand {
    /// Write a first policy, with a comment on each line
    #[command(after_help = "Example:\n  \
        oncegate policy init --session-cookie sessionid \\\n    \
        --money 'POST /api/payments' --reference /order_id")]
    Init(init::InitArgs),
    /// Give a route of a policy file a lookup, which decides its blocked payments
    #[command(after_help = "Example:\n  \
        oncegate policy add-lookup policy.toml 'POST /api/payments' \\\n    \
        --url http://api.internal/paid --release-after 5m")]
    AddLookup(add_lookup::AddLookupArgs),
    /// Print a policy for the API that an OpenAPI document describes
    #[command(after_help = "Example:\n  oncegate policy from-openapi openapi.json > policy.toml")]
    FromOpenapi(from_openapi::FromOpenapiArgs),
    /// Show what a policy does with a request, without a cluster
    #[command(after_help = "Example:\n  \
        oncegate policy explain policy.toml POST /orders -H 'Idempotency-Key: 1'")]
    Explain(explain::ExplainArgs),
    /// Show what happened to each route's requests, and what to check where they failed
    #[command(after_help = "Examples:\n  \
        oncegate policy advice --token-file .oncegate/admin.token\n  \
        ONCEGATE_TOKEN=... oncegate policy advice policy.toml --diff | patch policy.toml")]
    Advice(advice::AdviceArgs),
    /// Validate a policy and, unless --offline, show what it would change
    #[command(after_help = "Examples:\n  \
        oncegate policy check policy.toml --offline\n  \
        ONCEGATE_TOKEN=... oncegate policy check policy.toml --api 127.0.0.1:7201")]
    Check(CheckArgs),
    /// Activate a policy across the cluster without dropping requests
    #[command(after_help = "Examples:\n  \
        ONCEGATE_TOKEN=... oncegate policy apply policy.toml --api 127.0.0.1:7201\n  \
        oncegate policy apply policy.toml --config oncegate.toml")]
    Apply(ApplyArgs),
    /// Show the active policy, or an earlier version
    #[command(after_help = "Example:\n  \
        ONCEGATE_TOKEN=... oncegate policy show > policy.toml")]
    Show(history::ShowArgs),
    /// List the recent versions with their authors
    #[command(after_help = "Example:\n  ONCEGATE_TOKEN=... oncegate policy history")]
    History(history::HistoryArgs),
    /// Show the settings that differ between two versions
    #[command(after_help = "Example:\n  ONCEGATE_TOKEN=... oncegate policy diff 6 7")]
    Diff(history::DiffArgs),
    /// Apply an earlier version again, as a new version
    #[command(after_help = "Example:\n  ONCEGATE_TOKEN=... oncegate policy rollback 6")]
    Rollback(history::RollbackArgs),
    /// Drop a former naming, even though retries of its keys may then execute again
    #[command(after_help = "Example:\n  ONCEGATE_TOKEN=... oncegate policy abandon 6")]
    Abandon(AbandonArgs),
}

#[derive(Debug, Args)]
struct CheckArgs {
    /// Policy file
    file: PathBuf,
    /// Validate without contacting a cluster
    #[arg(long)]
    offline: bool,
    /// As for `policy apply`
    #[arg(long)]
    revive_credentials: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
struct ApplyArgs {
    /// Policy file
    file: PathBuf,
    /// Apply only if this is the active version
    #[arg(long, value_name = "VERSION")]
    base: Option<u64>,
    /// Keep no former naming for this change, or none at all if the policy is unchanged. Retries of
    /// live keys may then execute again
    #[arg(long)]
    abandon_old_names: bool,
    /// Allow it to bring back API keys, admin tokens or other access that an earlier version gave
    #[arg(long)]
    revive_credentials: bool,
    /// Authenticate with this process file's cluster secret instead of an admin token
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

#[derive(Debug, Args)]
struct AbandonArgs {
    /// The former naming, as `oncegate cluster status` lists it
    id: u64,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    reason: ReasonArgs,
}

pub(super) fn run(args: &PolicyArgs) -> Result<(), CliError> {
    match &args.command {
        PolicyCommand::Init(args) => init::run(args),
        PolicyCommand::AddLookup(args) => add_lookup::run(args),
        PolicyCommand::FromOpenapi(args) => from_openapi::run(args),
        PolicyCommand::Explain(args) => explain::run(args),
        PolicyCommand::Advice(args) => advice::list(args),
        PolicyCommand::Check(args) => check(args),
        PolicyCommand::Apply(args) => apply(args),
        PolicyCommand::Show(args) => history::show(args),
        PolicyCommand::History(args) => history::list(args),
        PolicyCommand::Diff(args) => history::diff(args),
        PolicyCommand::Rollback(args) => history::rollback(args),
        PolicyCommand::Abandon(args) => abandon(args),
    }
}

/// Validates a policy offline and returns its warnings and text.
fn inspect(file: &Path) -> Result<(Vec<Diagnostic>, String), ConfigError> {
    let text = read_text(file)?;
    policy::refuse_empty(file, &text)?;
    let (_, warnings) = Policy::parse(file, &text)?;
    Ok((warnings, text))
}

fn check(args: &CheckArgs) -> Result<(), CliError> {
    let (warnings, text) = match inspect(&args.file) {
        Err(refused) if args.api.json => {
            println!("{}", json!({ "fine": false, "findings": refused.findings }));
            return Err(CliError::Printed);
        }
        read => read?,
    };
    if args.offline {
        if args.api.json {
            println!("{}", json!({ "fine": true, "findings": warnings }));
        } else {
            print_warnings(&warnings);
            println!("fine");
        }
        return Ok(());
    }
    let body = PolicyBody {
        policy: text,
        check: true,
        revive_credentials: args.revive_credentials,
        ..PolicyBody::default()
    };
    submit(&args.api, body, &args.file)
}

fn apply(args: &ApplyArgs) -> Result<(), CliError> {
    if let Some(config) = &args.config {
        return apply_by_secret(args, config);
    }
    let body = PolicyBody {
        policy: read_text(&args.file)?,
        base: args.base,
        abandon_old_names: args.abandon_old_names,
        revive_credentials: args.revive_credentials,
        reason: args.reason.text(),
        ..PolicyBody::default()
    };
    submit(&args.api, body, &args.file)
}

/// Posts a change, and prints its result. `file` names the policy in diagnostics.
fn submit(api: &ApiArgs, body: PolicyBody, file: &Path) -> Result<(), CliError> {
    if !body.check && confirm::has_person(api.json) && confirm::lacks_operator(file, &body.policy) {
        // An invalid policy gets its errors, and no question.
        let check = PolicyBody { check: true, ..body.clone() };
        let checked = api.post_file(PATH, check, file, APPLY_TIMEOUT)?;
        let mut warnings = checked["warnings"].as_array().into_iter().flatten();
        let lockout = warnings.find(|warning| warning["rule"] == LAST_ADMIN);
        lockout.and_then(|warning| warning["message"].as_str()).map_or(Ok(()), confirm::ask)?;
    }

    let response = api.post_file(PATH, body, file, APPLY_TIMEOUT)?;
    print(&response, api.json)
}

/// Applies the policy over the peer protocol.
fn apply_by_secret(args: &ApplyArgs, config: &Path) -> Result<(), CliError> {
    let (process, warnings) = Process::load(config)?;
    print_warnings(&warnings);
    let text = read_text(&args.file)?;
    policy::refuse_empty(&args.file, &text).map_err(ConfigError::from)?;
    let node = process.node.as_ref().map(|node| node.id);
    let secrets = process.runtime.reconciler.check_secrets(node, &args.file, &text);
    let update = PolicyUpdate {
        text,
        folder: folder(config),
        author: BY_SECRET.to_owned(),
        purpose: Purpose { reason: args.reason.reason.clone(), ..Purpose::default() },
        base: args.base,
        abandon_old_names: args.abandon_old_names,
        revive_credentials: args.revive_credentials,
        check: false,
        from_backup: None,
        backup_namings: Default::default(),
        placements: Vec::new(),
    };
    // Diagnostics use the cluster's policy path; replace it with the local one.
    let of_file = |findings: Vec<Diagnostic>| -> Vec<Diagnostic> {
        findings.into_iter().map(|it| Diagnostic { file: args.file.clone(), ..it }).collect()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
    let applied = runtime.block_on(async {
        let remote = by_secret::reach(&process).await?;
        let encryption = Encryption::unloaded(process.runtime.encryption.as_ref());
        let store = Store::Cluster(remote.client().clone(), encryption);
        let failed = |error| match error {
            ApplyError::Refused(refused) => {
                ConfigError { findings: of_file(refused.findings) }.into()
            }
            other => CliError::Message(other.to_string()),
        };
        let applied = async {
            if confirm::has_person(args.api.json)
                && confirm::lacks_operator(&args.file, &update.text)
            {
                let check = PolicyUpdate { check: true, ..update.clone() };
                let warnings = policy::apply(&store, check).await.map_err(failed)?.warnings;
                let lockout = warnings.iter().find(|warning| warning.rule == LAST_ADMIN);
                lockout.map_or(Ok(()), |warning| confirm::ask(&warning.message))?;
            }
            policy::apply(&store, update).await.map_err(failed)
        };
        let applied = applied.await;
        remote.stop().await;
        applied
    })?;
    let warnings = of_file([applied.warnings, secrets].concat());
    let response = ApplyPolicyResponse {
        version: applied.version,
        applied: true,
        renames: applied.renames,
        former_namings: applied.former_namings,
        difference: applied.difference,
        warnings: warnings.into_iter().map(Into::into).collect(),
    };
    print(&json!(response), args.api.json)
}

fn abandon(args: &AbandonArgs) -> Result<(), CliError> {
    let body = AbandonBody { id: args.id, reason: args.reason.text() };
    let remaining = args.api.post(&format!("{PATH}/abandon"), body)?;
    if args.api.json {
        println!("{remaining}");
    } else {
        println!("former naming {} was abandoned: its keys can execute again", args.id);
        print!("{}", former_namings::lines(&decode(&remaining)?));
    }
    Ok(())
}

/// Prints the result of applying or checking a policy.
fn print(document: &Value, as_json: bool) -> Result<(), CliError> {
    if as_json {
        println!("{document}");
        return Ok(());
    }
    let response: ApplyPolicyResponse = decode(document)?;
    for WarningView { file, line, rule, message, .. } in &response.warnings {
        let line = line.map_or_else(String::new, |line| format!("{line}:"));
        eprintln!("{}", printable(&format!("{file}:{line} warning[{rule}]: {message}")));
    }
    for line in &response.difference {
        println!("{}", printable(line));
    }
    if response.renames {
        println!("this policy changes some record names");
    }
    if response.renames || response.former_namings.namings.iter().any(|it| it.raises_retention) {
        print!("{}", former_namings::lines(&response.former_namings));
    }
    let unchanged = if response.applied { "" } else { "nothing was changed; " };
    println!("{unchanged}version {} is active", response.version);
    Ok(())
}
