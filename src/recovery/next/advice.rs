//! Tells an operator what happens next, and the remedy if nothing does. The CLI and the console
//! both show this text.

use protocol::annex::LookupResult;
use protocol::cause::Cause;
use protocol::journal::Journal;
use protocol::next::Reason;
use protocol::record::Generation;
use protocol::steps::{DecisionStatus, Steps};

use crate::recovery::journal::is_committed_without_result;

/// How the next 429 of a rate limiter can release its key.
const RATE_LIMITER: &str = "If your own rate limiter sent this 429, let it add \
    Idempotency-Outcome: retryable, or move it in front of oncegate. If no handler can pass on a \
    provider's 429, you can instead add \"429\" = \"release\" to the route's \"store\" rules.";

/// The same for an API that is slow to check a credential.
const SLOW_DENIAL: &str = "A 401 or 403 that takes a second or more may be a provider's. If your \
    API refused the caller itself, let it add Idempotency-Outcome: retryable to such responses.";

pub(crate) fn advice(reason: Reason, generation: &Generation) -> String {
    let next_step = next_step(reason, generation);
    let is_blocked = matches!(reason, Reason::OutcomeUnknown | Reason::Lookup | Reason::Expires);
    match generation.cause() {
        Cause::UpstreamStatus(429) if is_blocked => format!("{next_step} {RATE_LIMITER}"),
        Cause::UpstreamStatus(401 | 403) if is_blocked => format!("{next_step} {SLOW_DENIAL}"),
        _ => next_step.to_owned(),
    }
}

fn next_step(reason: Reason, generation: &Generation) -> &'static str {
    let steps = generation.journal.as_ref().map(|journal| &journal.steps);
    let is_undecided = steps.is_some_and(|steps| steps.pending_decision().is_none());

    let lookup = generation.trail().and_then(|trail| trail.lookup).map(|lookup| lookup.result);
    let has_hit = generation.has_hit() || lookup == Some(LookupResult::Ambiguous);

    match reason {
        Reason::Running => "An attempt is running.",
        Reason::LateResponse => {
            "The request has timed out, but its handler may still be running. If its gateway is \
             still connected, the response completes the key."
        }
        Reason::OutcomeUnknown | Reason::Quarantined if has_hit => {
            "A lookup has found an outcome with this request's values, but it may be that of \
             another request, such as an earlier card's. Check upstream whose it is, and then \
             complete the record, or release it with force."
        }
        Reason::Resend | Reason::Retry if generation.cause() == Cause::Blocked && is_undecided => {
            "The next attempt continues the request, but is blocked again unless you have repaired \
             its journal or its handler."
        }
        Reason::Retry | Reason::JournalMissing if generation.cause() == Cause::JournalMissing => {
            "No replica has served the request through its journal. It can continue once you \
             deploy code that lists this route, behind proxies that pass the prefix and the marker."
        }
        Reason::Resend if generation.has_rejected_credential() => {
            "The API has rejected its credential, and a gateway resends it until resume_for has \
             passed. If the credential has expired, have its client retry with a valid one."
        }
        Reason::Resend => "A gateway resends the request until it has an outcome.",
        Reason::Retry => "The client's next retry continues the request.",
        Reason::Lookup if generation.cause() == Cause::LeaseExpired => {
            "The reconciler asks the API whether the request executed. If a gateway was lost \
             during a payment, the API may still have it in a queue, so a miss does not count in \
             the first ten minutes, even after releasable_at."
        }
        Reason::Lookup => "The reconciler asks the API whether the request executed.",
        Reason::Rejected => {
            "The handler rejected the request after a step with an effect, so an identical retry \
             finds the recorded steps. If nothing of them remains, release and abandon the \
             request, and have the handler call start_over()."
        }
        Reason::NotResent(obstacle) => obstacle.advice(),
        Reason::OutcomeUnknown => {
            "Retries are blocked. Check upstream whether the request executed, and then complete \
             or release the record."
        }
        Reason::Expires => {
            "Nobody needs to act. Retries are blocked until the key expires with its retention. \
             If you know whether the request executed, you can still complete or release it."
        }
        Reason::Quarantined => {
            "The lost cluster may have executed the request after its backup. Check upstream and \
             resolve the record. Ending the quarantine releases it only if it is no payment."
        }
        Reason::Paused => {
            "No attempt starts until you resume the request, or decide one of its open steps."
        }
        Reason::Blocked => generation.journal.as_deref().map_or(NO_REASON, blocked),
        Reason::TimeoutName => {
            "A call stays open, because its error is named like a timeout. If that error proves \
             that the call had no effect, deploy the rule that the API's log shows."
        }
        Reason::Crashing => "The request keeps crashing its handler. Fix the handler, and resume.",
        Reason::Unjournaled => {
            "An attempt may have run without a journal, so another could repeat its effects. Check \
             upstream whether the request executed, and then complete or release the record."
        }
        Reason::Unmarked => {
            "A response had no marker, so code without the journal may have run the request. Check \
             upstream and resolve the record. If that code did nothing, resume with force."
        }
        Reason::NotBegun => {
            "The handler answered with a success before it began its journal, whose steps may be \
             unfinished. Move that early return after begin, and resume."
        }
        Reason::WrongDatabase => {
            "The handler no longer uses the database that holds this journal. Resume once that \
             database is back, or run `oncegate records accept-database` after a failover."
        }
        Reason::JournalMissing => {
            "The operation has stopped resuming, because a success had no marker. Deploy the \
             journal on every replica; the next marker lets the request continue."
        }
        Reason::JournalAbsent => {
            "An attempt ended without a marker, and the database has no journal of it. Either \
             nothing ran, or code without the journal did. If no such code can have served it, run \
             `oncegate records resume --force`; otherwise check upstream and resolve the record. \
             With journal = \"always\", a crash before the journal begins needs nobody."
        }
        Reason::ResumeRemoved => {
            "The operation no longer resumes, or the request began without the setting \
             \"journal\". Finish or undo its steps yourself, and then complete or abandon it. A \
             request that had that setting also continues once on_unknown = \"resume\" is back."
        }
    }
}

