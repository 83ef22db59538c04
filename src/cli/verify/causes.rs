//! Finds the likely cause of a failed scenario.

use super::advice;
use super::counts::Amount;
use super::report::{Line, Verdict};
use super::trace::{Attempt, Marker, Point, Scenario, Step, Trace};
use super::verdict::Baseline;
use crate::protocols::Protocol;

impl Baseline {
    /// The advice for an attempt that has hidden the error that was injected into `step`.
    pub(super) fn swallowed(
        &self,
        step: &Step,
        attempt: &Attempt,
        is_short: bool,
    ) -> Option<&'static str> {
        // The error came in place of the work, so this only suggests what a timeout would do. Real
        // faults show that for a relayed call, and a further call may cancel whatever has happened.
        let hides_timeout = step.is_call()
            && self.step.is_counted
            && !self.step.is_relayed
            && !self.further_steps(attempt).any(Step::is_call);
        if attempt.step(&step.name).state == "failed" && is_short && hides_timeout {
            return Some(advice::ALL_FINAL);
        }
        let is_success = attempt.status < 400 && self.settings.protocol() == Protocol::Http;
        // 202 says only that the request will go on, which is true.
        let claims_outcome = (is_success && attempt.status != 202) || attempt.status == 402;
        (claims_outcome && !attempt.is_finished()).then_some(advice::SWALLOWED)
    }

    pub(super) fn repeated(
        &self,
        scenario: &Scenario,
        trace: &Trace,
        excess: &[Amount],
    ) -> &'static str {
        let mut counts = excess.iter().zip(&self.step.outside);
        let is_own = counts.any(|(all, outside)| *all > (*outside).max(0));
        let has_journal = self.attempt.has_begun();
        match scenario {
            Scenario::Respelled => advice::RESPELLED,
            Scenario::Retry | Scenario::Concurrent | Scenario::LostResponse => advice::RELEASED,
            _ if scenario.is_real_fault() && self.calls.repetition(&trace.calls).is_some() => {
                advice::NO_KEY
            }
            Scenario::Call(..) if !has_journal && trace.first().status == 503 => advice::RELEASED,
            _ if trace.attempts.len() == 1 => advice::NO_KEY,
            _ if !has_journal && trace.is_released && trace.is_faulted => {
                advice::LOOKUP_MISSES_PART
            }
            _ if !has_journal && trace.is_released => advice::LOOKUP_MISSES,
            _ if self.settings.resume().is_none() => advice::TAKEOVER,
            _ if !has_journal => advice::NO_JOURNAL,
            Scenario::Interrupt(Point::Inside, step) if is_own => match step.kind.as_str() {
                "transaction" => advice::OTHER_TRANSACTION,
                _ => advice::IGNORED_KEY,
            },
            Scenario::Call(..) | Scenario::Kill(_) => advice::REPEATED_AFTER_FAULT,
            _ => advice::OUTSIDE_STEP,
        }
    }

    /// Whether a handler that keeps a journal has answered this attempt without it.
    pub(super) fn skips_journal(&self, attempt: &Attempt) -> bool {
        self.attempt.has_begun() && !attempt.has_begun() && attempt.status != 0
    }

    /// The advice for a request whose every resend fails.
    pub(super) fn stuck(&self, scenario: &Scenario, last: &Attempt) -> String {
        let advice = match scenario {
            _ if last.marker == Some(Marker::WrongDatabase) => advice::WRONG_DATABASE,
            _ if scenario.kills() && last.status >= 400 => advice::LEFT_BEHIND,
            _ if self.settings.resume().is_none() => advice::TAKEOVER,
            _ if !last.has_begun() => advice::BEFORE_JOURNAL,
            Scenario::Interrupt(Point::Inside, step) if step.name == last.report.step => {
                not_repeatable(step)
            }
            _ => advice::RESEND_FAILS,
        };
        format!("{advice} The resend ended with {}.", failure(last))
    }

    /// The advice for a request that has ended without all its effects.
    pub(super) fn lost(&self, scenario: &Scenario, trace: &Trace) -> &'static str {
        let last = trace.last();
        let is_resent = trace.attempts.len() > 1;
        match scenario {
            _ if trace.attempts.is_empty() => advice::LOOKUP_FINDS_OTHERS,
            _ if self.settings.reconcile.is_some() && !last.has_outcome() => {
                advice::LOOKUP_FINDS_UNFINISHED
            }
            Scenario::Interrupt(Point::Inside, step)
                if last.step(&step.name).state == "failed"
                    || (step.kind == "call" && last.status >= 400) =>
            {
                not_repeatable(step)
            }
            Scenario::Interrupt(Point::Error, step) if last.step(&step.name).state == "failed" => {
                advice::ALL_FINAL
            }
            _ if scenario.kills() && trace.first().has_outcome() => advice::AFTER_RESPONSE,
            _ if scenario.kills() && last.status >= 400 => advice::LEFT_BEHIND,
            Scenario::Call(..) if !is_resent => advice::SWALLOWED_CALL,
            _ if !self.attempt.has_begun() => advice::SKIPPED_REST,
            _ => advice::SKIPPED_EFFECT,
        }
    }
}

