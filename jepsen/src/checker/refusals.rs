//! Checks that rejections are justified. `key-in-progress` requires another possible holder, a
//! pending lookup or a recent outage, and `key-reused` requires an earlier request with a different
//! body. No request receives the outcome of a different body.

use std::collections::BTreeMap;

use super::{Case, Done, Finding, SKEW_US};
use crate::client::Certainty;
use crate::operation::{Name, Verb};
use crate::policy::{LEASE_MS, LOOKED_UP, MAX_EXECUTION_MS, retention_ms};

/// Permitted staleness of `key-in-progress`, which a follower can serve, in microseconds.
const STALE_US: u64 = 2_000_000;

/// How long a call with an unknown outcome may hold its key, in microseconds: the five-second claim
/// timeout, the execution and one more lease.
const HOLD_US: u64 = (5000 + MAX_EXECUTION_MS + LEASE_MS) * 1000 + 2 * SKEW_US;

/// How long after an outage a holder is awaited, in microseconds, with time for the recovery.
const GRACE_US: u64 = 20_000_000;

/// Checks a run.
pub fn check(case: &Case) -> Finding {
    let mut finding = Finding::new("refusals");
    for (name, calls) in case.by_name() {
        for done in calls.iter().filter(|done| done.is_claiming()) {
            let reason = match done.answer.code.as_str() {
                "key-in-progress" => {
                    calls.iter().any(|it| may_hold(it, done, &calls))
                        || awaits_lookup(name, done, &calls)
                        || awaits_holder(case, done, &calls)
                }
                "key-reused" => calls.iter().any(|it| is_another_request(it, done, name)),
                _ => true,
            };
            if !reason {
                let code = &done.answer.code;
                finding
                    .violated(format!("{name}: call {} returned an unjustified {code}", done.id));
            }
        }
    }
    another_body(case, &mut finding);
    finding
}

/// Whether `other` may have held the key when `done` was rejected.
fn may_hold(other: &Done, done: &Done, calls: &[&Done]) -> bool {
    if other.id == done.id || !other.is_claiming() || other.invoked >= done.returned {
        return false;
    }
    let refused = ["key-in-progress", "key-reused", "outcome-indeterminate"];
    let responded = refused.contains(&other.answer.code.as_str()) || other.answer.replayed;
    if responded && !other.may_have_been_granted_unheard() {
        return false;
    }
    let until = match &other.call.verb {
        // The outcome is stored before the response is sent.
        Verb::Post { .. } if other.tells_outcome() => other.returned,
        Verb::Claim { .. } if other.answer.status == 201 => {
            grant_end(other.answer.fence, calls).unwrap_or(u64::MAX).min(other.returned + HOLD_US)
        }
        _ => other.invoked + HOLD_US,
    };
    until + STALE_US >= done.invoked
}

/// Whether the reconciler may still have been looking up a lost request when `done` was rejected.
fn awaits_lookup(name: &Name, done: &Done, calls: &[&Done]) -> bool {
    let is_lost = |it: &&Done| it.answer.code == "outcome-unknown" && it.invoked < done.returned;
    let is_decided = |it: &&Done| it.tells_outcome() && it.returned + STALE_US < done.invoked;
    LOOKED_UP.contains(&name.operation.as_str())
        && calls.iter().any(is_lost)
        && !calls.iter().any(is_decided)
}

/// Whether an outage may have kept an earlier holder from reporting when `done` was rejected.
fn awaits_holder(case: &Case, done: &Done, calls: &[&Done]) -> bool {
    let is_earlier = |it: &Done| it.id != done.id && it.invoked < done.returned;
    let shows_outage = |it: &Done| {
        let has_failed = it.answer.is_unavailable() || it.returned > it.invoked + STALE_US;
        has_failed && it.returned.saturating_add(GRACE_US) >= done.invoked
    };
    let is_decided = |it: &&Done| it.tells_outcome() && it.returned + STALE_US < done.invoked;

    calls.iter().any(|it| is_earlier(it) && it.is_claiming())
        && !calls.iter().any(is_decided)
        && case.calls.iter().any(|it| it.invoked < done.returned && shows_outage(it))
}

/// When the holder of `fence` successfully ended its grant.
fn grant_end(fence: u64, calls: &[&Done]) -> Option<u64> {
    let ends = calls.iter().filter(|done| match done.call.verb {
        Verb::Complete { fence: own, .. }
        | Verb::Release { fence: own }
        | Verb::Unknown { fence: own } => own == fence && done.end == Certainty::Ok,
        _ => false,
    });
    ends.map(|done| done.returned).min()
}

/// Whether `other` may have bound the key to a different body before `done`.
fn is_another_request(other: &Done, done: &Done, name: &Name) -> bool {
    let kept_us = retention_ms(&name.operation).map(|kept_ms| kept_ms * 1000 + SKEW_US);
    // Retention starts at completion, which may be late.
    let until = kept_us.map_or(u64::MAX, |kept| other.returned.saturating_add(kept + HOLD_US));
    other.is_claiming()
        && other.invoked < done.returned
        && other.call.verb.variant() != done.call.verb.variant()
        && until >= done.invoked
}

