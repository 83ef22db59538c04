//! Compares a scenario with the clean request.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use protocol::record::OnUnknown;
use serde_json::Value;

use super::calls::CleanCalls;
use super::causes::{blocked, not_repeatable};
use super::counts::{self, Amount};
use super::pattern::PathPattern;
use super::report::{Line, Verdict};
use super::trace::{Attempt, Marker, Point, Scenario, Step, Trace};
use super::{advice, body, gaps};
use crate::advice::Entry;
use crate::config::OperationSettings;

/// What a request does without a fault.
pub(super) struct Baseline {
    pub(super) settings: Arc<OperationSettings>,
    pub(super) headers: HeaderMap,
    pub(super) attempt: Attempt,
    pub(super) moved: Vec<Amount>,
    pub(super) calls: CleanCalls,
    pub(super) duration: Duration,
    /// The page to which it redirects, if it does.
    pub(super) redirect: Option<PathPattern>,
    pub(super) step: StepFacts,
}

/// What the crashes on either side of the step that is being tested have shown.
#[derive(Default)]
pub(super) struct StepFacts {
    /// The excess after a crash just before the step, which is not that step's doing.
    pub(super) outside: Vec<Amount>,
    /// Whether it moves a count.
    pub(super) is_counted: bool,
    /// Whether it calls a `--provider`.
    pub(super) is_relayed: bool,
}

impl Baseline {
    /// Takes two clean requests, whose differences show which values are IDs.
    pub(super) fn new(settings: Arc<OperationSettings>, earlier: Trace, latest: Trace) -> Self {
        let attempt = latest.last();
        let page = PathPattern::common(&earlier.last().location, &attempt.location);
        Self {
            settings,
            headers: latest.headers,
            redirect: page.filter(|_| attempt.status / 100 == 3),
            attempt,
            moved: latest.moved,
            calls: CleanCalls::common(earlier.calls, latest.calls),
            duration: latest.duration.min(earlier.duration),
            step: StepFacts::default(),
        }
    }

    /// Whether it has no effect, which only `--expect-refusal` allows.
    pub(super) fn is_refused(&self) -> bool {
        self.moved.iter().all(|moved| *moved == 0)
    }

    /// Whether the API has treated a request like the clean one.
    pub(super) fn resembles(&self, attempt: &Attempt) -> bool {
        if self.attempt.status >= 400 {
            return attempt.status == self.attempt.status;
        }
        attempt.status / 100 == self.attempt.status / 100 && !self.is_refusal(attempt)
    }

    /// Whether the policy can send a request again after an unknown outcome.
    pub(super) fn may_run_again(&self) -> bool {
        self.settings.resume().is_some()
            || self.settings.reconcile.is_some()
            || matches!(self.settings.on_unknown.stored(), OnUnknown::Takeover { .. })
    }

    pub(super) fn compare(&self, scenario: &Scenario, trace: &Trace) -> Line {
        let mut line =
            self.unchecked(scenario, trace).unwrap_or_else(|| self.verdict(scenario, trace));
        if scenario.denies_call() && trace.is_faulted {
            line = self.judge_denial(line, trace);
        }
        if line.failed && line.detail.is_none() && trace.moved != self.moved {
            let expected = counts::text(&self.moved);
            line = line
                .detail(format!("counted {} instead of {expected}", counts::text(&trace.moved)));
        }
        line = self.with_repetition(line, scenario, trace);
        if let (Scenario::Interrupt(_, step), Some(advice)) = (scenario, &mut line.advice) {
            *advice = advice.replace("STEP", &step.name);
        }
        line.moved(&trace.moved)
    }

    /// Adds what the providers' relays have seen, which a lenient test server would hide.
    fn with_repetition(&self, mut line: Line, scenario: &Scenario, trace: &Trace) -> Line {
        let Some(repetition) = self.calls.repetition(&trace.calls) else { return line };
        // Steps locate a cause better than calls do.
        let is_better_advice = match line.failed {
            true => repetition.is_mistake && scenario.is_real_fault() && !scenario.denies_call(),
            false => repetition.is_mistake || line.advice.is_none(),
        };
        if is_better_advice {
            line = line.advise(repetition.advice);
        }
        line.failed |= repetition.is_mistake;
        let details = line.detail.take().into_iter().chain([repetition.detail]);
        line.detail(Vec::from_iter(details).join("; "))
    }

    /// The line of a scenario that says nothing about the handler.
    fn unchecked(&self, scenario: &Scenario, trace: &Trace) -> Option<Line> {
        let (first, last) = trace.attempts.first().zip(trace.attempts.last())?;
        let line = Line::new(Verdict::Unchecked);
        let differs = trace.moved != self.moved;
        let is_disturbed = trace.is_faulted || trace.lacks_journal();
        let is_unusual = !is_disturbed && first.status != self.attempt.status;
        let is_limited = last.status == 429 && !(scenario.denies_call() && trace.is_faulted);
        if is_limited || (is_unusual && (differs || last.status != self.attempt.status)) {
            let answer = if is_unusual { first } else { last }.describe();
            return Some(line.detail(format!("the API answered {answer}")).fail(advice::REFUSED));
        }
        let mut counts = trace.moved.iter().zip(&self.moved);
        if counts.any(|(moved, clean)| moved.signum() * clean < 0) {
            return Some(line.fail(advice::BACKWARDS));
        }
        if trace.is_faulted {
            return None;
        }
        if differs && trace.attempts.len() == 1 && first.is_finished() {
            return Some(line.fail(advice::UNSTEADY));
        }
        let gap = match scenario {
            Scenario::Interrupt(_, step) => gaps::unreached_step(&step.name),
            Scenario::Call(_, target) => gaps::unreached_call(&target.name),
            _ => return None,
        };
        Some(line.detail("the handler did not get there").leaving(gap).failing_if_strict())
    }

