//! The command line, with one module per command.
//!
//! Exit status: 0 on success, 1 on failure, 2 on a usage error. Errors go to stderr.

use std::ffi::OsString;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use ::cluster::PeerTls;
use ::cluster::meta::{Home, PolicyDocument};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use nix::sys::stat::{Mode, umask};
use thiserror::Error;
use tracing::Level;

use self::log_args::LogArgs;
use crate::config::{ConfigError, Diagnostic, HomePlacement, Policy, Process};
use crate::net::tls::PeerIdentity;
use crate::policy::document;
use crate::server::{ServerError, systemd};
use crate::telemetry::{TelemetryError, build, logs};

#[macro_use]
mod output;

mod admin_api;
mod audit;
mod banner;
mod bench;
mod by_secret;
mod cells;
mod chart_hook;
mod cluster;
mod completions;
mod config_check;
mod dashes;
mod data_dir;
pub(crate) mod dev;
mod erase;
mod former_namings;
mod gateway;
mod hash_key;
mod import;
mod key_field;
mod key_ids;
mod listen;
mod log_args;
mod man_pages;
mod otel_env;
mod ownership;
mod policy;
mod probe;
mod progress;
mod records;
mod request_args;
mod response;
mod serve;
mod setting;
mod terms;
mod tls_args;
mod toml_text;
mod verify;

/// The author recorded for the initial policy.
const FIRST_AUTHOR: &str = "first start";

/// The policy of a production cluster that was given none.
const DEFAULT_POLICY: &str = include_str!("cli/passthrough.toml");

/// Makes POST requests safe to retry: runs each at most once, and replays its response.
#[derive(Debug, Parser)]
#[command(
    name = "oncegate",
    version = build::version(),
    arg_required_else_help = true,
    after_help = "Examples:\n  \
        oncegate dev                                     # try it with a sample API\n  \
        oncegate dev --upstream http://127.0.0.1:3000    # protect your own API\n  \
        oncegate verify --help                           # each command has its own examples"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

// `--help` keeps this order, which begins with the commands that a new user needs.
#[derive(Debug, Subcommand)]
enum Command {
    /// Start here: run a local cluster in front of a sample API, or of your own
    Dev(dev::DevArgs),
    /// Test that an endpoint pays once: inject faults into a test instance, and count effects
    Verify(Box<verify::VerifyArgs>),
    /// Run a production node, alone or in a cluster
    Serve(Box<serve::ServeArgs>),
    /// Generate, explain, validate and apply policies
    #[command(after_help = "Example:\n  oncegate policy check policy.toml")]
    Policy(policy::PolicyArgs),
    /// Inspect, resolve and import records
    #[command(after_help = "Example:\n  oncegate records list")]
    Records(Box<records::RecordsArgs>),
    /// Manage nodes, shards and backups
    #[command(after_help = "Example:\n  oncegate cluster status")]
    Cluster(cluster::ClusterArgs),
    /// Validate configuration files, or print their JSON Schemas
    #[command(after_help = "Example:\n  oncegate config check oncegate.toml policy.toml")]
    Config(config_check::ConfigArgs),
    /// Run a gateway without a node
    Gateway(gateway::GatewayArgs),
    /// List or export the audit log: who changed what, when and why
    Audit(audit::AuditArgs),
    /// Compute an API key's digest for use in a policy
    HashKey(hash_key::HashKeyArgs),
    /// Print the IDs of the keys in an encryption key file
    KeyIds(key_ids::KeyIdsArgs),
    /// Print each operation's idempotency guarantees
    Terms(terms::TermsArgs),
    /// Test how an API handles idempotency keys by sending real requests
    Probe(probe::ProbeArgs),
    /// Benchmark a running cluster
    #[command(after_help = "Example:\n  oncegate bench claims --api 127.0.0.1:7201 --seconds 10")]
    Bench(bench::BenchArgs),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Prepare or complete a change of a Helm release; the chart's Jobs run this
    #[command(hide = true)]
    ChartHook(chart_hook::ChartHookArgs),
    /// Write the manual pages; the packaging scripts run this
    #[command(hide = true)]
    ManPages(man_pages::ManPagesArgs),
}

/// Whether a process may form a new cluster: it is an initial member that has never run.
fn may_form_cluster(process: &Process) -> bool {
    process.node.as_ref().is_some_and(|node| {
        let entries = std::fs::read_dir(&node.data_dir).into_iter().flatten().flatten();
        let mut names = entries.map(|entry| entry.file_name());
        process.cluster.peers.iter().any(|peer| peer.id == node.id)
            && names.all(|name| name == "lost+found" || name == data_dir::IDENTITY)
    })
}

/// A file's parent directory. Paths in a policy are relative to that of the process file.
fn folder(file: &Path) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).to_owned()
}

/// The policy and homes of a new cluster.
#[derive(Clone, Debug)]
struct InitialPolicy {
    policy: PolicyDocument,
    homes: Vec<Home>,
    placements: Vec<HomePlacement>,
}

impl InitialPolicy {
    /// Builds the initial state from a policy and its source text.
    fn of(policy: &Policy, text: String) -> Self {
        let document = document(policy, text, FIRST_AUTHOR.to_owned());
        Self { policy: document, homes: policy.first_homes(), placements: policy.home_placements() }
    }
}

