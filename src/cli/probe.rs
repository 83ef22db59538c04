//! `oncegate probe`: a black-box test of an API's idempotency key handling.
//!
//! The probe sends real requests, so it requires `--accept-effects`. It stops early if keys have no
//! effect.

mod report;
mod requests;
mod verdicts;

use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory};
use http::{HeaderName, HeaderValue, Method, Uri};

use super::request_args::Unquoted;
use super::tls_args::TlsArgs;
use super::{Arguments, CliError};
use crate::config::Field;
use crate::net::text_file;
use report::Report;
use requests::Prober;

/// The maximum number of requests, excluding one GET of the published terms.
const REQUESTS_MAX: usize = 12;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    oncegate probe http://127.0.0.1:8080/orders --header 'Authorization: Bearer dev' \\\n    \
    --body '{\"item\":\"book\",\"amount\":1200}' --accept-effects\n\n\
    Exit status: 0 keys are honoured, 1 not honoured or inconclusive, 2 usage error")]
pub(super) struct ProbeArgs {
    /// HTTP or HTTPS URL of the endpoint to test
    #[arg(value_parser = parse_url)]
    url: Uri,
    /// HTTP method
    #[arg(long, default_value = "POST")]
    method: Method,
    /// Additional request header, such as a credential; repeatable
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    #[arg(value_parser = Unquoted(parse_header))]
    headers: Vec<(HeaderName, String)>,
    /// A valid request body; @FILE reads it from a file
    #[arg(long, value_name = "TEXT", default_value = "")]
    body: String,
    /// A second valid body [default: the JSON of --body with an extra field]
    #[arg(long, value_name = "TEXT")]
    other_body: Option<String>,
    /// Name of the idempotency key header
    #[arg(long, value_name = "NAME", default_value = "Idempotency-Key")]
    key_header: HeaderName,
    /// Send keys in this field instead of a header: /POINTER in JSON, form:NAME or query:NAME
    #[arg(long, value_name = "FIELD", value_parser = parse_field)]
    #[arg(conflicts_with_all = ["key_header", "quoted"])]
    key_from: Option<Field>,
    /// Send keys in double quotes, for APIs that require it
    #[arg(long)]
    quoted: bool,
    /// Timeout per request
    #[arg(long, value_parser = humantime::parse_duration, default_value = "30s")]
    timeout: Duration,
    /// Confirm that the probe may send real requests, any of which may execute
    #[arg(long)]
    accept_effects: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ProbeArgs) -> Result<(), CliError> {
    let warning = format!(
        "this sends up to {REQUESTS_MAX} real {} requests to {}. An API that honours keys executes \
         about half of them; other APIs may execute all. Use a test account",
        args.method, args.url
    );
    if args.headers.iter().any(|(name, _)| *name == args.key_header) {
        misused(&format!("--header cannot be {}: the probe generates the keys", args.key_header));
    }
    if !args.accept_effects {
        misused(&format!("{warning}.\nNothing was sent. To continue, add --accept-effects"));
    }
    let body = text(&args.body)?;
    let other_body = match &args.other_body {
        Some(other) => Some(text(other)?),
        None => varied(&body),
    };
    let key = args.key_from.clone().unwrap_or_else(|| Field::Header(args.key_header.clone()));
    let prober = Prober {
        tls: args.tls.tls(&args.url)?,
        url: args.url.clone(),
        method: args.method.clone(),
        headers: args.headers.clone(),
        key,
        quoted: args.quoted,
        body,
        other_body,
        timeout: args.timeout,
    };
    eprintln!("oncegate: {warning}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
    let seen = runtime.block_on(prober.measure()).map_err(CliError::Message)?;
    let report = Report::of(&seen, &prober.key);
    if args.json {
        println!("{:#}", report.to_json());
    } else {
        print!("{}", report.to_table());
    }
    if report.are_keys_honoured() { Ok(()) } else { Err(CliError::Printed) }
}

/// Prints a usage error in clap's format and exits.
pub(super) fn misused(message: &str) -> ! {
    Arguments::command().error(ErrorKind::MissingRequiredArgument, message).exit()
}

/// Returns the argument, or the file's contents for `@FILE`.
fn text(given: &str) -> Result<String, CliError> {
    const BODY_BYTES_MAX: usize = 256 << 20;
    match given.strip_prefix('@') {
        None => Ok(given.to_owned()),
        Some(file) => text_file::read(file.as_ref(), BODY_BYTES_MAX)
            .map_err(|error| CliError::Message(format!("cannot read {file}: {error}"))),
    }
}

/// Derives a different body by adding a JSON field, which most APIs ignore.
fn varied(body: &str) -> Option<String> {
    let mut object: serde_json::Map<_, _> = serde_json::from_str(body).ok()?;
    object.insert("oncegate_probe".to_owned(), "another request".into());
    Some(serde_json::Value::Object(object).to_string())
}

fn parse_field(text: &str) -> Result<Field, String> {
    let field =
        Field::parse(&format!("{}{text}", if text.starts_with('/') { "json:" } else { "" }));
    field.map_err(|_| "must be a JSON pointer such as /order/id, form:NAME or query:NAME".into())
}

fn parse_url(text: &str) -> Result<Uri, String> {
    let uri: Uri = text.parse().map_err(|error| format!("{error}"))?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let is_plain = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
    if is_http && is_plain {
        Ok(uri)
    } else {
        Err("must be http://HOST/PATH or https://…".into())
    }
}

fn parse_header(text: &str) -> Result<(HeaderName, String), &'static str> {
    let (name, value) = text.split_once(':').ok_or("must be NAME: VALUE")?;
    let name = name.trim().parse().map_err(|_| "invalid header name")?;
    let value = value.trim();
    match HeaderValue::from_str(value) {
        Ok(_) => Ok((name, value.to_owned())),
        Err(_) => Err("the header value contains invalid characters"),
    }
}
