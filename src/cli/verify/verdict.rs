//! Compares a scenario with the clean request, and finds the likely cause of a difference.

use std::sync::Arc;

use protocol::internal::journal::Marker;
use serde_json::Value;

use super::advice;
use super::counts::{self, Amount};
use super::report::{Line, Verdict};
use super::trace::{Attempt, Point, Scenario, Step, Trace};
use crate::config::OperationSettings;
use crate::protocols::Protocol;

/// What a request does without a fault.
pub(super) struct Baseline {
    pub(super) settings: Arc<OperationSettings>,
    pub(super) attempt: Attempt,
    pub(super) moved: Vec<Amount>,
    /// The excess after a crash just before the current step, which is not that step's doing.
    pub(super) outside: Vec<Amount>,
}

impl Baseline {
    pub(super) fn compare(&self, scenario: &Scenario, trace: &Trace) -> Line {
        let mut line =
            self.unchecked(scenario, trace).unwrap_or_else(|| self.verdict(scenario, trace));
        if line.failed && line.detail.is_none() && trace.moved != self.moved {
            let (moved, expected) = (counts::text(&trace.moved), counts::text(&self.moved));
            line = line.detail(format!("counted {moved} instead of {expected}"));
        }
        if let (Scenario::Interrupt(_, step), Some(advice)) = (scenario, &mut line.advice) {
            *advice = advice.replace("STEP", &step.name);
        }
        line.moved(&trace.moved)
    }

    /// The line of a scenario that says nothing about the handler.
    fn unchecked(&self, scenario: &Scenario, trace: &Trace) -> Option<Line> {
        let (first, last) = trace.attempts.first().zip(trace.attempts.last())?;
        let line = Line::new(Verdict::Unchecked);
        let differs = trace.moved != self.moved;
        let is_unusual = !first.report.interrupted && first.status != self.attempt.status;
        if last.status == 429 || (is_unusual && (differs || last.status != self.attempt.status)) {
            let answer = if is_unusual { first } else { last }.describe();
            return Some(line.detail(format!("the API answered {answer}")).fail(advice::REFUSED));
        }
        let runs_backwards = trace.moved.iter().zip(&self.moved).any(|it| it.0.signum() * it.1 < 0);
        if runs_backwards || (differs && trace.attempts.len() == 1 && first.is_finished()) {
            return Some(line.fail(advice::UNSTEADY));
        }
        let Scenario::Interrupt(point, step) = scenario else { return None };
        // A handler may refuse a request after a rollback, and a provider may refuse an odd key.
        let is_refusal = first.marker == Some(Marker::Complete) && !self.is_usual(first);
        let is_repeated = counts::excess(&trace.moved, &self.moved).iter().any(|it| *it > 0);
        match point {
            _ if !first.report.interrupted => Some(line.detail("the handler did not get there")),
            Point::Error if is_refusal && step.kind == "transaction" => {
                Some(line.detail(format!("the handler gave up with {}", first.status)))
            }
            Point::Unsendable if is_refusal => Some(line.advise(advice::REFUSAL_AFTER_ERROR)),
            Point::Unsendable if is_repeated && !first.is_finished() => {
                Some(line.detail("the two attempts had different keys"))
            }
            _ => None,
        }
    }

    /// GraphQL and JSON-RPC report errors with the status of a success.
    fn is_usual(&self, attempt: &Attempt) -> bool {
        attempt.status == self.attempt.status
            && (self.settings.protocol == Protocol::Http || self.missing(&attempt.body).is_none())
    }

    fn verdict(&self, scenario: &Scenario, trace: &Trace) -> Line {
        let excess = counts::excess(&trace.moved, &self.moved);
        let is_short = excess.iter().any(|it| *it < 0);
        let stuck = Line::new(if is_short { Verdict::Lost } else { Verdict::Waits });
        let last = trace.attempts.last().cloned().unwrap_or_default();
        if let Scenario::Interrupt(point, step) = scenario
            && let Some(advice) = self.swallowed(*point, step, trace)
        {
            return stuck.fail(advice);
        }
        if excess.iter().any(|it| *it > 0) {
            return Line::new(Verdict::Twice).fail(self.repeated(scenario, trace, &excess));
        }
        if trace.response.is_none() {
            return stuck.fail(self.stuck(scenario, &last));
        }
        if trace.waits {
            return match (&last.marker, blocked(&last)) {
                (Some(Marker::Blocked(_)), Some(advice)) => stuck.fail(advice),
                (Some(Marker::Blocked(_)), None) => {
                    Line::new(Verdict::Waits).advise(advice::CALL_ONCE)
                }
                _ if self.settings.resume.is_some() || self.settings.reconcile.is_some() => {
                    Line::new(Verdict::Waits)
                }
                _ => Line::new(Verdict::Waits).advise(advice::FAILS_CLOSED),
            };
        }
        if is_short {
            return stuck.fail(lost(scenario, trace, &last));
        }
        self.compare_response(scenario, trace, &last)
    }

