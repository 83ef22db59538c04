//! A policy and one request, as `policy explain` and `verify` take them.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use bytes::Bytes;
use clap::builder::TypedValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Args, Command, ValueEnum};
use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, Uri};
use protocol::policy::ResponseSource;

use super::{CliError, print_warnings, read_text};
use crate::config::{ConfigError, Policy};
use crate::gateway::dry_run::BODY_BYTES_MAX;
use crate::policy::refuse_empty;
use crate::schemes::ClusterPolicy;

#[derive(Debug, Args)]
pub(super) struct RequestArgs {
    /// Policy file
    pub(super) policy: PathBuf,
    /// The request's method
    #[arg(value_parser = parse_method)]
    method: Method,
    /// Its path and query, or a whole URL, whose host only sets the Host header
    #[arg(value_parser = parse_target)]
    path: Uri,
    /// A request header; repeat the option for each one
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    #[arg(value_parser = Unquoted(TypedHeader::parse))]
    headers: Vec<TypedHeader>,
    /// The request body, or @FILE. Without a Content-Type header, it is taken for JSON or a form
    #[arg(short = 'd', long, value_name = "TEXT")]
    body: Option<String>,
    /// The gateway's "answers_from" setting
    #[arg(long, value_name = "SOURCE", default_value = "application")]
    answers_from: AnswersFrom,
}

/// A header from the command line.
#[derive(Clone, Debug)]
pub(super) struct TypedHeader {
    pub(super) header: (HeaderName, HeaderValue),
    /// The name in the case in which it was typed.
    pub(super) name: String,
}

impl TypedHeader {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let header = parse_header(text)?;
        let name = text[..header.0.as_str().len()].to_owned();
        Ok(Self { header, name })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AnswersFrom {
    Application,
    Proxy,
}

impl RequestArgs {
    /// Loads the policy with its text, and prints its warnings.
    pub(super) fn load_policy(&self) -> Result<(ClusterPolicy, String), CliError> {
        let text = read_text(&self.policy)?;
        refuse_empty(&self.policy, &text).map_err(ConfigError::from)?;
        let (policy, warnings) = Policy::parse(&self.policy, &text)?;
        print_warnings(&warnings);
        Ok((policy.into(), text))
    }

    pub(super) fn request(&self) -> Result<Request<Bytes>, CliError> {
        let body = body(self.body.as_deref().unwrap_or_default())?;
        Ok(Request::from_parts(head(self, &body), body))
    }

    pub(super) fn header_names(&self) -> impl Iterator<Item = &String> {
        self.headers.iter().map(|typed| &typed.name)
    }

    pub(super) fn source(&self) -> ResponseSource {
        match self.answers_from {
            AnswersFrom::Application => ResponseSource::Application,
            AnswersFrom::Proxy => ResponseSource::Proxy,
        }
    }
}

fn head(args: &RequestArgs, body: &[u8]) -> Parts {
    let (mut head, ()) = Request::new(()).into_parts();
    (head.method, head.uri) = (args.method.clone(), args.path.clone());
    head.headers.extend(args.headers.iter().map(|typed| typed.header.clone()));
    if let Some(host) = args.path.host().and_then(|host| host.parse().ok()) {
        head.headers.entry(HOST).or_insert(host);
    }
    if let Some(first) = body.trim_ascii_start().first() {
        let media_type = match first {
            b'{' | b'[' => "application/json",
            _ => "application/x-www-form-urlencoded",
        };
        head.headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static(media_type));
    }
    head
}

fn body(argument: &str) -> Result<Bytes, CliError> {
    let Some(file) = argument.strip_prefix('@') else { return Ok(argument.to_owned().into()) };
    let mut bytes = Vec::new();
    let limit = BODY_BYTES_MAX as u64 + 1;
    match File::open(file).and_then(|it| it.take(limit).read_to_end(&mut bytes)) {
        Ok(..=BODY_BYTES_MAX) => Ok(bytes.into()),
        Ok(_) => Err(CliError::Message(format!("{file} exceeds {} MiB", BODY_BYTES_MAX >> 20))),
        Err(error) => Err(CliError::Message(format!("{file}: {error}"))),
    }
}

fn parse_method(text: &str) -> Result<Method, &'static str> {
    text.to_ascii_uppercase().parse().map_err(|_| "must be an HTTP method, such as POST")
}

fn parse_target(text: &str) -> Result<Uri, &'static str> {
    let target = text.parse::<Uri>().ok().filter(|it| it.path().starts_with('/'));
    target.ok_or("must start with \"/\" and have no spaces, as in /orders/7/pay")
}

pub(super) fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let parts = text.split_once(':');
    let header = parts.and_then(|(name, value)| name.parse().ok().zip(value.trim().parse().ok()));
    header.ok_or("must be a name, a colon and a value, as in 'Idempotency-Key: 1'")
}

/// A parser whose errors leave out the argument, because it may hold a credential.
#[derive(Clone)]
pub(super) struct Unquoted<P>(pub(super) P);

impl<P: TypedValueParser> TypedValueParser for Unquoted<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        self.0.parse_ref(command, argument, value).map_err(|mut error| {
            error.insert(ContextKind::InvalidValue, ContextValue::String("…".to_owned()));
            error
        })
    }
}
