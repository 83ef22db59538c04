//! A generated table: every record that a few events can produce, under every operation and at
//! several ages. In each row, [`next`] must predict what [`decide`] does.

mod shard;

use std::collections::{BTreeSet, HashSet};

use self::shard::{Event, Setting, Shard};
use super::*;
use crate::command::Outcome;

/// The most events that follow a record's first claim.
const DEPTH: usize = 3;

/// Within the lease, between attempts, in the queue, near the end of the takeover period, and
/// beyond `resume_for` and `max_age`.
const WAITS_IN_SECONDS: [u64; 5] = [0, 11, 130, 520, 4000];

/// Every shard that some sequence of events leads to, once for each distinct record.
fn reachable_shards() -> Vec<Shard> {
    let mut all = Vec::from_iter(Setting::ALL.map(Shard::with_first_claim));
    all.extend(Setting::ALL.map(Shard::with_first_claim_after_restore));

    let mut seen = HashSet::new();
    let mut expanded = 0;
    for _ in 0..DEPTH {
        let frontier = expanded..all.len();
        expanded = all.len();
        for position in frontier {
            for event in Event::ALL {
                let shard = all[position].clone().after(*event);
                if shard.record != all[position].record && seen.insert(shard.record.clone()) {
                    all.push(shard);
                }
            }
        }
    }
    all
}

/// Every operation that a later policy may give a record of `shard`.
fn operations(shard: &Shard) -> Vec<Operation> {
    let mut operations = Vec::new();
    for setting in [Setting::FailClosed, Setting::Resume, Setting::ResumeFor] {
        let usual = shard.operation(setting);
        let with_lookup = Operation { lookup_max_age: Some(Millis::from_secs(600)), ..usual };
        operations.extend([usual, with_lookup]);
        if usual.resumes {
            operations.push(Operation { has_journal: None, ..usual });
            operations.push(Operation { has_journal: Some(false), ..with_lookup });
        } else {
            operations.push(Operation { lease: Millis::from_secs(60), ..usual });
        }
    }
    operations.push(Operation { is_rerouted: true, ..shard.operation(shard.setting) });
    if shard.epoch == 0 {
        return operations;
    }

    let after_restore = |operation: Operation| {
        let Operation { epoch, lookup_max_age, .. } = operation;
        let hold = QuarantineRule::HoldUntilDecided { restored_at: shard.now, lookup_max_age };
        let ended = QuarantineRule::ExemptUnlessHeld { epoch, lookup_max_age };
        [
            Operation { quarantine: Some(hold), ..operation },
            Operation { quarantine: Some(hold), spans_restore: true, ..operation },
            Operation { quarantine: Some(ended), ..operation },
            Operation { quarantine: Some(QuarantineRule::Exempt { epoch }), ..operation },
        ]
    };
    operations.into_iter().flat_map(after_restore).collect()
}

/// Checks one row of the table, and returns its reason.
fn check(shard: &Shard, operation: &Operation) -> Option<Reason> {
    use RecordStatus::{Claimable, Claimed, Indeterminate};

    let record = shard.record.as_ref()?;
    let Some(next) = next(record, operation, shard.now) else {
        let status = standing(shard.now, Some(record));
        assert!(!matches!(status, Claimed | Claimable | Indeterminate), "no actor: {shard:#?}");
        return None;
    };
    let row = || format!("{next:?}\n{operation:?}\n{shard:?}");

    let retry = match shard.clone().retry(operation) {
        Outcome::Granted { .. } => Retry::Granted,
        Outcome::InProgress { .. } => Retry::Later,
        Outcome::Indeterminate => Retry::Refused,
        other => panic!("{other:?}: {}", row()),
    };
    assert_eq!(next.retry, retry, "{}", row());

    let is_resent = || matches!(shard.clone().resend(operation), Outcome::Granted { .. });
    let can_act = match next.actor() {
        Actor::Attempt => next.at > Some(shard.now),
        Actor::Gateway => record.is_listed_or_due(shard.now) && !next.allows_lookup && is_resent(),
        Actor::Reconciler => next.allows_lookup,
        Actor::Client => retry != Retry::Refused || next.reason == Reason::Rejected,
        // A person is never called for a request that a retry may simply wait for.
        Actor::Operator => {
            retry == Retry::Refused
                || matches!(next.reason, Reason::NotResent(_) | Reason::TimeoutName)
        }
        Actor::Nobody => {
            retry == Retry::Refused && next.at > Some(shard.now) && record.due_at().is_some()
        }
    };
    assert!(can_act, "{}", row());
    if operation.stores_requests && next.resend_at.is_none() {
        assert!(!is_resent(), "{}", row());
    }
    Some(next.reason)
}

