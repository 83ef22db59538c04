//! Stores and replays results and final errors.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use serde_path_to_error::Segment;

use crate::lease::{Lease, marked};
use crate::{BoxError, Error, Problem};

/// A final error is a JSON text sequence, so that older clients do not mistake it for a result.
const MARKER: &str = "\x1e";
const MEDIA_TYPE: &str = "application/vnd.oncegate.error+json-seq";
const SHORT_MESSAGE: usize = 256;

/// A result, and whether an earlier call produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome<T> {
    /// The result of the work.
    pub value: T,
    /// Whether an earlier call ran the work.
    pub replayed: bool,
}

/// Return this from the work for a failure that is its outcome, such as a declined card. It is
/// stored, and every run of the key fails with [`Error::Final`].
#[derive(Clone, Debug, Deserialize, Serialize, thiserror::Error)]
#[error("{kind}: {message}")]
#[non_exhaustive]
pub struct FinalError {
    /// A short name such as `CardDeclined`. Clients in other languages call it `type`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Human-readable text.
    pub message: String,
    /// Details, or null.
    #[serde(default)]
    pub data: Value,
    /// Whether an earlier call ran the work.
    #[serde(skip)]
    pub replayed: bool,
}

impl FinalError {
    /// Creates an error without data.
    pub fn new(kind: impl Into<String>, message: impl Into<String>) -> Self {
        Self { kind: kind.into(), message: message.into(), data: Value::Null, replayed: false }
    }

    /// Adds details, such as your own error type. They are null if they have no JSON form.
    #[must_use]
    pub fn with_data(self, data: impl Serialize) -> Self {
        Self { data: serde_json::to_value(data).unwrap_or_default(), ..self }
    }

    fn completion(&self) -> Value {
        let body = BASE64_STANDARD.encode(format!("{MARKER}{}\n", json!(self)));
        let headers = [["content-type", MEDIA_TYPE]];
        json!({ "response": { "status": 200, "headers": headers, "body_base64": body } })
    }
}

/// The JSON form of a result, or the error that names the member which has none.
pub(crate) fn encode(result: &impl Serialize) -> Result<Value, Error> {
    serde_path_to_error::serialize(result, serde_json::value::Serializer).map_err(|error| {
        let mut path = String::from("result");
        for segment in error.path() {
            if !matches!(segment, Segment::Seq { .. }) {
                path.push('.');
            }
            path.push_str(&segment.to_string());
        }
        Error::Serialization { path, source: error.into_inner().into() }
    })
}

/// Completes the key, without the result if that is too large. One without a form is unknown.
pub(crate) async fn store_result(
    lease: Box<Lease>,
    result: Result<Value, Error>,
) -> Result<(), Error> {
    match result {
        Ok(json) => store(&lease, vec![json!({ "json": json })], json).await,
        Err(error) => {
            lease.report_unknown().await;
            Err(error)
        }
    }
}

/// Completes the key with a final error, and returns what the caller gets.
pub(crate) async fn store_error(lease: &Lease, mut error: Box<FinalError>) -> Error {
    error.replayed = false;
    let message = String::from_iter(error.message.chars().take(SHORT_MESSAGE));
    let completions = vec![error.completion(), FinalError::new(&error.kind, message).completion()];
    store(lease, completions, json!(error)).await.err().unwrap_or(Error::Final(error))
}

/// Completes the key with the first of `completions` that is small enough, or without a body.
async fn store(lease: &Lease, mut completions: Vec<Value>, result: Value) -> Result<(), Error> {
    completions.push(json!({ "response": { "status": 200, "body_omitted": true } }));
    let mut completed = Ok(());
    for completion in completions {
        completed = lease.complete(marked(completion, lease.grant.marker())).await.map(drop);
        if !completed.as_ref().is_err_and(|error| error.is_rejected_as("body-too-large")) {
            break;
        }
    }
    completed.map_err(|error| match error {
        Error::LeaseLost(_) => error,
        _ => Error::NotRecorded { result, source: error.into() },
    })
}

/// The result or final error in a replay.
pub(crate) fn replayed<T: DeserializeOwned>(replay: &Value) -> Result<Outcome<T>, Error> {
    let decode = || -> Result<Result<T, FinalError>, BoxError> {
        let text = replay["response"]["body_base64"].as_str().ok_or("no body")?;
        let body = BASE64_STANDARD.decode(text)?;
        Ok(match body.strip_prefix(MARKER.as_bytes()) {
            Some(error) => Err(serde_json::from_slice(error)?),
            None => Ok(serde_json::from_slice(if body.is_empty() { b"null" } else { &body })?),
        })
    };
    match decode().map_err(not_replayable)? {
        Ok(value) => Ok(Outcome { value, replayed: true }),
        Err(error) => Err(Error::Final(Box::new(FinalError { replayed: true, ..error }))),
    }
}

fn not_replayable(error: impl std::fmt::Display) -> Error {
    let detail = format!("the work ran, but its result cannot be converted: {error}");
    Error::NotReplayable(Problem::local(detail))
}
