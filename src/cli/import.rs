//! `oncegate records import`: imports live keys from another store.
//!
//! Importing a line is idempotent, so an interrupted import can be rerun.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::CliError;
use super::admin_api::{Access, ApiArgs, ConnectError, WRITE_TIMEOUT};
use super::audit::ReasonArgs;
use crate::api::responses::StateResponse;
use crate::cli::response::{Refusal, decode};
use crate::net::client::Client;
use crate::net::text_file;

/// The maximum line length in bytes, equal to the API's body limit.
const LINE_MAX: usize = 2 << 20;

/// The maximum number of attempts per line on transient errors.
const TRIES: u32 = 20;
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    api: ApiArgs,
    /// File with one JSON object per line: tenant, operation, key, response, expires_at and, if
    /// available, request, payload or fingerprint
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    parallel: u16,
    #[command(flatten)]
    reason: ReasonArgs,
}

/// The input reader and result counters.
struct Lines {
    reader: Box<dyn BufRead>,
    number: u64,
    imported: u64,
    expired: u64,
    refused: u64,
}

const FORMAT: &str = "An import needs one JSON object per line";

/// A line number with the line's contents or an error.
type Line = (u64, Result<Bytes, String>);

/// The result of importing a line.
enum LineOutcome {
    Imported,
    Expired,
    Refused(String),
}

pub(super) fn run(args: &ImportArgs) -> Result<(), CliError> {
    let text = File::open(&args.file)
        .and_then(|file| text_file::stream(super::progress::reader("importing", file)))
        .map_err(|error| CliError::Message(format!("{}: {error}", args.file.display())))?;
    let reader = Box::new(BufReader::new(text));
    let lines = Mutex::new(Lines { reader, number: 0, imported: 0, expired: 0, refused: 0 });
    let access = args.api.access()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Message(format!("async runtime: {error}")))?;
    let senders = (0..args.parallel).map(|_| send_lines(&lines, &access, &args.reason));
    let ended = runtime.block_on(join_all(senders));
    let Lines { imported, expired, refused, .. } = lines.into_inner().expect("lock poisoned");
    if args.api.json {
        println!("{}", json!({ "imported": imported, "expired": expired, "refused": refused }));
    } else {
        println!("{imported} imported, {expired} already expired, {refused} rejected");
    }
    ended.into_iter().collect::<Result<(), String>>().map_err(CliError::Message)?;
    if refused > 0 { Err(CliError::Printed) } else { Ok(()) }
}

/// Sends lines over one connection until there are no more.
async fn send_lines(
    lines: &Mutex<Lines>,
    access: &Access,
    reason: &ReasonArgs,
) -> Result<(), String> {
    let mut client = None;
    loop {
        let next = lines.lock().expect("lock poisoned").take()?;
        let Some((number, line)) = next else { return Ok(()) };
        let taken = match line.map(|line| with_reason(line, reason)) {
            Ok(line) => timeout(WRITE_TIMEOUT + PAUSE * TRIES, send(&mut client, access, line))
                .await
                .unwrap_or_else(|_| Err("timed out".to_owned()))
                .map_err(|error| format!("line {number}: {error}; import the file again"))?,
            Err(why) => LineOutcome::Refused(why),
        };
        let mut lines = lines.lock().expect("lock poisoned");
        match taken {
            LineOutcome::Imported => lines.imported += 1,
            LineOutcome::Expired => lines.expired += 1,
            LineOutcome::Refused(why) => {
                lines.refused += 1;
                eprintln!("line {number}: {why}");
            }
        }
    }
}

/// Adds the field without parsing the line, because a payload must reach the server as written.
fn with_reason(line: Bytes, reason: &ReasonArgs) -> Bytes {
    match reason.text().map(serde_json::Value::from).zip(line.strip_suffix(b"}")) {
        Some((value, rest)) => [rest, format!(",\"reason\":{value}}}").as_bytes()].concat().into(),
        None => line,
    }
}

/// Sends one line, retrying transient errors.
async fn send(
    kept: &mut Option<Client>,
    access: &Access,
    line: Bytes,
) -> Result<LineOutcome, String> {
    let headers = [("authorization", access.token.as_str()), ("content-type", "application/json")];
    let mut last_error = String::new();
    for _ in 0..TRIES {
        let client = match kept.take() {
            Some(client) => Ok(client),
            None => match access.connect().await {
                Ok(client) => Ok(client),
                Err(ConnectError::Unreachable(error)) => Err(error),
                Err(stranger) => return Err(stranger.to_string()),
            },
        };
        let response = match client {
            Ok(mut client) => {
                let path = "/v1/admin/records/import";
                let response = client.post(path, &headers, line.clone()).await;
                response.map(|response| (client, response))
            }
            Err(error) => Err(error),
        };
        match response {
            Ok((client, (status, body))) => {
                *kept = Some(client);
                let document: Value = serde_json::from_slice(&body).unwrap_or_default();
                let Refusal { detail, other_tenant, .. } = Refusal::of(&document);
                let state = decode::<StateResponse<'_>>(&document).map(|it| it.state).ok();
                match status.as_u16() {
                    200 if state == Some("expired") => return Ok(LineOutcome::Expired),
                    200 => return Ok(LineOutcome::Imported),
                    401 | 403 | 404 if !other_tenant => return Err(detail.to_owned()),
                    429 | 500.. => detail.clone_into(&mut last_error),
                    _ => return Ok(LineOutcome::Refused(detail.replace("at line 1 ", "at "))),
                }
            }
            Err(error) => last_error = error,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(last_error)
}

impl Lines {
    /// The next line that is not empty.
    fn take(&mut self) -> Result<Option<Line>, String> {
        loop {
            let mut line = Vec::new();
            let mut limited = self.reader.by_ref().take(LINE_MAX as u64 + 1);
            let read = limited.read_until(b'\n', &mut line);
            let read = read.map_err(|error| self.stop_unread(&error))?;
            if read == 0 {
                return Ok(None);
            }
            self.number += 1;
            if line.len() > LINE_MAX && line.last() != Some(&b'\n') {
                let rest = self.reader.skip_until(b'\n');
                rest.map_err(|error| self.stop_unread(&error))?;
                let why = format!("it is longer than {LINE_MAX} bytes");
                return Ok(Some((self.number, Err(why))));
            }
            // Every line of a workbook or of UTF-32 would fail, so one error is enough.
            if self.number == 1 && line.contains(&0) {
                return Err(self.stop(format!("line 1 {}. {FORMAT}", text_file::NOT_TEXT)));
            }
            let Some(line) = text_file::as_text(&line) else {
                let why = "it is not valid UTF-8; save the file as UTF-8".to_owned();
                return Ok(Some((self.number, Err(why))));
            };
            // Concatenated exports have a byte order mark at the start of each part.
            let line = line.trim_start_matches('\u{feff}').trim();
            if self.number == 1 && line.starts_with('[') {
                let cause = "the file is a JSON array; convert it with `jq -c '.[]'`";
                return Err(self.stop(format!("{cause}. {FORMAT}")));
            }
            if !line.is_empty() {
                return Ok(Some((self.number, Ok(line.to_owned().into()))));
            }
        }
    }

    /// Text is decoded in blocks, so the fault may be some lines ahead.
    fn stop_unread(&mut self, error: &std::io::Error) -> String {
        self.stop(format!("stopped after {} lines: {error}", self.number))
    }

    /// Ends the input for the other senders too, and returns `error`.
    fn stop(&mut self, error: String) -> String {
        self.reader = Box::new(std::io::empty());
        error
    }
}
