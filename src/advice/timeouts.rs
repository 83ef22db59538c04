//! The only change that advice may write into a policy: longer timeouts for a listed operation.
//!
//! Any stranger can cause a symptom, so a line must be safe whatever the traffic was. These two
//! settings do not decide how a request is named, authenticated, stored or released. The CLI reads
//! lines back into a [`Raise`], from which it makes a diff.

use std::fmt;

use protocol::Millis;
use serde::Deserialize;

use super::lines::{quoted, seconds_for, table_of};
use super::{Entry, Subject};
use crate::config::operation::EXECUTION_MAX;
use crate::config::{OperationSettings, Policy, duration_text, parse_duration};

/// The shipped load balancers wait longer than this.
pub(crate) const ANSWER_WITHIN_MAX: Millis = Millis::from_secs(35);

/// A request that hangs holds its key for this long.
pub(crate) const MAX_EXECUTION_MAX: Millis = Millis::from_secs(300);

/// Higher timeouts for a listed operation, within the limits above.
pub(crate) struct Raise<'a> {
    pub(crate) operation: &'a OperationSettings,
    /// Each setting that changes, with its new value.
    pub(crate) timeouts: Vec<(&'static str, Millis)>,
}

/// Lines that set nothing but timeouts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lines {
    operation: [OperationLines; 1],
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OperationLines {
    #[serde(rename = "match")]
    route: String,
    service: Option<String>,
    answer_within: Option<String>,
    max_execution: Option<String>,
}

impl<'a> Raise<'a> {
    /// Comes as close to the wanted values as the limits allow. `None` if nothing would rise.
    fn new(
        operation: &'a OperationSettings,
        answer_within: Millis,
        max_execution: Millis,
    ) -> Option<Self> {
        let answer_within = answer_within.min(ANSWER_WITHIN_MAX);
        let max_execution = max_execution.min(MAX_EXECUTION_MAX);
        let timeouts = higher(operation, answer_within, max_execution);
        let is_listed = operation.route.is_some() && !operation.is_exempt;
        (is_listed && !timeouts.is_empty()).then_some(Self { operation, timeouts })
    }

    /// `None` unless the lines only raise the timeouts of an operation that `policy` lists.
    pub(crate) fn parse(lines: &str, policy: &'a Policy) -> Option<Self> {
        let Lines { operation: [lines] } = toml::from_str(lines).ok()?;
        let operation = policy.listed().find(|operation| {
            let route = operation.route.as_ref().map(ToString::to_string);
            route.as_ref() == Some(&lines.route) && operation.service == lines.service
        })?;

        let read = |text: Option<String>| match text {
            Some(text) => parse_duration(&text),
            None => Some(Millis::ZERO),
        };
        Self::new(operation, read(lines.answer_within)?, read(lines.max_execution)?)
    }
}

impl fmt::Display for Raise<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&table_of(self.operation, &spelled(&self.timeouts).join("\n")))
    }
}

/// Neither timeout may shrink, because `wait` and `lease` depend on them.
fn higher(
    present: &OperationSettings,
    answer_within: Millis,
    max_execution: Millis,
) -> Vec<(&'static str, Millis)> {
    let both = [
        ("answer_within", answer_within, present.answer_within),
        ("max_execution", max_execution, present.max_execution),
    ];
    let rising = both.into_iter().filter(|(_, wanted, present)| wanted > present);
    rising.map(|(name, wanted, _)| (name, wanted)).collect()
}

fn spelled(timeouts: &[(&str, Millis)]) -> Vec<String> {
    let line = |(name, value): &(&str, Millis)| format!("{name} = {}", quoted(&text(*value)));
    timeouts.iter().map(line).collect()
}

/// The value of a timeout in a policy.
pub(crate) fn text(timeout: Millis) -> String {
    match timeout.get() {
        millis if millis % 1000 == 0 => format!("{}s", millis / 1000),
        millis => format!("{millis}ms"),
    }
}

pub(super) fn long_stream(subject: Subject<'_>, millis: u64) -> Option<Entry> {
    let settings = subject.settings;
    if millis < settings.max_execution.get() || subject.keeps_no_body() {
        return None;
    }

    let question = "Does the stream end by itself?";
    Some(Entry {
        symptom: format!("A stream of at least {} outlasted \"max_execution\".", seconds(millis)),
        cost: super::catalogue::NO_REPLAY.into(),
        ..longer(settings, question, Millis::ZERO, timeout(seconds_for(millis)))
    })
}

pub(super) fn slow_response(subject: Subject<'_>, millis: u64) -> Option<Entry> {
    let settings = subject.settings;
    let cost = if millis >= settings.max_execution.get() {
        format!(
            "After {}, the outcome is unknown: the client gets an error, and the key may stay \
             blocked.",
            duration_text(settings.max_execution)
        )
    } else if millis >= settings.answer_within.get() && settings.resume_for().is_none() {
        format!(
            "After {}, the client gets 504 outcome-pending, and fails unless it keeps retrying.",
            duration_text(settings.answer_within)
        )
    } else {
        return None;
    };

    let question =
        "Is the route meant to be this slow, and do its clients and load balancers wait longer?";
    let wanted = seconds_for(millis);
    Some(Entry {
        symptom: format!("The API needed at least {} for a request.", seconds(millis)),
        cost,
        ..longer(settings, question, timeout(wanted), timeout(wanted.saturating_mul(2)))
    })
}

/// Asks for the wanted timeouts, and has lines for as much of them as is always safe.
fn longer(
    settings: &OperationSettings,
    question: &str,
    answer_within: Millis,
    max_execution: Millis,
) -> Entry {
    let wanted = spelled(&higher(settings, answer_within, max_execution));
    let mut remedy = if wanted.is_empty() {
        "No timeout can be longer, so let the API answer 202, and do the work in a queue.".into()
    } else {
        format!("{question} If so, set {} in its [[operation]].", wanted.join(" and "))
    };

    let raise = Raise::new(settings, answer_within, max_execution);
    if raise.as_ref().is_some_and(|raise| spelled(&raise.timeouts) != wanted) {
        remedy += " The lines to copy go only as far as is safe without your answer.";
    }
    let condition = "A request that hangs then holds its key for longer.".to_owned();
    Entry { remedy, lines: raise.map(|raise| raise.to_string()), condition, ..Entry::default() }
}

fn timeout(seconds: u64) -> Millis {
    Millis::from_secs(seconds.min(EXECUTION_MAX.get() / 1000))
}

fn seconds(millis: u64) -> String {
    format!("{:.1} s", millis as f64 / 1000.0)
}