    /// The advice for a handler that has hidden an injected error.
    fn swallowed(&self, point: Point, step: &Step, trace: &Trace) -> Option<&'static str> {
        let first = trace.attempts.first()?;
        let is_short = counts::excess(&trace.moved, &self.moved).iter().any(|it| *it < 0);
        let is_success = first.status < 400 && self.settings.protocol == Protocol::Http;
        let claims_outcome = is_success || first.status == 402;
        match (point, first.step(&step.name).state.as_str()) {
            (Point::Error | Point::Unsendable, "failed") if is_short => Some(advice::ALL_FINAL),
            (Point::Unsendable, "finished") if is_short => Some(advice::SWALLOWED_IN_STEP),
            (Point::Error, _) if claims_outcome && !first.is_finished() => Some(advice::SWALLOWED),
            _ => None,
        }
    }

    fn repeated(&self, scenario: &Scenario, trace: &Trace, excess: &[Amount]) -> &'static str {
        let is_own =
            excess.iter().zip(&self.outside).any(|(all, outside)| *all > (*outside).max(0));
        match scenario {
            Scenario::Respelled => advice::RESPELLED,
            Scenario::Retry | Scenario::Concurrent | Scenario::LostResponse => advice::RELEASED,
            _ if self.attempt.marker.is_none() && trace.is_released => advice::LOOKUP_MISSES,
            _ if self.settings.resume.is_none() => advice::TAKEOVER,
            _ if self.attempt.marker.is_none() => advice::NO_JOURNAL,
            Scenario::Interrupt(Point::Inside, step) if is_own => match step.kind.as_str() {
                "transaction" => advice::OTHER_TRANSACTION,
                _ => advice::IGNORED_KEY,
            },
            _ => advice::OUTSIDE_STEP,
        }
    }

    /// The advice for a request whose every resend fails.
    fn stuck(&self, scenario: &Scenario, last: &Attempt) -> String {
        let advice = match scenario {
            _ if self.settings.resume.is_none() => advice::TAKEOVER,
            _ if last.marker.is_none() => advice::BEFORE_JOURNAL,
            Scenario::Interrupt(Point::Inside, step) if step.name == last.report.step => {
                not_repeatable(step)
            }
            _ => advice::RESEND_FAILS,
        };
        format!("{advice} The resend ended with {}.", failure(last))
    }

    /// The line of a request that had the right effects.
    fn compare_response(&self, scenario: &Scenario, trace: &Trace, last: &Attempt) -> Line {
        let (line, expected) = (Line::new(Verdict::Once), self.attempt.status);
        let (Some(status), Some(response)) = (trace.status(), &trace.response) else {
            let code = trace.problem().unwrap_or_default();
            let line = line.detail(format!("the retry got {code}"));
            return match code {
                "replay-redirect" => line,
                "response-not-replayable" => line.advise(advice::NOT_REPLAYABLE),
                _ => line.fail(advice::OTHER_RESPONSE),
            };
        };
        if status != expected {
            let line = line.detail(format!("the client got {status} instead of {expected}"));
            return match scenario {
                _ if (status < 400) == (expected < 400) => line,
                Scenario::Interrupt(Point::Inside, step)
                    if last.step(&step.name).state != "finished" =>
                {
                    line.fail(not_repeatable(step))
                }
                _ => line.fail(advice::OTHER_RESPONSE),
            };
        }
        match self.missing(response.body()) {
            Some(member) => {
                let is_looked_up = self.settings.reconcile.is_some() && trace.attempts.len() == 1;
                let advice =
                    if is_looked_up { advice::LOOKUP_RESPONSE } else { advice::OTHER_RESPONSE };
                line.detail(format!("the response lacks {member}")).advise(advice)
            }
            None => line,
        }
    }

    /// A JSON member that only the clean response has.
    fn missing(&self, body: &[u8]) -> Option<String> {
        let parse = |body: &[u8]| serde_json::from_slice::<Value>(body).ok();
        missing(&parse(&self.attempt.body)?, &parse(body)?)
    }

    /// The line of a finished request that was sent again with another credential. `trace` has
    /// only that second part.
    pub(super) fn compare_credential(&self, scenario: &Scenario, trace: &Trace) -> Line {
        let total = Vec::from_iter(trace.moved.iter().zip(&self.moved).map(|it| it.0 + it.1));
        let line = |verdict| Line::new(verdict).moved(&total);
        let (callers, is_refresh) = (&self.settings.callers, *scenario == Scenario::Refreshed);
        let is_shared = callers.shares_keys
            || callers.ignores_credentials
            || !self.settings.keys.natural.is_empty();
        match (trace.attempts.last(), trace.problem()) {
            (None, _) if total != self.moved => line(Verdict::Unchecked).fail(advice::UNSTEADY),
            (None, Some("key-reused")) => line(Verdict::Once).detail("refused with key-reused"),
            (None, None | Some("replay-redirect" | "response-not-replayable")) => {
                match (is_refresh, is_shared) {
                    (true, _) => line(Verdict::Once),
                    (false, true) => line(Verdict::Once).detail("the policy shares this key"),
                    (false, false) => line(Verdict::Lost).fail(advice::SHARED_KEYS),
                }
            }
            (None, Some(code)) => {
                line(Verdict::Unchecked).detail(code).fail(advice::BAD_CREDENTIAL)
            }
            (Some(_), _) if total != self.moved => match is_refresh {
                true => line(Verdict::Twice).fail(advice::REFRESHED),
                false => line(Verdict::Once).detail("for each caller"),
            },
            (Some(it), _) if it.status == 401 || (is_refresh && it.status == 403) => {
                line(Verdict::Unchecked).detail(it.describe()).fail(advice::BAD_CREDENTIAL)
            }
            (Some(it), _) => {
                let detail =
                    format!("the handler ran again without an effect, and sent {}", it.status);
                let line = line(Verdict::Once).detail(detail);
                if is_refresh { line.advise(advice::REFRESHED) } else { line }
            }
        }
    }
}

