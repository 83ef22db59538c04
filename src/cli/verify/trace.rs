//! What a scenario does to a request, and what it observes.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{LOCATION, SET_COOKIE};
use http::{HeaderMap, Request, Response, StatusCode};
use protocol::journal::{has_flag, parameter, word};
use serde::Deserialize;

use super::calls::{Call, Target};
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
    Call(CallFault, Target),
    Kill(Kill),
}

/// What can happen to a call to a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallFault {
    KillBefore,
    KillAfter,
    /// The application gets 503, and the provider gets nothing.
    Unavailable,
    /// The application gets 401, 403 or 429, and the provider gets nothing.
    Denied(StatusCode),
    /// The provider acts, and the application gets 503.
    UnavailableAfter,
    /// The provider acts, and the application gets 504.
    GatewayTimeout,
    /// The provider acts, and the application gets nothing.
    NoReply,
}

impl CallFault {
    pub(super) fn kills(self) -> bool {
        matches!(self, Self::KillBefore | Self::KillAfter)
    }

    /// Whether the provider gets the call.
    pub(super) fn lets_provider_act(self) -> bool {
        !matches!(self, Self::KillBefore | Self::Unavailable | Self::Denied(_))
    }

    fn name(self) -> String {
        String::from(match self {
            Self::KillBefore => "kill before",
            Self::KillAfter => "kill after",
            Self::Unavailable => "503 from",
            Self::Denied(status) => return format!("{} from", status.as_u16()),
            Self::UnavailableAfter => "503 after",
            Self::GatewayTimeout => "504 from",
            Self::NoReply => "no reply to",
        })
    }
}

/// When the application is killed, apart from its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kill {
    /// After this part of the time that a clean request takes.
    During {
        percent: u32,
        delay: Duration,
    },
    /// When the handler has ended. The response is lost with it.
    BeforeResponse,
    AfterResponse,
}

/// The interruptions of the journal contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    Before,
    Inside,
    After,
    Error,
    /// The work runs, but its requests fail.
    Cut,
}

impl Point {
    /// Its name in the header, and in a scenario's name.
    pub(super) fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Before => ("before", "crash before"),
            Self::Inside => ("inside", "crash inside"),
            Self::After => ("after", "crash after"),
            Self::Error => ("error", "error in"),
            Self::Cut => ("cut", "failed call in"),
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
            Self::Call(fault, target) => return format!("{} {}", fault.name(), target.name),
            Self::Kill(Kill::During { percent, .. }) => {
                return format!("kill {percent}% into the handler");
            }
            Self::Kill(Kill::BeforeResponse) => "kill before the response",
            Self::Kill(Kill::AfterResponse) => "kill after the response",
        })
    }

    /// Whether the gateway never gets the response to the first attempt.
    pub(super) fn cuts_connection(&self) -> bool {
        match self {
            Self::CutBefore | Self::CutAfter | Self::GatewayDies | Self::Interrupt(..) => true,
            Self::Kill(kill) => *kill != Kill::AfterResponse,
            _ => false,
        }
    }

    /// Whether it stops the handler from outside, so that no step can be named as the place.
    pub(super) fn is_real_fault(&self) -> bool {
        matches!(self, Self::Call(..) | Self::Kill(_))
    }

    pub(super) fn denies_call(&self) -> bool {
        matches!(self, Self::Call(CallFault::Denied(_), _))
    }

    pub(super) fn kills(&self) -> bool {
        match self {
            Self::Call(fault, _) => fault.kills(),
            other => matches!(other, Self::Kill(_)),
        }
    }
}

#[derive(Default)]
pub(super) struct Trace {
    /// The headers that the client has sent.
    pub(super) headers: HeaderMap,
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
    /// How far the counts had moved at a crash around a step or a call, or after a refused call.
    pub(super) at_crash: Vec<Amount>,
    /// Whether the handler came to the scenario's interruption, kill or failing call.
    pub(super) is_faulted: bool,
    /// Whether the client also retries after a 401 or 403, as it would with a new token.
    pub(super) retries_denial: bool,
    /// Whether the application waited for a reply for longer than that could be withheld.
    pub(super) outwaited_fault: bool,
    /// What the providers have received.
    pub(super) calls: Vec<Call>,
    /// How long the API took for the latest attempt that was not disturbed.
    pub(super) duration: Duration,
    pub(super) declaration: Declaration,
}

/// The operation's `journal` setting, as the first attempt of a request shows it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Declaration {
    #[default]
    None,
    Always,
    Required,
}

impl Declaration {
    pub(super) fn of(request: &Request<Bytes>) -> Self {
        let header = request.headers().get(JOURNAL).and_then(|value| value.to_str().ok());
        match header.filter(|header| has_flag(header, "required")) {
            None => Self::None,
            Some(header) if has_flag(header, "entry=always") => Self::Always,
            Some(_) => Self::Required,
        }
    }
}

impl Trace {
    pub(super) fn first(&self) -> Attempt {
        self.attempts.first().cloned().unwrap_or_default()
    }

    pub(super) fn last(&self) -> Attempt {
        self.attempts.last().cloned().unwrap_or_default()
    }

