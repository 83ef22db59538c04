//! Judges a response that says "no", and a refund, together with the effects that remain.

use super::report::{Line, Verdict};
use super::trace::{Attempt, Point, Scenario, Step, Trace};
use super::verdict::Baseline;
use super::{advice, body, counts, gaps};

impl Baseline {
    /// Whether a response tells its client that the request has failed, unlike the clean one.
    pub(super) fn is_refusal(&self, response: &Attempt) -> bool {
        let reports_failure =
            |attempt: &Attempt| body::reports_failure(&body::parse(&attempt.body));
        // A form is shown again, or leads to another page.
        let leads_elsewhere =
            self.redirect.as_ref().is_some_and(|page| !page.matches(&response.location));
        response.status >= 400
            || leads_elsewhere
            || (reports_failure(response) && !reports_failure(&self.attempt))
    }

    /// The line of a request that was refused or refunded. `None` leaves it to the counts.
    pub(super) fn judge_refusal(&self, scenario: &Scenario, trace: &Trace) -> Option<Line> {
        let status = trace.status()?;
        if self.is_refused() {
            return Some(self.judge_expected_refusal(trace, status));
        }
        if !self.is_refusal(&Attempt::of(trace.response.as_ref()?)) {
            return self.judge_refunded_success(trace);
        }
        let line = |verdict, effects| {
            Line::new(verdict).detail(format!("the client got {status}, {effects}"))
        };
        let may_be_refunded = !self.calls.rules_out_refund(&trace.calls);
        if !counts::has_effect(&trace.moved, &self.moved) {
            return Some(if may_be_refunded {
                line(Verdict::Refused, "and no counted effect remains")
            } else {
                line(Verdict::Unchecked, "after a call that no count shows")
                    .advise(advice::UNCOUNTED)
            });
        }
        if self.is_repeated(trace) || self.attempt.status >= 400 {
            return None;
        }

        if self.calls.is_refunded(&trace.calls) || (may_be_refunded && self.counts_refund(trace)) {
            // Such counts cannot show that the refund was for everything.
            return Some(line(Verdict::Refused, "after a refund").leaving(gaps::compensation()));
        }
        let remaining = format!("but {} remains", counts::text(&trace.moved));
        let first = trace.first();
        let advice = match scenario {
            Scenario::Interrupt(Point::Error, _) => {
                let mut finished = first.report.steps.iter().filter(|step| step.is_finished());
                let may_be_undone = may_be_refunded && self.further_steps(&first).next().is_some();
                // Without a call, what remains may be a record of the refusal.
                if may_be_undone || !finished.any(Step::is_call) {
                    let line = line(Verdict::Unchecked, &remaining);
                    return Some(line.leaving(gaps::compensation()).failing_if_strict());
                }
                advice::REFUSED_AFTER_EFFECT
            }
            // If only the resend was refused, the cause is that the handler cannot run again.
            Scenario::Call(..) if first.status != status => return None,
            Scenario::Call(..) if status >= 500 => advice::STORED_ERROR,
            Scenario::Call(..) => advice::REFUSED_AFTER_EFFECT,
            _ => return None,
        };
        Some(line(Verdict::Lost, &remaining).fail(advice))
    }

    /// The line of a request that has ended, under `--expect-refusal`.
    fn judge_expected_refusal(&self, trace: &Trace, status: u16) -> Line {
        let expected = self.attempt.status;
        let line = |verdict, rest: String| {
            Line::new(verdict).detail(format!("the client got {status}{rest}"))
        };
        if trace.moved != self.moved {
            let remaining = format!(", but {} remains", counts::text(&trace.moved));
            return line(Verdict::Lost, remaining).fail(advice::REFUSAL_LEAVES_EFFECT);
        }
        match status {
            _ if status == expected => Line::new(Verdict::Refused),
            400.. => line(Verdict::Refused, format!(" instead of {expected}")),
            _ => line(Verdict::Admitted, format!(" instead of {expected}"))
                .fail(advice::REFUSAL_BECOMES_SUCCESS),
        }
    }

    /// Counts that do not subtract refunds are misleading for a request that succeeds after one.
    fn judge_refunded_success(&self, trace: &Trace) -> Option<Line> {
        if self.calls.lacks_new_charge(&trace.calls) {
            let line = Line::new(Verdict::Lost).detail("it succeeded with a refunded charge");
            return Some(line.fail(advice::REFUNDED_SUCCESS));
        }
        let is_charged_anew = self.calls.refunds(&trace.calls) > 0 && self.is_repeated(trace);
        let line = Line::new(Verdict::Unchecked).detail("it charged again after a refund");
        is_charged_anew.then(|| line.leaving(gaps::compensation()).failing_if_strict())
    }

    /// The steps that an attempt has finished although a clean request does not have them.
    pub(super) fn further_steps<'a>(&self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Step> {
        let finished = attempt.report.steps.iter().filter(|step| step.is_finished());
        finished.filter(|step| self.attempt.step(&step.name).name.is_empty())
    }

    /// Whether an effect of a clean request has happened too often.
    pub(super) fn is_repeated(&self, trace: &Trace) -> bool {
        let excess = counts::excess(&trace.moved, &self.moved);
        excess.iter().zip(&self.moved).any(|(excess, clean)| *excess > 0 && *clean != 0)
    }

    /// A count that a clean request does not move is one of refunds, if it matches another count.
    fn counts_refund(&self, trace: &Trace) -> bool {
        let amounts = |is_usual: bool| {
            let counts = trace.moved.iter().zip(&self.moved);
            let selected = counts.filter(move |(_, clean)| (**clean != 0) == is_usual);
            selected.map(|(moved, _)| moved.abs())
        };
        amounts(false).any(|refunded| refunded > 0 && amounts(true).any(|paid| paid == refunded))
    }
}

/// Whether a response can be a refusal, if there is no success to compare it with. A form redirects
/// or is shown again in both cases.
pub(super) fn may_be_refusal(response: &Attempt) -> bool {
    let body = body::parse(&response.body);
    let is_page = response.status == 200 && body.as_str().is_some_and(|text| text.contains('<'));
    response.status >= 300 || is_page || body::reports_failure(&body)
}