const NO_REASON: &str = "The handler gave no reason that this release knows. Read its log, repair \
                         the journal in the application, and resume.";

fn blocked(journal: &Journal) -> &'static str {
    if journal.has_expired_unused() {
        return "No attempt has begun it: the database's clock was past its retention, as after a \
                long outage. Its client's retry runs it. Resume it if it is still wanted, or else \
                abandon it.";
    }
    remedy(&journal.steps, journal.is_lost)
}

/// The remedy for each `reason` of a report in `sdk/docs/contract.md`.
fn remedy(steps: &Steps, is_lost: bool) -> &'static str {
    if steps.decision.iter().any(|decision| decision.status == DecisionStatus::LibraryTooOld) {
        return "The application's library is too old for decisions. Upgrade it, and resume.";
    }
    let is_committed = steps.report.as_ref().is_some_and(|report| {
        is_committed_without_result(report, report.step.as_deref().unwrap_or_default())
    });
    match steps.report.as_ref().and_then(|report| report.reason.as_deref()).unwrap_or_default() {
        "unrepeatable" if is_committed => {
            "The step's transaction has committed, but a hook after that commit may not have \
             finished. Do what the hook has left undone, and then decide that the step happened."
        }
        // A step that the new database lacks is opened without proof that it had begun.
        "unrepeatable" | "expired" if is_lost => {
            "The step may have started before the database changed, and is not safe to repeat. \
             Ask the provider whether it happened, and decide the step."
        }
        "unrepeatable" => {
            "The step started, and is not safe to repeat. Ask the provider whether it happened, \
             and decide the step."
        }
        "expired" => {
            "The step started so long ago that the provider may have forgotten its key. Ask the \
             provider whether it happened, and decide the step."
        }
        "skipped" => {
            "The handler no longer reaches this recorded step. Restore the code or data that \
             leads to it and resume, or undo the step yourself and abandon the request. A name \
             that ends in /writes means that a rollback has lost what that call saved, which \
             resuming cannot restore."
        }
        "new" => {
            "An earlier attempt ended the request without this step. Finish or undo its steps \
             yourself, and complete the record."
        }
        "unrecordable" => {
            "The step's result cannot be stored. Fix the handler, and decide any open step."
        }
        "decision" => {
            "The handler could not use the decision. Check the result's form, and decide again."
        }
        "migration" => "The journal's tables lack a column. Migrate them, and decide again.",
        "lost" => {
            "The handler has ended it, perhaps without reaching a call that its database has lost, \
             such as a charge. Check its lost_steps and your providers, and undo what happened. \
             Then let the response stand with `oncegate records resume --force`."
        }
        "ended" => {
            "An operator has ended this request in the record of the gateway in front. Abandon \
             this record too, and then resume the gateway's."
        }
        "behind" => {
            "The journal lacks steps that were reported, so this is another database or one that \
             has lost commits. Resume once the handler uses the right one. If the commits are lost \
             for good, run `oncegate records accept-database`."
        }
        "closed" => "Its journal is closed. Reopen it and resume, or complete the record.",
        "reused" => {
            "Its journal belongs to another, unfinished request with this key. Release this one."
        }
        "pruned" => {
            "Its journal is missing after the retention. Finish or undo its steps yourself, and \
             complete the record."
        }
        "committed" => {
            "The step's work ended the transaction itself, so some of its writes may be saved. \
             Remove that commit or rollback from the code. Finish or undo the writes and calls \
             yourself, and then complete or abandon the request."
        }
        "changed" => {
            "This attempt gave a recorded call another payload, such as a new price or an ID from \
             a sequence. Restore the data that the first attempt saw and resume, or undo the call \
             yourself and abandon the request. If the application logs that the step was used \
             twice, the call may belong to another request: ask the provider before you resume."
        }
        "effects" => {
            "The transaction failed for good after one of its calls had taken effect, and was \
             rolled back. Remove the cause and resume, or undo the call yourself and abandon the \
             request."
        }
        _ => NO_REASON,
    }
}

#[cfg(test)]
mod tests {
    use protocol::steps::Report;

    use super::*;

    #[test]
    fn every_documented_reason_for_blocking_has_a_remedy() {
        let contract = include_str!("../../../sdk/docs/contract.md");
        let (_, table) = contract.split_once("| `reason` | The attempt was blocked").unwrap();
        let rows = table.lines().skip(2).map_while(|row| row.split('|').nth(1));
        let reasons = Vec::from_iter(rows.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
        assert!(reasons.contains(&"unrepeatable"));

        for reason in reasons {
            let report = Report { reason: Some(reason.into()), ..Report::default() };
            let steps = Steps { report: Some(Box::new(report)), ..Steps::default() };
            assert_ne!(remedy(&steps, false), NO_REASON, "{reason}");
        }
    }
}
