//! What a scenario does to a request, and what it observes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::Response;
use protocol::internal::journal::Marker;
use serde::Deserialize;

use super::counts::Amount;
use crate::problem::PROBLEM;
use crate::protocols::effect::journal::JOURNAL;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scenario {
    Clean,
    Retry,
    Concurrent,
    LostResponse,
    Respelled,
    CutBefore,
    CutAfter,
    GatewayDies,
    Refreshed,
    SecondCaller,
    Interrupt(Point, Step),
}

/// The interruptions of the journal contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    Before,
    Inside,
    After,
    Error,
    Unsendable,
}

impl Point {
    /// Its name in the header, and in a scenario's name.
    pub(super) fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Before => ("before", "crash before"),
            Self::Inside => ("inside", "crash inside"),
            Self::After => ("after", "crash after"),
            Self::Error => ("error", "error in"),
            Self::Unsendable => ("unsendable", "failed call in"),
        }
    }
}

impl Scenario {
    pub(super) fn name(&self) -> String {
        String::from(match self {
            Self::Clean => "clean request",
            Self::Retry => "retry",
            Self::Concurrent => "concurrent duplicates",
            Self::LostResponse => "lost response",
            Self::Respelled => "respelled path",
            Self::CutBefore => "connection cut before the handler",
            Self::CutAfter => "connection cut after the handler",
            Self::GatewayDies => "gateway dies",
            Self::Refreshed => "refreshed credential",
            Self::SecondCaller => "second caller",
            Self::Interrupt(point, step) => {
                return format!("{} \"{}\"", point.names().1, step.name);
            }
        })
    }
}

#[derive(Default)]
pub(super) struct Trace {
    /// The requests that reached the API.
    pub(super) attempts: Vec<Attempt>,
    /// The client's last response; `None` if the handler could not finish the request.
    pub(super) response: Option<Response<Bytes>>,
    /// Whether the key waits for an operator.
    pub(super) waits: bool,
    /// Whether a lookup has completed the key, or has released it.
    pub(super) is_found: bool,
    pub(super) is_released: bool,
    pub(super) moved: Vec<Amount>,
    /// How far the counts had moved at a crash before or after a step.
    pub(super) at_crash: Vec<Amount>,
}

impl Trace {
    /// The code of oncegate's own error, if the client got one.
    pub(super) fn problem(&self) -> Option<&str> {
        Some(problem(self.response.as_ref()?)?.0)
    }

    /// The status that the client got from the API.
    pub(super) fn status(&self) -> Option<u16> {
        self.response.as_ref().filter(|it| problem(it).is_none()).map(|it| it.status().as_u16())
    }
}

/// The code of oncegate's own error, and whether it is retryable.
pub(super) fn problem(response: &Response<Bytes>) -> Option<(&str, bool)> {
    let value = response.headers().get(PROBLEM)?.to_str().ok()?;
    Some((value.split(';').next()?, value.contains("retryable=?1")))
}

/// The API's response to one attempt.
#[derive(Clone, Default)]
pub(super) struct Attempt {
    /// 0 if the API cut the connection.
    pub(super) status: u16,
    pub(super) body: Bytes,
    pub(super) marker: Option<Marker>,
    pub(super) report: StepReport,
}

/// A marker's report. Unlike the one in a record, it is whole, and says what was interrupted.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct StepReport {
    pub(super) verify: bool,
    pub(super) interrupted: bool,
    pub(super) steps: Vec<Step>,
    pub(super) omitted: u64,
    pub(super) step: String,
    pub(super) reason: String,
    pub(super) error: String,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) state: String,
}

impl Attempt {
    pub(super) fn of(response: &Response<Bytes>) -> Self {
        // Connect sends trailers as headers, with a prefix.
        let header = response.headers().iter().find(|it| it.0.as_str().ends_with(JOURNAL.as_str()));
        let marker = header.and_then(|it| it.1.to_str().ok()).unwrap_or_default();
        let report = marker.rsplit_once("report=\"").and_then(|(_, rest)| {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(rest.split('"').next()?).ok()?).ok()
        });
        Self {
            status: response.status().as_u16(),
            body: response.body().clone(),
            marker: Marker::parse(marker),
            report: report.unwrap_or_default(),
        }
    }

    pub(super) fn step(&self, name: &str) -> Step {
        self.report.steps.iter().find(|it| it.name == name).cloned().unwrap_or_default()
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.marker, None | Some(Marker::Complete))
    }

    pub(super) fn describe(&self) -> String {
        match self.status {
            0 => "a closed connection".to_owned(),
            status => format!("{status} {}", super::excerpt(&self.body)).trim_end().to_owned(),
        }
    }
}
