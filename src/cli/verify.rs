//! `oncegate verify`: injects faults into requests to a user's API, and counts their effects.
//!
//! ```text
//! scenarios ──▶ temporary gateway ──▶ relay ──▶ the API ──▶ relays ──▶ its providers
//! ```
//!
//! The gateway is the ordinary one. Only the relays cut connections and ask for interruptions, so
//! no server has code that could.
//!
//! `scenarios`, `crashes`, `callers`, `proxy`, `lookups`, `declarations` and `prefix` choose what
//! to test. `rig` and `faults` play one request and leave a `trace`, which `verdict`, `refusals`
//! and `denials` judge, and `causes` explains. `clean` measures the request without a fault, for
//! comparison. `admission` compares the gateway with the API alone, and `fit` reports the gateway's
//! advice on the policy.

mod admission;
mod advice;
mod application;
mod body;
mod callers;
mod calls;
mod causes;
mod clean;
mod counts;
mod crashes;
mod declarations;
mod denials;
mod faults;
mod fit;
mod gaps;
mod listener;
mod lookups;
mod pattern;
mod prefix;
mod processes;
mod providers;
mod proxy;
mod refusals;
mod relay;
mod report;
mod rig;
mod scenarios;
mod server;
mod shell;
mod stream;
mod template;
mod trace;
mod variant;
mod verdict;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::{HeaderName, HeaderValue, Uri};
use tokio::signal::unix::{SignalKind, signal};

use self::application::Application;
use self::counts::Counts;
use self::providers::{ProviderArg, Providers};
use self::relay::Relay;
use self::report::Report;
use self::rig::Rig;
use self::server::Server;
use self::template::Template;
use self::variant::Variant;
use super::CliError;
use super::dev::parse_upstream_arg;
use super::dev::temporary::TemporaryCluster;
use super::probe::misused;
use super::request_args::{RequestArgs, Unquoted, parse_header};
use super::tls_args::TlsArgs;
use crate::config::reconcile::ReconcilerSettings;
use crate::net::header_case::HeaderCase;
use crate::net::shutdown::Signals;
use crate::server::runtime::http_runtime;

type Header = (HeaderName, HeaderValue);

#[derive(Debug, Args)]
#[command(
    after_help = "In the path, headers and body, {id} is a new number and {uuid} a new UUID \
    in each scenario.\nThe key is added where the policy reads it. Without --run, start an API \
    that keeps a journal with ONCEGATE_VERIFY=1.\n\n\
    Example:\n  \
    oncegate verify policy.toml POST /payments --upstream http://127.0.0.1:3000 \\\n    \
    -H 'Authorization: Bearer test' --body '{\"order\":\"{id}\",\"cents\":1200}' \\\n    \
    --run 'uvicorn app:app --port 3000' --provider 12111=http://127.0.0.1:9000 \\\n    \
    --count ./count-charges --count ./count-rows --accept-effects\n\n\
    Exit status: 0 no scenario failed, 1 one failed or the run could not finish, 2 usage error"
)]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// URL of a test instance of the API, which serves nothing else meanwhile
    #[arg(long, value_name = "URL", value_parser = parse_upstream_arg)]
    upstream: Uri,
    /// A shell command that prints how many effects exist, such as rows or charges; repeatable
    /// [default: count the requests that the API accepts]
    #[arg(long = "count", value_name = "COMMAND")]
    counts: Vec<String>,
    /// A shell command that serves the API at --upstream. It gets ONCEGATE_VERIFY=1, and its
    /// process group is killed and started again. Implies --strict
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
    /// Relay a loopback port to a provider's test server, and inject faults into each call. Point
    /// the API at http://127.0.0.1:PORT; repeatable
    #[arg(long = "provider", value_name = "PORT=URL", requires = "counts")]
    providers: Vec<String>,
    /// Also fail if a crash that applies was not tested, or if the journal's library warns
    #[arg(long)]
    strict: bool,
    /// The request must end in a refusal with no counted effect, as with a declined card
    #[arg(long, requires = "counts")]
    expect_refusal: bool,
    /// Confirm that dozens of real requests may execute, some of them twice or in part
    #[arg(long)]
    accept_effects: bool,
    /// The same caller's credential after a refresh; repeatable
    #[arg(long, value_name = "NAME: VALUE", value_parser = Unquoted(parse_header))]
    refreshed: Vec<Header>,
    /// Another caller's credential; repeatable
    #[arg(long, value_name = "NAME: VALUE", value_parser = Unquoted(parse_header))]
    second_caller: Vec<Header>,
    /// A header with which the request must get no replay, such as a read-only token or another
    /// account. Repeat the option for each variant, and separate the headers of one with newlines.
    /// An empty value removes a header
    #[arg(long = "variant", value_name = "NAME: VALUE", value_parser = Unquoted(Variant::parse))]
    variants: Vec<Variant>,
    /// A shell command to run before each scenario, for example to create order {id}. It gets the
    /// body as input, and can print headers to add, such as a signature
    #[arg(long, value_name = "COMMAND")]
    prepare: Option<String>,
    /// How long an effect can take to appear after its response [default: measured]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    settle: Option<Duration>,
    /// Timeout of each request, command and start. A provider's reply is withheld for up to a
    /// quarter of it
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "60s")]
    timeout: Duration,
    /// The gateway's "strip_prefix" setting
    #[arg(long, value_name = "PATH")]
    strip_prefix: Option<String>,
    /// The reconciler's "secrets_dir" setting
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