impl Record {
    /// Whether gateways find the record, at the latest once its leader has ended its lease.
    fn is_listed_or_due(&self, now: Timestamp) -> bool {
        self.awaits_attempt() || self.due_at().is_some_and(|due_at| due_at <= now)
    }
}

#[test]
fn every_unfinished_record_has_an_actor_that_agrees_with_decide() {
    let mut reasons = BTreeSet::new();
    for shard in reachable_shards() {
        for seconds in WAITS_IN_SECONDS {
            let shard = Shard { now: shard.now.plus(Millis::from_secs(seconds)), ..shard.clone() };
            for operation in operations(&shard) {
                reasons.extend(check(&shard, &operation).map(Reason::name));
            }
        }
    }

    // The manual's table has exactly the reasons that occur.
    let page = include_str!("../../../docs/journal/unfinished.md");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let cells =
        rows.map(|row| Vec::from_iter(row.split('|').map(|cell| cell.trim_matches([' ', '`']))));
    assert_eq!(reasons, cells.map(|cells| cells[2]).collect());
}

#[test]
fn requests_that_look_alike_in_the_queue_have_different_actors() {
    let reason = |first: Setting, event: Event, change: fn(&mut Operation)| {
        let shard = Shard::with_first_claim(first).after(Event::Fails).after(event);
        let mut operation = shard.operation(first);
        change(&mut operation);
        assert!(shard.generation().is_some_and(Generation::is_resumable));
        check(&shard, &operation).map(|reason| (reason.actor(), reason.name())).unwrap()
    };
    let queued = Event::Waits(130);
    let revoked = Event::Postponed(Obstacle::CredentialRejected);

    assert_eq!(reason(Setting::Resume, queued, |_| {}), (Actor::Client, "retry"));
    assert_eq!(reason(Setting::ResumeFor, queued, |_| {}), (Actor::Gateway, "resend"));
    assert_eq!(
        reason(Setting::ResumeFor, revoked, |_| {}),
        (Actor::Operator, "credential_rejected")
    );
    assert_eq!(
        reason(Setting::ResumeFor, queued, |operation| operation.stores_requests = false),
        (Actor::Operator, "setting_removed")
    );
    assert_eq!(
        reason(Setting::Resume, queued, |operation| operation.resumes = false),
        (Actor::Operator, "resume_removed")
    );
    assert_eq!(
        reason(Setting::Resume, queued, |operation| operation.has_journal = Some(false)),
        (Actor::Operator, "journal_missing")
    );
}

#[test]
fn timeout_by_name_calls_an_operator_while_attempts_go_on() {
    for (setting, usual) in [(Setting::Resume, Reason::Retry), (Setting::ResumeFor, Reason::Resend)]
    {
        let next_of = |shard: &Shard| {
            next(shard.record.as_ref().unwrap(), &shard.operation(setting), shard.now).unwrap()
        };
        let failed = Shard::with_first_claim(setting).after(Event::Fails);
        let doubtful = Shard::with_first_claim(setting).after(Event::TimesOutByName);

        assert_eq!(next_of(&doubtful).actor(), Actor::Operator);
        assert_eq!(next_of(&doubtful), Next { reason: Reason::TimeoutName, ..next_of(&failed) });
        assert_eq!(next_of(&doubtful.after(Event::Retried).after(Event::Fails)).reason, usual);
    }
}