/// Checks that no request receives the outcome of a different body.
fn another_body(case: &Case, finding: &mut Finding) {
    let calls: BTreeMap<u64, &Done> = case.calls.iter().map(|done| (done.id, done)).collect();
    let mut bodies: BTreeMap<&str, u32> = BTreeMap::new();
    for execution in &case.executions {
        let variant = calls.get(&execution.call).and_then(|done| done.call.verb.variant());
        bodies.extend(variant.map(|variant| (execution.nonce.as_str(), variant)));
    }
    for done in &case.calls {
        let body = bodies.get(done.answer.nonce.as_str());
        if let (Some(own), Some(body)) = (done.call.verb.variant(), body)
            && own != *body
        {
            let (id, nonce) = (done.id, &done.answer.nonce);
            finding
                .violated(format!("call {id} returned {nonce}, the outcome of a different body"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;
    use crate::operation::Behavior;

    fn in_progress() -> (Certainty, crate::operation::Answer) {
        refused(409, "key-in-progress")
    }

    #[test]
    fn refusals_with_a_reason_are_accepted() {
        let name = name("orders", "k");
        let case = Case::default()
            .call(&name, post(0), (0, 3 * S), outcome("n1"))
            .call(&name, post(0), (S, 2 * S), in_progress())
            .call(&name, post(1), (S, 2 * S), refused(422, "key-reused"))
            .call(&name, post(0), (4 * S, 5 * S), in_progress());
        assert!(check(&case).is_clean(), "the last is up to two seconds old");
    }

    #[test]
    fn in_progress_is_rejected_for_an_unheld_key() {
        let name = name("orders", "k");
        let alone = Case::default().call(&name, post(0), (0, S), in_progress());
        assert_eq!(check(&alone).violations.len(), 1);
        let done_before = Case::default().call(&name, post(0), (0, S), outcome("n1")).call(
            &name,
            post(0),
            (4 * S, 5 * S),
            in_progress(),
        );
        assert_eq!(check(&done_before).violations.len(), 1);
    }

    #[test]
    fn a_request_justifies_in_progress_until_takeover() {
        let name = name("again", "k");
        let (end, response) = outcome("n2");
        let taken_over = (end, crate::operation::Answer { replayed: true, ..response });
        let case = |took: u64| {
            Case::default().call(&name, post(0), (0, took), taken_over.clone()).call(
                &name,
                post(0),
                (S / 100, S / 50),
                in_progress(),
            )
        };
        assert!(check(&case(4 * S)).is_clean());
        assert_eq!(check(&case(S / 30)).violations.len(), 1, "it was a replay at once");
    }

    #[test]
    fn a_grant_justifies_in_progress_until_released() {
        let name = name("claims", "k");
        let case = |at: u64| {
            Case::default()
                .call(&name, claim("a", 0), (0, S), granted(1))
                .call(&name, Verb::Release { fence: 1 }, (S, 2 * S), success("released"))
                .call(&name, claim("b", 0), (at, at + S), in_progress())
        };
        assert!(check(&case(S)).is_clean());
        assert_eq!(check(&case(5 * S)).violations.len(), 1);
    }

    #[test]
    fn a_lookup_justifies_in_progress_until_the_key_has_an_outcome() {
        let case = |name: &Name| {
            Case::default().call(name, post(0), (0, S), refused(502, "outcome-unknown")).call(
                name,
                post(0),
                (90 * S, 91 * S),
                in_progress(),
            )
        };
        let reconciled = name("reconciled", "k");
        assert!(check(&case(&reconciled)).is_clean());
        assert_eq!(check(&case(&name("orders", "k"))).violations.len(), 1);
        let decided = case(&reconciled).call(&reconciled, post(0), (2 * S, 3 * S), outcome("n1"));
        assert_eq!(check(&decided).violations.len(), 1);
    }

    #[test]
    fn an_outage_justifies_in_progress_for_a_bounded_time() {
        let name = name("orders", "k");
        let case = |at: u64| {
            Case::default().call(&name, post(0), (0, 60 * S), lost()).call(
                &name,
                post(0),
                (at, at + S),
                in_progress(),
            )
        };
        assert!(check(&case(70 * S)).is_clean());
        assert_eq!(check(&case(90 * S)).violations.len(), 1);
    }

    #[test]
    fn reused_is_rejected_when_all_bodies_are_equal() {
        let name = name("orders", "k");
        let case = Case::default().call(&name, post(0), (0, S), outcome("n1")).call(
            &name,
            post(0),
            (2 * S, 3 * S),
            refused(422, "key-reused"),
        );
        assert_eq!(check(&case).violations.len(), 1);
    }

    #[test]
    fn the_outcome_of_another_body_is_rejected() {
        let name = name("orders", "k");
        let case = Case::default()
            .call(&name, post(0), (0, S), outcome("n1"))
            .call(&name, post(1), (2 * S, 3 * S), outcome("n1"))
            .executed_for(1, 1, 1, "n1", Behavior::After(0));
        assert_eq!(check(&case).violations.len(), 1);
    }
}