/// Loads a policy with its source text and prints warnings.
fn read_policy(file: &Path) -> Result<(Policy, String), CliError> {
    let text = read_text(file)?;
    let (policy, mut warnings) = Policy::parse_at_startup(file, &text)?;
    warnings.extend(policy.no_callers_warning(file));
    print_warnings(&warnings);
    Ok((policy, text))
}

/// The text of a configuration file.
fn read_text(file: &Path) -> Result<String, ConfigError> {
    Ok(crate::config::syntax::limits::read_file(file)?)
}

/// A command failure, printed as one line or one line per diagnostic.
#[derive(Debug, Error)]
enum CliError {
    #[error("{0}")]
    Message(String),
    #[error("{0}")]
    Usage(&'static str),
    #[error(transparent)]
    Refused(#[from] ConfigError),
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    #[error(transparent)]
    Start(#[from] ::cluster::StartError),
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The error has already been printed.
    #[error("")]
    Printed,
}

/// Sets the commit that [`run`] reports. Only the `oncegate` binary calls this.
pub fn set_commit(commit: &'static str) {
    build::set_commit(commit);
}

/// How long a log that nobody reads can delay the exit, and with it a supervisor's restart.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the command that the arguments name.
pub fn run() -> ExitCode {
    // Also covers the storage engine, which has no setting for file modes.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let words: Vec<_> = std::env::args_os().collect();
    let arguments = parse(&words).unwrap_or_else(|error| output::exit_with_usage(&error));
    let result = match arguments.command {
        Command::Dev(args) => dev::run(args),
        Command::Serve(args) => serve::run(*args).inspect_err(show_in_status),
        Command::Gateway(args) => gateway::run(args).inspect_err(show_in_status),
        Command::Config(args) => config_check::run(&args),
        Command::Terms(args) => terms::run(&args),
        Command::KeyIds(args) => key_ids::run(&args),
        Command::HashKey(args) => hash_key::run(&args),
        Command::Policy(args) => policy::run(&args),
        Command::Cluster(args) => cluster::run(&args),
        Command::Records(args) => records::run(&args),
        Command::Audit(args) => audit::run(&args),
        Command::ChartHook(args) => chart_hook::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Probe(args) => probe::run(&args),
        Command::Completions(args) => completions::run(&args, Arguments::command()),
        Command::ManPages(args) => man_pages::run(&args, Arguments::command()),
        Command::Bench(args) => bench::run(&args).map_err(CliError::Message),
    };
    let status = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError::Printed) => ExitCode::FAILURE,
        Err(failure) => {
            output::report(Level::ERROR, format_args!("oncegate: {failure}"));
            ExitCode::from(if matches!(failure, CliError::Usage(_)) { 2 } else { 1 })
        }
    };
    logs::finish(LOG_TIMEOUT);
    status
}

fn show_in_status(failure: &CliError) {
    systemd::set_status(&format!("failed: {failure}"));
}

fn parse(words: &[OsString]) -> Result<Arguments, clap::Error> {
    let mut command = dashes::accept_in_values(Arguments::command(), words);
    let matches = command.try_get_matches_from_mut(words)?;
    Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

/// Binds a listener. Call it before writing any data.
fn bind(addr: SocketAddr, what: &str) -> Result<TcpListener, CliError> {
    listen::bind_or_ipv4(addr).map_err(|error| {
        let remedy = listen::remedy(addr, &error);
        CliError::Message(format!("cannot listen on {addr} ({what}): {error}; {remedy}"))
    })
}

/// Loads the peer TLS configuration, if any.
fn peer_tls(process: &Process, is_node: bool) -> Result<Option<PeerTls>, CliError> {
    if let Some(demands) = process.peer_demands() {
        demands.register();
    }
    let Some(settings) = &process.peer_tls else { return Ok(None) };
    let tls = PeerIdentity { files: settings.files.clone(), is_node }.start();
    let tls = tls.map_err(|error| CliError::Message(format!("\"peer_tls\" {error}")))?;
    Ok(Some(tls.allow_plaintext(settings.allow_plaintext)))
}

/// An environment variable, unless it is unset or empty.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Prints non-fatal diagnostics.
fn print_warnings(diagnostics: &[Diagnostic]) {
    for finding in diagnostics {
        output::report(Level::WARN, finding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_are_sound() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn help_leads_with_the_first_commands_and_hides_the_chart_hook() {
        let help = Arguments::command().render_help().to_string();
        let (_, list) = help.split_once("Commands:\n").unwrap();
        let commands: Vec<_> =
            list.lines().filter_map(|line| line.split_whitespace().next()).collect();

        assert_eq!(commands[..3], ["dev", "verify", "serve"]);
        assert!(!commands.contains(&"chart-hook"), "{help}");
    }

    #[test]
    fn every_command_shows_an_example() {
        let mut pending = vec![Arguments::command()];
        while let Some(mut command) = pending.pop() {
            pending.extend(command.get_subcommands().cloned());
            let help = command.render_long_help().to_string();
            assert!(help.contains("Example"), "{}: {help}", command.get_name());
        }
    }
}
