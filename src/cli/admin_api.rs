//! The admin API client used by CLI commands.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use form_urlencoded::Serializer;
use http::{Method, StatusCode, Uri};
use serde::Serialize;
use serde_json::{Map, Value, json};
use thiserror::Error;
use tokio::time::timeout;

use super::tls_args::TlsArgs;
use super::{CliError, data_dir, variable};
use crate::api::health;
use crate::cli::response::Refusal;
use crate::config::parse_upstream;
use crate::net::client::Client;
use crate::net::text_file;
use crate::net::tls::ClientTls;

/// Holds the token if there is no `--token-file`. An argument would show in process lists.
const TOKEN: &str = "ONCEGATE_TOKEN";
const TOKEN_FILE: &str = "ONCEGATE_TOKEN_FILE";
const API: &str = "ONCEGATE_API";
const API_DEFAULT: &str = "127.0.0.1:7201";

/// The read timeout. It is longer than an election, so waiting further would not help.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags for connecting to the admin API.
#[derive(Debug, Args)]
pub(super) struct ApiArgs {
    /// API address of any node; use https://HOST:PORT for TLS. It and the TLS flags default to
    /// ONCEGATE_API, ONCEGATE_CA_FILE, ONCEGATE_CERT_FILE and ONCEGATE_KEY_FILE [default:
    /// 127.0.0.1:7201]
    #[arg(long, value_name = "HOST:PORT")]
    api: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    /// File containing an admin token [default: the token in ONCEGATE_TOKEN, or the file in
    /// ONCEGATE_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Take the address and the token from the directory of `oncegate serve --data-dir` [default:
    /// ONCEGATE_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Pretty-prints a JSON document.
pub(super) fn print_document(document: &Value) {
    // Serializing a `Value` cannot fail.
    println!("{}", serde_json::to_string_pretty(document).unwrap_or_default());
}

/// Encodes a request body without its absent fields, which an earlier release may not know.
fn encode(body: impl Serialize) -> Result<Bytes, CliError> {
    let body = serde_json::to_value(body);
    let mut body = body.map_err(|error| CliError::Message(format!("invalid request: {error}")))?;
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    Ok(body.to_string().into())
}

/// The address and credentials of the API.
pub(super) struct Access {
    server: Uri,
    tls: Option<ClientTls>,
    /// The `Authorization` header value.
    pub(super) token: String,
}

/// A failure to connect to the API.
#[derive(Debug, Error)]
pub(super) enum ConnectError {
    /// The server is unreachable, possibly temporarily.
    #[error("{0}")]
    Unreachable(String),
    /// The server is not an oncegate API.
    #[error(
        "{server} is not an oncegate API{reason}; is it the gateway's port? Use the address in \
         `[api] listen`"
    )]
    WrongService {
        /// The server's address.
        server: Uri,
        /// The server's error detail, if any.
        reason: String,
    },
}

impl Access {
    /// Connects and verifies that the server is the API before any token is sent. A gateway port
    /// would forward both the token and the request to the upstream.
    pub(super) async fn connect(&self) -> Result<Client, ConnectError> {
        let connected = Client::reach(&self.server, self.tls.as_ref()).await;
        let mut client = connected.map_err(ConnectError::Unreachable)?;
        let response = client.send(Method::GET, health::PATH, &[], Bytes::new()).await;
        let body = response.map_err(ConnectError::Unreachable)?.into_body();
        if body == health::ALIVE {
            return Ok(client);
        }
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = problem["detail"].as_str().map(|detail| format!(" (response: \"{detail}\")"));
        let (server, reason) = (self.server.clone(), reason.unwrap_or_default());
        Err(ConnectError::WrongService { server, reason })
    }
}

impl ApiArgs {
    pub(super) fn get(&self, path: &str, query: &Map<String, Value>) -> Result<Value, CliError> {
        self.get_within(path, query, READ_TIMEOUT)
    }

    /// Sends a GET request with a custom timeout.
    pub(super) fn get_within(
        &self,
        path: &str,
        query: &Map<String, Value>,
        within: Duration,
    ) -> Result<Value, CliError> {
        let mut pairs = Serializer::new(String::new());
        for (name, value) in query {
            pairs.append_pair(name, value.as_str().unwrap_or_default());
        }
        self.call(Method::GET, &format!("{path}?{}", pairs.finish()), Bytes::new(), within)
    }

    /// Posts a JSON object and returns the response body.
    pub(super) fn post(&self, path: &str, body: impl Serialize) -> Result<Value, CliError> {
        self.post_within(path, body, WRITE_TIMEOUT)
    }

    /// Sends a POST request with a custom timeout.
    pub(super) fn post_within(
        &self,
        path: &str,
        body: impl Serialize,
        timeout: Duration,
    ) -> Result<Value, CliError> {
        self.call(Method::POST, path, encode(body)?, timeout)
    }

