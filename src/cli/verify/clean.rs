//! Measures what a request does without a fault.

use std::time::Duration;

use super::application::is_proxy_error;
use super::counts::{self, Amount, WATCH};
use super::report::{Line, Report, Verdict};
use super::rig::Rig;
use super::trace::{Attempt, Scenario, Trace};
use super::{advice, causes, failed, gaps, refusals};
use crate::cli::CliError;

/// Sends clean requests until two agree, because the first may also create a customer, for
/// example. Returns `None` after it has reported that one does not end as it must.
pub(super) async fn measure(
    rig: &mut Rig<'_>,
    report: &mut Report,
) -> Result<Option<[Trace; 2]>, CliError> {
    let expects_refusal = rig.args.expect_refusal;
    let mut stop = |line: Line| {
        report.add(&Scenario::Clean.name(), line.leaving(gaps::everything()));
        Ok(None)
    };
    let mut seen: Vec<(u16, Vec<Amount>)> = Vec::new();
    let mut earlier = Trace::default();
    while seen.len() < 3 {
        let mut trace = rig.play(&Scenario::Clean).await?.trace;
        let attempt = trace.last();
        let is_unanswered = is_proxy_error(attempt.status) && attempt.marker.is_none();
        if is_unanswered && rig.application.restart_behind_proxy() {
            continue;
        }
        if !attempt.is_finished() || trace.is_unserved() {
            return stop(causes::unfinished_clean(&trace, expects_refusal));
        }

        let is_complete = |moved: &[Amount]| match seen.last() {
            Some((_, last)) => counts::excess(moved, last).iter().all(|it| *it >= 0),
            None => expects_refusal || attempt.status >= 400 || !moved.contains(&0),
        };
        let watch = if seen.is_empty() { WATCH * 2 } else { Duration::ZERO };
        trace.moved = rig.counts.measure(watch, is_complete).await?;
        require_response(&trace)?;
        if rig.args.counts.is_empty() {
            require_acceptance(&trace, seen.is_empty())?;
        } else if !expects_refusal {
            require_effect(&trace, seen.is_empty())?;
        } else if let Some(line) = judge_refusal(&attempt, &trace.moved) {
            return stop(line);
        }

        trace.calls.extend(rig.providers.take_writes()?);
        let result = (attempt.status, trace.moved.clone());
        if seen.last() == Some(&result) {
            return Ok(Some([earlier, trace]));
        }
        earlier = trace;
        seen.push(result);
    }
    let seen = Vec::from_iter(seen.iter().map(|it| format!("{} ({})", it.0, counts::text(&it.1))));
    Err(failed(format!("clean requests differ: {}. {}", seen.join(", "), advice::UNSTEADY)))
}

fn require_response(trace: &Trace) -> Result<(), CliError> {
    let attempt = trace.last();
    if !trace.waits && trace.response.is_some() && (200..500).contains(&attempt.status) {
        return Ok(());
    }
    let mut message = format!("a clean request failed or timed out, with {}", attempt.describe());
    if attempt.status / 100 == 3 {
        message.extend(["\n", advice::UNSTORED_REDIRECT]);
    }
    Err(failed(message))
}

fn require_acceptance(trace: &Trace, is_first: bool) -> Result<(), CliError> {
    if !trace.moved.contains(&0) {
        return Ok(());
    }
    let (which, advice) =
        if is_first { ("a", advice::NOT_ACCEPTED) } else { ("another", advice::NEEDS_ID) };
    Err(failed(format!("{which} clean request got {}\n{advice}", trace.last().describe())))
}

fn require_effect(trace: &Trace, is_first: bool) -> Result<(), CliError> {
    if trace.moved.iter().any(|moved| *moved != 0) {
        return Ok(());
    }
    let (which, advice) =
        if is_first { ("a", advice::NO_EFFECT) } else { ("another", advice::NEEDS_ID) };
    let answer = trace.last().describe();
    Err(failed(format!("{which} clean request moved no count, and got {answer}\n{advice}")))
}

/// The line of a request that is not refused as `--expect-refusal` declares.
fn judge_refusal(attempt: &Attempt, moved: &[Amount]) -> Option<Line> {
    let status = attempt.status;
    let has_effect = moved.iter().any(|moved| *moved != 0);
    let (verdict, advice) = match status {
        401 | 405 | 407 | 429 => (Verdict::Unchecked, advice::TURNED_AWAY),
        400.. if has_effect => (Verdict::Lost, advice::REFUSAL_LEAVES_EFFECT),
        _ if has_effect || !refusals::may_be_refusal(attempt) => {
            (Verdict::Admitted, advice::NOT_REFUSED)
        }
        _ => return None,
    };
    let detail =
        format!("the client got {status}, and the counts moved by {}", counts::text(moved));
    Some(Line::new(verdict).detail(detail).moved(moved).fail(advice))
}
