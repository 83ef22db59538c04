//! `oncegate config`: validates configuration files offline, and prints their schemas.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use cluster::NodeId;
use serde_json::json;

use super::CliError;
use crate::auth::published;
use crate::config::reconcile::ReconcilerSettings;
use crate::config::syntax::limits::read_file;
use crate::config::{
    ClusterSettings, ConfigError, Diagnostic, Kind, Policy, Process, Rotation, Severity,
};
use crate::openapi::{self, Api};
use crate::policy;
use crate::store::encryption::NO_REQUEST_KEY;
use crate::telemetry::text::printable;

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Validate oncegate.toml and policy.toml files
    #[command(after_help = "Example:\n  oncegate config check oncegate.toml policy.toml")]
    Check(CheckArgs),
    /// Print the JSON Schema of a configuration file, for editors
    #[command(after_help = "Example:\n  oncegate config schema policy > policy.schema.json")]
    Schema(SchemaArgs),
}

#[derive(Debug, Args)]
struct SchemaArgs {
    /// The kind of file
    kind: SchemaKind,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SchemaKind {
    /// policy.toml
    Policy,
    /// oncegate.toml
    Process,
}

#[derive(Debug, Args)]
struct CheckArgs {
    /// Files to validate; each file's type is detected from its tables
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Also compare each policy with this OpenAPI document; repeat it for several APIs
    #[arg(long, value_name = "FILE")]
    openapi: Vec<PathBuf>,
    /// The prefix of the document's routes at the gateway [default: its first server's path]
    #[arg(long, value_name = "PATH", requires = "openapi")]
    base_path: Option<String>,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ConfigArgs) -> Result<(), CliError> {
    let kind = match &args.command {
        ConfigCommand::Check(args) => return check_all(args),
        ConfigCommand::Schema(SchemaArgs { kind: SchemaKind::Policy }) => Kind::Policy,
        ConfigCommand::Schema(SchemaArgs { kind: SchemaKind::Process }) => Kind::Process,
    };
    println!("{:#}", kind.schema());
    Ok(())
}

fn check_all(args: &CheckArgs) -> Result<(), CliError> {
    // If a process file is given, also validate policies against the cluster that it would form.
    let is_process =
        |file: &&PathBuf| read_file(file).is_ok_and(|it| Kind::of(&it) == Some(Kind::Process));
    let processes = args.files.iter().filter(is_process);
    let processes: Vec<_> = processes.filter_map(|it| Some(Process::load(it).ok()?.0)).collect();
    let has_run = |it: &Process| it.node.is_some() && !super::may_form_cluster(it);
    let cluster = processes.first().filter(|it| !has_run(it)).map(|it| &it.cluster);
    let nodes =
        processes.iter().filter_map(|it| Some((it.node.as_ref()?.id, &it.runtime.reconciler)));
    let nodes: Vec<_> = nodes.collect();
    let diagnostics = args.files.iter().flat_map(|file| check(file, cluster, &nodes));
    let mut diagnostics: Vec<Diagnostic> = diagnostics.collect();
    if processes.iter().any(|process| !process.runtime.encrypts()) {
        diagnostics.extend(args.files.iter().filter_map(|file| missing_request_key(file)));
    }
    if !args.openapi.is_empty() {
        let policies: Vec<_> = args.files.iter().filter(|it| !is_process(it)).collect();
        diagnostics.extend(check_routes(args, &policies).unwrap_or_else(|error| vec![error]));
    }
    let refused = diagnostics.iter().any(|finding| finding.severity == Severity::Error);
    let assumptions = Vec::from_iter(args.files.iter().flat_map(|it| assumptions(it)).flatten());
    if args.json {
        let mut report = json!({"fine": !refused, "findings": diagnostics});
        if !assumptions.is_empty() {
            report["assumptions"] = json!(assumptions);
        }
        println!("{report}");
    } else {
        assumptions.iter().for_each(|it| eprintln!("note: {}", printable(it)));
        for finding in &diagnostics {
            println!("{finding}");
        }
        if !refused {
            println!("fine");
        }
    }
    if refused { Err(CliError::Printed) } else { Ok(()) }
}

/// The warning for a policy with `resume_for`, beside a process that has no key for it.
fn missing_request_key(file: &Path) -> Option<Diagnostic> {
    let (policy, _) = Policy::parse(file, &read_file(file).ok()?).ok()?;
    let message = format!("{NO_REQUEST_KEY}; until then, such operations get 503");
    let finding = Diagnostic::of_file(file, "no-request-key", message);
    policy.stores_requests().then_some(Diagnostic { severity: Severity::Warning, ..finding })
}

/// What a valid policy relies on, and no check can confirm.
fn assumptions(file: &Path) -> Option<Vec<String>> {
    let (policy, _) = Policy::parse(file, &read_file(file).ok()?).ok()?;
    let mut notes = policy.assumed_provider_periods();
    notes.extend(refreshed_token(&policy, Rotation::Stable, "stable"));
    notes.extend(published::notice(&policy));
    Some(notes)
}

/// Says that a refreshed token runs again, if the policy has this mode. `"stable"` states that
/// no token is refreshed, so it gets a note instead of a warning.
fn refreshed_token(policy: &Policy, mode: Rotation, name: &str) -> Option<String> {
    let auth = &policy.auth;
    let reads_header = auth.delegated_sources().iter().any(|it| !it.is_cookie());
    (reads_header && auth.rotation() == Some(mode)).then(|| {
        format!(
            "with credentials = \"{name}\", a retry with a refreshed token executes again; unless \
             your callers' tokens never change, use \"rotating\", [auth.jwt] or [auth.forward]"
        )
    })
}

/// Compares the valid policies with the OpenAPI documents. [`check`] reports the invalid ones.
fn check_routes(args: &CheckArgs, policies: &[&PathBuf]) -> Result<Vec<Diagnostic>, Diagnostic> {
    if policies.is_empty() {
        let message = "--openapi needs a policy to compare; pass the policy file too";
        return Err(Diagnostic::of_file(&args.files[0], "openapi", message));
    }
    let apis = args.openapi.iter().map(|file| Api::load(file, args.base_path.as_deref()));
    let apis = apis.collect::<Result<Vec<_>, _>>()?;
    let mut findings: Vec<_> = apis.iter().flat_map(|api| api.warnings.clone()).collect();
    for file in policies {
        if let Ok(text) = read_file(file)
            && let Ok((policy, _)) = Policy::parse(file, &text)
        {
            findings.extend(openapi::check(&apis, file, &text, &policy));
        }
    }
    Ok(findings)
}

/// Returns all diagnostics for a file.
fn check(
    file: &Path,
    cluster: Option<&ClusterSettings>,
    nodes: &[(NodeId, &ReconcilerSettings)],
) -> Vec<Diagnostic> {
    let text = match read_file(file) {
        Ok(text) => text,
        Err(error) => return vec![error],
    };
    let diagnostics = match Kind::of(&text) {
        None => policy::refuse_empty(file, &text).map(|()| vec![]).map_err(ConfigError::from),
        Some(Kind::Process) => Process::check(file),
        Some(Kind::Policy) => Policy::parse(file, &text).and_then(|(policy, mut warnings)| {
            if let Some(cluster) = cluster {
                let regions = cluster.peers.iter().map(|peer| peer.region.as_str());
                warnings.extend(policy.fits(file, cluster.shards, regions)?);
            }
            for (id, reconciler) in nodes {
                warnings.extend(reconciler.check_secrets(Some(*id), file, &text));
            }
            warnings.extend(policy.no_callers_warning(file));
            warnings.extend(refreshed_token(&policy, Rotation::Mixed, "mixed").map(|message| {
                let finding = Diagnostic::of_file(file, "refreshed-token", message);
                Diagnostic { severity: Severity::Warning, ..finding }
            }));
            Ok(warnings)
        }),
    };
    diagnostics.unwrap_or_else(|refused| refused.findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESUMING: &str =
        "[[operation]]\nmatch = 'POST /x'\non_unknown = 'resume'\njournal = 'always'";

    #[test]
    fn resuming_operation_states_its_provider_period() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (more, period) in [("", "for 24h;"), ("downstream = [{retention = '6h'}]", "for 6h;")] {
            let text = format!("{RESUMING}\n{more}");
            std::fs::write(&file, text).unwrap();
            let notes = assumptions(file.path()).unwrap();
            assert!(notes[0].contains(period), "{notes:?}");
        }
    }

    #[test]
    fn policy_that_admits_nobody_gets_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_warned) in [
            ("[defaults]\nprofile = 'stripe'", true),
            ("[[tenant]]\nname = 'acme'", true),
            ("protect = 'listed'", false),
            ("[defaults]\ntenant = 'app'", false),
            ("[auth.passthrough]\ntenant = 'app'\ncredentials = 'rotating'", false),
        ] {
            std::fs::write(&file, text).unwrap();
            let findings = check(file.path(), None, &[]);
            assert!(findings.iter().all(|it| it.severity == Severity::Warning), "{findings:?}");
            assert_eq!(findings.iter().any(|it| it.rule == "no-callers"), is_warned, "{text}");
        }
    }

    #[test]
    fn only_a_policy_that_stores_requests_needs_a_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (more, is_warned) in [("", false), ("resume_for = '1h'", true)] {
            std::fs::write(&file, format!("{RESUMING}\n{more}")).unwrap();
            assert_eq!(missing_request_key(file.path()).is_some(), is_warned, "{more}");
        }
    }

    #[test]
    fn rest_route_gets_no_warning() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("policy.toml");
        let text = "[[operation]]\nmatch = 'POST /x/{*rest}'\ntenant = 'app'\n";
        std::fs::write(&file, text).unwrap();
        let findings = check(&file, None, &[]);
        assert!(findings.is_empty(), "{findings:?}");
    }
}
