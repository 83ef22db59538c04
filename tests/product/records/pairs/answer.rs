//! What a request gets, in the words of the table.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::support::http::HttpResponse;
use crate::support::verdicts::problem_code;

pub(super) const RUNS: &str = "runs";
pub(super) const REPLAY: &str = "replay";
pub(super) const UNPROTECTED: &str = "passes unprotected";

/// The answer of an entry point.
pub(super) struct Answer {
    /// One of the constants above, or an error's status and code. Shadow mode gives no status.
    pub(super) words: String,
    /// The replay or the error, except in shadow mode.
    pub(super) response: Option<HttpResponse>,
}

/// The answer that a row expects.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub(super) answer: &'a str,
    pub(super) error: Option<&'a ExpectedError>,
}

/// The members of an error. One that a row omits must be absent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExpectedError {
    executed: String,
    cause: Option<String>,
    context: Option<Vec<String>>,
    differs: Option<Vec<String>>,
    differs_in: Option<Vec<String>>,
    /// Texts that its `detail` has.
    #[serde(default)]
    mentions: Vec<String>,
    /// Texts that its body must not reveal.
    #[serde(default)]
    hides: Vec<String>,
}

impl Answer {
    pub(super) fn in_words(words: &str) -> Self {
        Self { words: words.to_owned(), response: None }
    }

    /// The answer to a request that has not reached the API.
    pub(super) fn of_response(response: HttpResponse) -> Self {
        let words = match problem_code(&response) {
            _ if response.is_replay() => REPLAY.to_owned(),
            Some(code) => format!("{} {code}", response.status.as_u16()),
            None => format!("{} without a code", response.status.as_u16()),
        };
        Self { words, response: Some(response) }
    }

    pub(super) fn of_shadow_verdict(verdict: &str) -> Self {
        Self::in_words(match verdict {
            "new" => RUNS,
            "keyless" | "keyless-twin" => UNPROTECTED,
            other => other,
        })
    }

    pub(super) fn executes(&self) -> bool {
        Expected::plain(&self.words).executes()
    }

    /// Whether the node has failed to decide, as it may on a busy machine or during a change.
    pub(super) fn is_undecided(&self) -> bool {
        let code = Expected::plain(&self.words).without_status();
        matches!(code, "shard-unavailable" | "config-mismatch" | "unobserved")
    }
}

impl<'a> Expected<'a> {
    pub(super) fn plain(answer: &'a str) -> Self {
        Self { answer, error: None }
    }

    pub(super) fn executes(self) -> bool {
        [RUNS, UNPROTECTED].contains(&self.answer)
    }

    pub(super) fn without_status(self) -> &'a str {
        self.answer.trim_start_matches(|it: char| it.is_ascii_digit()).trim_start()
    }

    pub(super) fn check(self, got: &Answer) -> Result<(), String> {
        let words = if got.response.is_some() { self.answer } else { self.without_status() };
        let error = got.response.as_ref().filter(|it| !it.is_replay()).map(problem_of);
        if got.words != words {
            let members = error.map(|it| format!(" {}", members(&it))).unwrap_or_default();
            return Err(format!("expected {words:?}, got {:?}{members}", got.words));
        }
        self.error.zip(error).map_or(Ok(()), |(expected, error)| expected.check(&error))
    }
}

impl ExpectedError {
    fn check(&self, problem: &Value) -> Result<(), String> {
        let expected = members(&json!({
            "executed": self.executed, "cause": self.cause, "context": self.context,
            "differs": self.differs, "differs_in": self.differs_in,
        }));
        if members(problem) != expected {
            return Err(format!("expected the error {expected}, got {}", members(problem)));
        }
        let detail = problem["detail"].as_str().unwrap_or_default();
        if let Some(text) = self.mentions.iter().find(|text| !detail.contains(*text)) {
            return Err(format!("the error does not mention {text:?}: {detail}"));
        }
        match self.hides.iter().find(|text| problem.to_string().contains(*text)) {
            Some(text) => Err(format!("the error reveals {text:?}: {problem}")),
            None => Ok(()),
        }
    }
}

/// The body of an error, without its random `instance`. `executed` comes from its header, which
/// every format has, and must agree with the body.
fn problem_of(response: &HttpResponse) -> Value {
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let in_json_rpc = body.pointer("/error/data");
    let mut problem = in_json_rpc.unwrap_or(&body).as_object().cloned().unwrap_or_default();
    problem.remove("instance");

    let header = response.header("idempotency-problem").unwrap_or_default();
    let executed = header.split("; ").find_map(|it| it.strip_prefix("executed="));
    let in_body = problem.entry("executed").or_insert_with(|| json!(executed));
    if in_body.as_str() != executed {
        *in_body = json!({ "body": in_body, "header": executed });
    }
    Value::Object(problem)
}

/// The members that a row pins.
fn members(problem: &Value) -> Value {
    let names = ["executed", "cause", "context", "differs", "differs_in"];
    let members = names.into_iter().map(|name| (name.to_owned(), problem[name].clone()));
    Value::Object(Map::from_iter(members.filter(|(_, value)| !value.is_null())))
}