    /// Posts a file's contents with a custom timeout. Diagnostics refer to the local path.
    pub(super) fn post_file(
        &self,
        path: &str,
        body: impl Serialize,
        file: &Path,
        within: Duration,
    ) -> Result<Value, CliError> {
        let body = encode(body)?;
        let (status, mut document) = self.send(Method::POST, path, body, within)?;
        name_file(&mut document, file);
        self.check_status(status, document)
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<Value, CliError> {
        let (status, document) = self.send(method, path, body, within)?;
        self.check_status(status, document)
    }

    pub(super) fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<(StatusCode, Value), CliError> {
        let access = self.access()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
        let response = runtime.block_on(async {
            let headers =
                [("authorization", access.token.as_str()), ("content-type", "application/json")];
            let request = async {
                let mut client = access.connect().await.map_err(|error| error.to_string())?;
                client.send(method, path, &headers, body).await
            };
            timeout(within, request).await.unwrap_or_else(|_| {
                let within = within.as_secs();
                Err(format!(
                    "{}: no response within {within} s; try another node with --api",
                    self.address().1
                ))
            })
        });
        let response = response.map_err(CliError::Message)?;
        let (status, body) = (response.status(), response.into_body());
        Ok((status, serde_json::from_slice(&body).unwrap_or(Value::Null)))
    }

    /// Returns the body of a successful response, or else its problem as an error.
    pub(super) fn check_status(
        &self,
        status: StatusCode,
        document: Value,
    ) -> Result<Value, CliError> {
        if status.is_success() {
            return Ok(document);
        }
        let Refusal { code, detail, .. } = Refusal::of(&document);
        if self.json {
            println!("{}", json!({ "status": status.as_u16(), "code": code, "detail": detail }));
        }
        Err(CliError::Message(format!("refused ({}, {code}): {detail}", status.as_u16())))
    }

    /// Resolves the address, TLS settings and token.
    pub(super) fn access(&self) -> Result<Access, CliError> {
        let token = format!("Bearer {}", self.token()?);
        let (source, address) = self.address();
        // An explicit http:// overrides the TLS files of the environment.
        let is_plain = address.starts_with("http://");
        let files = if is_plain { self.tls.clone() } else { self.tls.or_environment()? };
        let url = match (address.contains("://"), files.are_given()) {
            (true, _) => address.clone(),
            (false, true) => format!("https://{address}"),
            (false, false) => format!("http://{address}"),
        };
        let server = parse_upstream(&url).ok().filter(|uri| uri.port().is_some());
        let server = server.ok_or_else(|| {
            CliError::Message(format!("{source} {address}: use HOST:PORT or https://HOST:PORT"))
        })?;
        let tls = files.tls(&server)?;
        Ok(Access { server, tls, token })
    }

    /// The flag or variable that gives the API's address, and the address.
    fn address(&self) -> (&'static str, String) {
        let local = || data_dir::api_address(&self.data_dir()?);
        match (&self.api, self.variable(API)) {
            (None, Some(address)) => (API, address.to_string_lossy().into_owned()),
            (flag, _) => ("--api", flag.clone().or_else(local).unwrap_or(API_DEFAULT.to_owned())),
        }
    }

    /// An environment variable, unless `--data-dir` overrides it.
    fn variable(&self, name: &str) -> Option<OsString> {
        variable(name).filter(|_| self.data_dir.is_none())
    }

    fn data_dir(&self) -> Option<PathBuf> {
        self.data_dir
            .clone()
            .or_else(|| Some(variable(data_dir::VARIABLE)?.to_str()?.trim().into()))
    }

    fn token(&self) -> Result<String, CliError> {
        let local = || Some(self.data_dir()?.join(data_dir::ADMIN_TOKEN));
        let implied = self.variable(TOKEN_FILE).map(PathBuf::from).or_else(local);
        let file = self.token_file.clone().or(implied.filter(|_| self.variable(TOKEN).is_none()));
        let token = match &file {
            Some(file) => text_file::read_secret(file)
                .map_err(|error| CliError::Message(format!("{}: {error}", file.display())))?,
            None => {
                #[expect(clippy::disallowed_methods, reason = "this is the command line")]
                let token = std::env::var(TOKEN);
                token.map_err(|_| {
                    CliError::Message(format!(
                        "an admin token is required: pass --token-file or --data-dir, \
                         or set {TOKEN}"
                    ))
                })?
            }
        };
        // A variable that was filled from a file keeps the file's byte order mark.
        let token = token.trim_start_matches('\u{feff}').trim();
        if token.is_empty() {
            let file = file.map(|file| file.display().to_string());
            let source = file.as_deref().unwrap_or(TOKEN);
            return Err(CliError::Message(format!("{source} is empty; expected an admin token")));
        }
        Ok(token.to_owned())
    }
}

/// Replaces the server's file name in diagnostics with the local path.
fn name_file(document: &mut Value, file: &Path) {
    let name = file.display().to_string();
    let mut theirs = None;
    for list in ["findings", "warnings"] {
        let diagnostics = document.get_mut(list).and_then(Value::as_array_mut);
        for file in diagnostics.into_iter().flatten().filter_map(|it| it.get_mut("file")) {
            theirs = theirs.or_else(|| file.as_str().map(str::to_owned));
            *file = name.as_str().into();
        }
    }
    if let (Some(theirs), Some(detail)) = (theirs, document.get_mut("detail")) {
        *detail = detail.as_str().unwrap_or_default().replace(&theirs, &name).into();
    }
}