/// The line of a request that its handler cannot finish even without a fault.
pub(super) fn unfinished_clean(first: &Attempt, last: &Attempt) -> Line {
    let step = first.step(&first.report.step);
    let advice = match &last.marker {
        Some(Marker::Blocked(_)) if let Some(advice) = blocked(last) => advice,
        _ if first.status < 500 && !step.name.is_empty() => advice::SWALLOWED.to_owned(),
        _ if step.kind == "transaction" => [advice::CLEAN_FAILS, advice::LOCKED].join(" "),
        _ => advice::CLEAN_FAILS.to_owned(),
    };
    Line::new(Verdict::Waits).detail(failure(first)).fail(advice.replace("STEP", &step.name))
}

/// The advice for a blocked attempt, unless even a correct handler has to block.
fn blocked(attempt: &Attempt) -> Option<String> {
    let report = &attempt.report;
    let advice = match (report.reason.as_str(), attempt.step(&report.step).kind.as_str()) {
        ("unrepeatable", "transaction") => advice::OTHER_TRANSACTION,
        ("unrepeatable", _) => return None,
        ("unrecordable", _) => advice::UNRECORDABLE,
        ("skipped" | "new" | "", _) => advice::BRANCH,
        (reason, _) => return Some(format!("{} The reason is {reason}.", advice::JOURNAL_LOST)),
    };
    Some(advice.replace("STEP", &report.step))
}

/// The advice for a request that has ended without all its effects.
fn lost(scenario: &Scenario, trace: &Trace, last: &Attempt) -> &'static str {
    match scenario {
        _ if trace.attempts.is_empty() => advice::LOOKUP_FINDS_OTHERS,
        _ if !last.is_finished() => advice::LOOKUP_FINDS_UNFINISHED,
        Scenario::Interrupt(Point::Inside, step)
            if last.step(&step.name).state == "failed"
                || (step.kind == "call" && last.status >= 400) =>
        {
            not_repeatable(step)
        }
        _ => advice::SKIPPED_EFFECT,
    }
}

/// The advice for a step whose work fails the second time.
fn not_repeatable(step: &Step) -> &'static str {
    if step.kind == "transaction" { advice::OTHER_TRANSACTION } else { advice::CHANGING_VALUE }
}

fn failure(attempt: &Attempt) -> String {
    match (attempt.report.error.as_str(), attempt.report.step.as_str()) {
        ("", _) if attempt.status == 0 => attempt.describe(),
        ("", _) => format!("status {}", attempt.status),
        (error, "") => error.to_owned(),
        (error, step) => format!("{error} in \"{step}\""),
    }
}

/// A name with digits may be an ID, which differs between requests.
fn missing(expected: &Value, found: &Value) -> Option<String> {
    let members = expected.as_object()?.iter();
    let mut members = members.filter(|it| !it.1.is_null() && !it.0.contains(char::is_numeric));
    members.find_map(|(name, value)| match &found[name] {
        Value::Null => Some(format!("/{name}")),
        found => Some(format!("/{name}{}", missing(value, found)?)),
    })
}