impl VerifyArgs {
    /// For how long a provider's reply is withheld. The handler needs the rest of the timeout.
    fn withholding(&self) -> Duration {
        self.timeout / 4
    }
}

pub(super) fn run(args: &VerifyArgs) -> Result<(), CliError> {
    let providers = args.providers.iter().map(|text| ProviderArg::parse(text));
    let providers =
        Result::<Vec<_>, _>::from_iter(providers).unwrap_or_else(|error| misused(&error));
    if args.run.as_ref().is_some_and(|command| command.trim().is_empty()) {
        misused("--run needs the command that starts the API");
    }
    if !args.accept_effects {
        misused(&format!(
            "this sends dozens of real requests to {}, and interrupts most of them. Use a test \
             instance.\nNothing was sent. To continue, add --accept-effects",
            args.upstream
        ));
    }
    let mut report = Report::new(args);
    let runtime = http_runtime(1)?;
    // Everything that the run has started ends when its future is dropped.
    let result = runtime.block_on(async {
        let mut signals = Signals::install().map_err(failed)?;
        let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
        tokio::select! {
            result = Box::pin(verify(args, &providers, &mut report)) => return result,
            () = signals.next() => {}
            _ = hangup.recv() => {}
        }
        Err(failed("interrupted; the remaining scenarios were not checked"))
    });
    runtime.shutdown_background();
    report.finish(result)
}

async fn verify(
    args: &VerifyArgs,
    providers: &[ProviderArg],
    report: &mut Report,
) -> Result<(), CliError> {
    let (policy, text) = args.request.load_policy()?;
    let template = Template::new(args, &policy).await?;
    report.has_expiry = template.settings.on_unknown.expires_requests();
    let tls = args.tls.tls(&args.upstream)?;
    let of_variants = args.variants.iter().flat_map(|variant| &variant.typed_names);
    let api = Server {
        option: "--upstream".to_owned(),
        url: args.upstream.clone(),
        tls: tls.clone(),
        timeout: args.timeout,
        case: HeaderCase::from_names(args.request.header_names().chain(of_variants)),
    };

    // The application may call a provider while it starts, and may create the counted tables.
    let providers = Providers::start(providers, args.timeout).await?;
    let application = Application::start(args, api.clone(), template.probe(&api)?).await?;
    let relay = Relay::start(args, api).await?;
    let counts = Counts::start(args, relay.accepted.clone()).await?;

    let reconciler = ReconcilerSettings { secrets_dir: args.secrets_dir.clone(), tls };
    let cluster = TemporaryCluster::start(&args.request.policy, &policy, text, reconciler).await?;
    let gateway = cluster.gateway(&relay.url, args.request.source()).await?;
    let rig = Rig {
        args,
        application,
        providers,
        template,
        relay,
        counts,
        gateway,
        cluster,
        lookup_lag: None,
    };
    scenarios::run(rig, report).await
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = humantime::parse_duration(text).ok().filter(|it| it.as_secs() <= 3600);
    duration.ok_or("must be a duration of up to 1h, such as 5s")
}

fn failed(error: impl ToString) -> CliError {
    CliError::Message(error.to_string())
}

/// The beginning of a body or of a command's output, on one line.
fn excerpt(bytes: &[u8]) -> String {
    let text: String = String::from_utf8_lossy(bytes).chars().take(300).collect();
    Vec::from_iter(text.split_whitespace()).join(" ")
}