    /// The calls of the first attempt.
    pub(super) fn first_calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().take(self.first().calls)
    }

    /// Whether the latest attempt lacks the journal that its operation declares.
    pub(super) fn is_unserved(&self) -> bool {
        let last = self.last();
        self.declaration != Declaration::None
            && match last.marker {
                None => last.has_outcome(),
                Some(Marker::NotBegun) => last.status / 100 == 2,
                Some(Marker::Complete) => !last.names_database,
                Some(marker) => matches!(marker, Marker::Refused(_) | Marker::WrongDatabase),
            }
    }

    /// Whether a resend under `journal = "required"` has found no journal to continue.
    pub(super) fn lacks_journal(&self) -> bool {
        self.declaration == Declaration::Required && self.last().lacks_journal()
    }

    /// The code of oncegate's own error, if the client got one.
    pub(super) fn problem(&self) -> Option<&str> {
        Some(problem(self.response.as_ref()?)?.0)
    }

    /// Whether the client got a response of the API, although nothing has reached the API.
    pub(super) fn has_replayed_response(&self) -> bool {
        self.attempts.is_empty() && self.status().is_some()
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

/// The state of a journal, as its library has sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    Complete,
    Incomplete,
    Blocked,
    NotBegun,
    Missing,
    WrongDatabase,
    /// With its reason.
    Refused(String),
}

impl Marker {
    pub(super) fn of(response: &Response<Bytes>) -> Option<Self> {
        let text = marker_text(response)?;
        Some(match word(text) {
            "complete" => Self::Complete,
            "incomplete" => Self::Incomplete,
            "blocked" => Self::Blocked,
            "not-begun" => Self::NotBegun,
            "missing" => Self::Missing,
            "wrong-database" => Self::WrongDatabase,
            "refused" => Self::Refused(parameter(text, "reason").unwrap_or_default().to_owned()),
            _ => return None,
        })
    }
}

fn marker_text(response: &Response<Bytes>) -> Option<&str> {
    // Connect sends trailers as headers, with a prefix.
    let mut headers = response.headers().iter();
    let (_, value) = headers.find(|(name, _)| name.as_str().ends_with(JOURNAL.as_str()))?;
    value.to_str().ok()
}

/// The API's response to one attempt.
#[derive(Clone, Default)]
pub(super) struct Attempt {
    /// 0 if the API cut the connection.
    pub(super) status: u16,
    pub(super) body: Bytes,
    pub(super) marker: Option<Marker>,
    /// Whether the marker has a `database`, which libraries before 0.6.0 never send.
    pub(super) names_database: bool,
    pub(super) report: StepReport,
    /// The `Location` header, without its query.
    pub(super) location: String,
    /// The names of the cookies that it sets.
    pub(super) cookies: Vec<String>,
    /// How many calls providers received while it ran.
    pub(super) calls: usize,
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
    pub(super) warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) kind: String,
    pub(super) state: String,
    pub(super) key: String,
}

impl Step {
    pub(super) fn is_call(&self) -> bool {
        matches!(self.kind.as_str(), "call" | "call_once")
    }

    pub(super) fn is_finished(&self) -> bool {
        self.state == "finished"
    }
}

impl Attempt {
    pub(super) fn of(response: &Response<Bytes>) -> Self {
        let report = marker_text(response).and_then(|marker| {
            let json = URL_SAFE_NO_PAD.decode(parameter(marker, "report")?).ok()?;
            serde_json::from_slice(&json).ok()
        });
        let location = response.headers().get(LOCATION);
        let location = location.and_then(|value| value.to_str().ok()?.split('?').next());
        let cookies = response.headers().get_all(SET_COOKIE).into_iter();
        let cookies = cookies.filter_map(|line| line.to_str().ok()?.split_once('='));
        Self {
            status: response.status().as_u16(),
            body: response.body().clone(),
            marker: Marker::of(response),
            names_database: marker_text(response)
                .is_some_and(|marker| parameter(marker, "database").is_some()),
            location: location.unwrap_or_default().to_owned(),
            cookies: cookies.map(|(name, _)| name.trim().to_owned()).collect(),
            calls: 0,
            report: report.unwrap_or_default(),
        }
    }

    pub(super) fn step(&self, name: &str) -> Step {
        self.report.steps.iter().find(|it| it.name == name).cloned().unwrap_or_default()
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.marker, None | Some(Marker::Complete | Marker::NotBegun))
    }

    /// Whether the handler has ended with a success or a rejection.
    pub(super) fn has_outcome(&self) -> bool {
        self.is_finished() && (200..500).contains(&self.status)
    }

    /// Whether the handler has begun its journal.
    pub(super) fn has_begun(&self) -> bool {
        matches!(self.marker, Some(Marker::Complete | Marker::Incomplete | Marker::Blocked))
    }

    /// Whether the library has found no journal. One of 0.6.0 has no marker of its own for that.
    pub(super) fn lacks_journal(&self) -> bool {
        let is_behind = self.marker == Some(Marker::Blocked) && self.report.reason == "behind";
        self.marker == Some(Marker::Missing) || is_behind
    }

    pub(super) fn describe(&self) -> String {
        match self.status {
            0 => "a closed connection".to_owned(),
            status => format!("{status} {}", super::excerpt(&self.body)).trim_end().to_owned(),
        }
    }
}