/// The line of a request that its handler cannot finish even without a fault.
pub(super) fn unfinished_clean(trace: &Trace, expects_refusal: bool) -> Line {
    let first = trace.first();
    let last = trace.last();
    let step = first.step(&first.report.step);
    let advice = match &last.marker {
        None if first.status / 100 == 4 => advice::TURNED_AWAY_OR_NO_WRAPPER.to_owned(),
        None => advice::NO_WRAPPER.to_owned(),
        Some(Marker::NotBegun) => advice::NOT_BEGUN.to_owned(),
        Some(Marker::Complete) => advice::OLD_LIBRARY.to_owned(),
        Some(Marker::Refused(reason)) => advice::refusal(reason).to_owned(),
        Some(Marker::WrongDatabase) => advice::WRONG_DATABASE.to_owned(),
        _ if let Some(advice) = blocked(&Scenario::Clean, &last) => advice,
        _ if expects_refusal && !step.name.is_empty() => advice::NOT_FINAL.to_owned(),
        _ if first.status < 500 && !step.name.is_empty() => advice::SWALLOWED.to_owned(),
        _ if step.kind == "transaction" => [advice::CLEAN_FAILS, advice::LOCKED].join(" "),
        _ => advice::CLEAN_FAILS.to_owned(),
    };
    let verdict = if trace.is_unserved() { Verdict::Unchecked } else { Verdict::Waits };
    Line::new(verdict).detail(failure(&first)).fail(advice.replace("STEP", &step.name))
}

/// The advice for an attempt that was blocked, unless even a correct handler has to block.
pub(super) fn blocked(scenario: &Scenario, attempt: &Attempt) -> Option<String> {
    if attempt.marker != Some(Marker::Blocked) {
        return None;
    }
    let report = &attempt.report;
    let advice = match (report.reason.as_str(), attempt.step(&report.step).kind.as_str()) {
        ("unrepeatable", "transaction") => advice::OTHER_TRANSACTION,
        ("unrepeatable", _) => return None,
        // A library that sends no reports may have been stopped inside a `call_once`.
        ("", _) if scenario.is_real_fault() => return None,
        ("unrecordable", _) => advice::UNRECORDABLE,
        ("changed", _) => advice::CHANGED_PAYLOAD,
        ("committed", _) => advice::COMMITTED,
        ("effects", _) => advice::FINAL_AFTER_CALL,
        ("skipped", _) if scenario.kills() && attempt.status / 100 == 4 => advice::LEFT_BEHIND,
        ("skipped" | "new" | "", _) => advice::BRANCH,
        (reason, _) => return Some(format!("{} The reason is {reason}.", advice::JOURNAL_LOST)),
    };
    Some(advice.replace("STEP", &report.step))
}

/// The advice for a step whose work fails the second time.
pub(super) fn not_repeatable(step: &Step) -> &'static str {
    if step.kind == "transaction" { advice::OTHER_TRANSACTION } else { advice::CHANGING_VALUE }
}

pub(super) fn failure(attempt: &Attempt) -> String {
    match (attempt.report.error.as_str(), attempt.report.step.as_str()) {
        ("", _) if attempt.status == 0 => attempt.describe(),
        ("", _) => format!("status {}", attempt.status),
        (error, "") => error.to_owned(),
        (error, step) => format!("{error} in \"{step}\""),
    }
}
