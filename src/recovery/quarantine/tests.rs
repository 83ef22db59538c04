//! Checks what a restored cluster does with keys that its backup lacks.

mod renames;

use std::sync::Arc;

use cluster::meta::{EndedScope, QuarantineEnd};
use protocol::{Outcome, machine};

use super::endings::AUTHOR;
use super::*;
use crate::store::tests::Worker;

const POLICY: &str = r#"
[defaults]
retention = "7d"
[[operation]]
match = "POST /plain"
name = "plain"
[[operation]]
match = "POST /resumed"
name = "resumed"
on_unknown = "resume"
journal = "always"
[[operation]]
match = "POST /repeated"
name = "repeated"
on_unknown = "takeover"
downstream = [{ idempotent = true, retention = "24h" }]
[[operation]]
match = "POST /found"
name = "found"
forward = { key = "scoped" }
[operation.reconcile]
url = "http://api.test/payments/{upstream_key}"
found = { "/id" = { exists = true } }
not_found_status = [404]
release_after = "2m"
max_age = "12h"
"#;

const OPERATIONS: [&str; 4] = ["plain", "resumed", "repeated", "found"];
const HOUR: Millis = Millis::from_secs(3600);

/// A cluster that was restored just now, and the time of its backup.
fn restored() -> (Worker, Timestamp) {
    let worker = Worker::new(POLICY);
    let now = worker.backend.wall();
    worker.backend.with_shard(|shard| {
        shard.machine.epoch = 1;
        shard.machine.quarantine = Some(machine::Quarantine { known_until: now, open: true });
        let quarantine = Quarantine { epoch: 1, backup_at: now, since: now, ended: None };
        shard.quarantine = Some((quarantine, Vec::new()));
    });
    (worker, now)
}

fn end(worker: &Worker, by: &str, tenant: Option<&str>, operation: &str) {
    let end = QuarantineEnd { at: worker.backend.wall(), by: by.into(), reason: String::new() };
    let scope = EndedScope::new(1, tenant.map(Into::into), Some(operation.into()), end);
    worker.backend.with_shard(|it| it.quarantine.as_mut().unwrap().1.push(scope));
}

async fn verdict(worker: &Worker, operation: &str, key: &str) -> &'static str {
    let mut outcome = worker.claim(operation, key).await;
    if outcome == Outcome::Superseded {
        // That claim has freed a held key, and every entry point then sends another.
        outcome = worker.claim(operation, key).await;
    }
    match outcome {
        Outcome::Granted { .. } => "runs",
        Outcome::InProgress { .. } => "waits",
        Outcome::Indeterminate => "blocked",
        other => panic!("{other:?}"),
    }
}

/// The verdict on a new key of each operation, which its outlook must have predicted.
async fn verdicts(worker: &Worker, backup_at: Timestamp, key: &str) -> Vec<&'static str> {
    let outlooks = Outlook::remaining(&worker.backend.store(), &worker.policy, "a", backup_at);
    let mut verdicts = Vec::new();
    for operation in OPERATIONS {
        let verdict = verdict(worker, operation, key).await;
        let outlook = outlooks.iter().find(|it| it.operation == operation).unwrap();
        assert_eq!(outlook.is_blocked(), verdict == "blocked", "{operation}");
        verdicts.push(verdict);
    }
    verdicts
}

#[tokio::test]
async fn unknown_key_is_blocked_once_nothing_remembers_the_lost_requests() {
    let (worker, at) = restored();
    assert_eq!(verdicts(&worker, at, "1").await, ["blocked", "runs", "runs", "waits"]);
    worker.backend.advance(HOUR.times(13));
    assert_eq!(verdicts(&worker, at, "2").await, ["blocked", "runs", "runs", "blocked"]);
    worker.backend.advance(HOUR.times(12));
    assert_eq!(verdicts(&worker, at, "3").await, ["blocked", "runs", "blocked", "blocked"]);
}

#[tokio::test]
async fn unreadable_earlier_policy_blocks_every_operation() {
    let (mut worker, at) = restored();
    Arc::get_mut(&mut worker.policy).unwrap().precedents.add_unknown();
    for operation in OPERATIONS {
        assert_ne!(verdict(&worker, operation, "k").await, "runs", "{operation}");
    }
    let outlooks = Outlook::remaining(&worker.backend.store(), &worker.policy, "a", at);
    assert_eq!(outlooks.iter().filter(|it| it.is_blocked()).count(), OPERATIONS.len() + 1);
}

#[tokio::test]
async fn only_an_operator_frees_a_held_key_and_only_if_no_lookup_will() {
    for (by, operation, held) in
        [("ada", "plain", "runs"), (AUTHOR, "plain", "blocked"), ("ada", "found", "waits")]
    {
        let (worker, _) = restored();
        assert_ne!(verdict(&worker, operation, "held").await, "runs");
        end(&worker, by, None, operation);
        assert_eq!(verdict(&worker, operation, "held").await, held, "{by} {operation}");
        assert_eq!(verdict(&worker, operation, "new").await, "runs", "{by} {operation}");
    }
}

#[tokio::test]
async fn ending_covers_only_its_tenant_and_operation() {
    let (mut worker, _) = restored();
    end(&worker, "ada", Some("a"), "plain");
    assert_eq!(verdict(&worker, "plain", "k").await, "runs");
    assert_eq!(verdict(&worker, "found", "k").await, "waits");
    worker.identity.tenant = "b".into();
    assert_eq!(verdict(&worker, "plain", "k").await, "blocked");
}