    fn verdict(&self, scenario: &Scenario, trace: &Trace) -> Line {
        let mut excess = counts::excess(&trace.moved, &self.moved);
        let is_short = excess.iter().any(|excess| *excess < 0);
        let stuck = Line::new(if is_short {
            Verdict::Lost
        } else if trace.waits || trace.response.is_none() {
            Verdict::Waits
        } else if excess.iter().any(|excess| *excess > 0) {
            Verdict::Twice
        } else {
            // A resend has made up for the handler's mistake.
            Verdict::Once
        });
        let last = trace.last();
        if let Scenario::Interrupt(Point::Error, step) = scenario
            && let Some(advice) = self.swallowed(step, &trace.first(), is_short)
        {
            return stuck.fail(advice);
        }
        if let Scenario::Interrupt(Point::Cut, step) = scenario
            && let Some(line) = self.judge_cut(step, trace, &excess)
        {
            return line;
        }
        if let Some(line) = self.judge_refusal(scenario, trace) {
            return line;
        }
        if self.is_refused() {
            // An unfinished request may not yet have undone what it did before its refusal.
            excess.clear();
        }
        if excess.iter().any(|excess| *excess > 0) {
            return Line::new(Verdict::Twice).fail(self.repeated(scenario, trace, &excess));
        }

        if trace.waits && trace.lacks_journal() {
            return self.judge_missing_journal(trace);
        }
        let is_turned_away = trace.waits && trace.attempts.len() > 1 && self.skips_journal(&last);
        if trace.response.is_none() || is_turned_away {
            return stuck.fail(self.stuck(scenario, &last));
        }
        if trace.waits {
            let waits = Line::new(Verdict::Waits);
            return match (&last.marker, blocked(scenario, &last)) {
                (_, Some(advice)) => stuck.fail(advice),
                (Some(Marker::Blocked), None) => waits.advise(advice::CALL_ONCE),
                _ if self.settings.resume().is_some() || self.settings.reconcile.is_some() => waits,
                _ => waits.advise(advice::FAILS_CLOSED),
            };
        }
        if is_short {
            return stuck.fail(self.lost(scenario, trace));
        }
        self.compare_response(scenario, trace, &last)
    }

    /// The line of a call that has an outcome although its requests were meant to fail.
    fn judge_cut(&self, step: &Step, trace: &Trace, excess: &[Amount]) -> Option<Line> {
        let first = trace.first();
        let line = Line::new(Verdict::Unchecked);
        let has_effects = excess.iter().all(|excess| *excess == 0);
        let is_short = excess.iter().any(|excess| *excess < 0);
        match first.step(&step.name).state.as_str() {
            "finished" if has_effects => {
                Some(line.detail("the call did not fail").leaving(gaps::uncut_step(&step.name)))
            }
            "failed" if is_short => Some(Line::new(Verdict::Lost).fail(advice::ALL_FINAL)),
            "finished" if self.is_refusal(&first) => Some(line.advise(advice::REFUSAL_AFTER_CUT)),
            "finished" if is_short => {
                Some(Line::new(Verdict::Lost).fail(advice::SWALLOWED_IN_STEP))
            }
            _ => None,
        }
    }

    /// Under `journal = "required"`, even a correct handler waits if it never began its journal.
    fn judge_missing_journal(&self, trace: &Trace) -> Line {
        let line = Line::new(Verdict::Waits);
        let had_journal = trace.attempts.iter().any(|it| it.has_begun() && !it.lacks_journal());
        if had_journal || counts::has_effect(&trace.moved, &self.moved) {
            return line.fail(advice::JOURNAL_MISSING);
        }
        line.detail("its journal had not begun").advise(advice::BEFORE_BEGIN)
    }

    /// The line of a request that had the right effects.
    fn compare_response(&self, scenario: &Scenario, trace: &Trace, last: &Attempt) -> Line {
        let (line, expected) = (Line::new(Verdict::Once), self.attempt.status);
        let (Some(status), Some(response)) = (trace.status(), &trace.response) else {
            let code = trace.problem().unwrap_or_default();
            let line = line.detail(format!("the retry got {code}"));
            return match code {
                // Unless the route keeps no response on purpose, the gateway has advice for it.
                "replay-redirect" | "response-not-replayable" => line,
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
            None => match rebuilt_difference(trace) {
                Some(member) => line
                    .detail(format!("the rebuilt response differs in {member}"))
                    .advise(advice::REBUILT),
                None => line,
            },
        }
    }

    /// A JSON member that only the clean response has.
    fn missing(&self, body: &[u8]) -> Option<String> {
        let parse = |body: &[u8]| serde_json::from_slice::<Value>(body).ok();
        body::missing(&parse(&self.attempt.body)?, &parse(body)?)
    }

    /// The line of a finished request that was sent again with another credential. `trace` has
    /// only that second part.
    pub(super) fn compare_credential(
        &self,
        scenario: &Scenario,
        trace: &Trace,
        if_shared: Entry,
    ) -> Line {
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
                    (false, false) => line(Verdict::Lost).fail_with(if_shared),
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

/// Where the responses differ, if the handler has finished one request twice.
fn rebuilt_difference(trace: &Trace) -> Option<String> {
    let [first, .., last] = &trace.attempts[..] else { return None };
    if !first.has_outcome() || first.status != last.status {
        return None;
    }
    let member = body::difference(&body::parse(&first.body), &body::parse(&last.body));
    member.or_else(|| (first.location != last.location).then(|| "Location".to_owned()))
}
