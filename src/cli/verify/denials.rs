//! Judges a handler whose provider answers 401, 403 or 429 after the request has had an effect.

use super::calls::Call;
use super::report::{Line, Verdict};
use super::trace::Trace;
use super::verdict::Baseline;
use super::{advice, counts};

impl Baseline {
    /// `line` is what the counts say. A handler may give up on a call that is denied, so a missing
    /// effect is only a warning here.
    pub(super) fn judge_denial(&self, mut line: Line, trace: &Trace) -> Line {
        if self.is_released_after_effect(trace) {
            let verdict = if self.is_repeated(trace) { Verdict::Twice } else { Verdict::Lost };
            let status = trace.first().status;
            let effects = counts::text(&trace.at_crash);
            let detail = format!("{status} released the key after {effects}");
            return Line::new(verdict).detail(detail).fail(advice::PASSED_ON);
        }
        if line.failed && line.verdict != Verdict::Twice && !self.is_repeated(trace) {
            line.failed = false;
            return line.warn(advice::GAVE_UP);
        }
        line
    }

    fn is_released_after_effect(&self, trace: &Trace) -> bool {
        let first = trace.first();
        let is_denial = match first.status {
            401 | 403 => true,
            // It may have left the outcome unknown, from which this policy recovers.
            429 => !self.may_run_again(),
            _ => false,
        };
        let first_calls: Vec<Call> = trace.first_calls().cloned().collect();
        is_denial
            && first.is_finished()
            && trace.attempts.len() > 1
            && counts::has_effect(&trace.at_crash, &self.moved)
            && !self.calls.is_refunded(&first_calls)
    }
}
