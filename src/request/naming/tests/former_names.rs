//! Checks that the names of one operation lead to the same record, across policies.

use std::collections::BTreeSet;

use protocol::ReleaseEvidence;
use protocol::cause::Cause;
use protocol::command::{Grant, Verdict};
use protocol::lineage::Handover;
use protocol::naming::Qualifier;

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn operation(name: &str, path: &str, lines: &str) -> String {
    format!("[[operation]]\nname = '{name}'\nmatch = 'POST {path}'\n{lines}\n")
}

/// Claims a key. Returns its record and its grant, unless it gets none.
async fn begin(worker: &Worker, operation: &str, key: &str) -> Option<(RecordName, Grant)> {
    let located = worker.locate(operation, key).await.unwrap();
    let name = located.record.name.clone();
    match worker.submit(located).await.unwrap() {
        Outcome::Granted { grant, .. } => Some((name, grant)),
        _ => None,
    }
}

fn finish(worker: &Worker, (name, grant): (RecordName, Grant)) {
    let response =
        StoredResponse { status: 201, headers: vec![], body: StoredBody::Whole("{}".into()) };
    apply(worker, Command::Complete { name, grant, response });
}

/// Releases the key as an operator does, which leaves its record for the retry.
fn release(worker: &Worker, (name, grant): (RecordName, Grant)) {
    apply(worker, Command::Unknown { name: name.clone(), grant, cause: Cause::Reported });
    let resolution = Command::Resolve {
        name,
        fence: grant.fence,
        verdict: Verdict::Released(ReleaseEvidence::Operator),
        by: "ops".to_owned(),
        reason: "not paid".to_owned(),
        force: true,
        handover: Handover::SameKey,
    };
    let now = worker.backend.wall();
    worker.backend.with_shard(|shard| shard.apply(resolution, Some(Qualifier::KeepDetails), now));
}

/// A key that has run.
struct Execution {
    key: String,
    /// The name that its worker sent, and the record that it got.
    sent: &'static str,
    record: RecordName,
    /// The names that have denoted its operation since.
    names: BTreeSet<&'static str>,
}

impl Execution {
    async fn check(&mut self, worker: &Worker, history: &[&String]) {
        let current = |name: &str| worker.policy.current_name(name).into_owned();
        let operations = BTreeSet::from_iter(self.names.iter().map(|name| current(name)));
        self.names.extend(NAMES.into_iter().filter(|name| operations.contains(&current(name))));

        let Self { key, sent, record, names } = &*self;
        let own = worker.locate(sent, key).await.unwrap().record.name;
        assert_eq!(own, *record, "{key} by {sent} after {history:#?}");
        for name in names {
            let outcome = worker.claim(name, key).await;
            assert!(matches!(outcome, Outcome::Replay(_)), "{key} by {name} after {history:#?}");
        }
    }
}

/// Under each policy, runs one key by each name and another by all names.
async fn check_history(policies: &[&String]) {
    let mut worker = Worker::new(policies[0]);
    let mut executions = Vec::new();
    for (step, policy) in policies.iter().enumerate() {
        worker.apply(policy);
        for sent in NAMES {
            for key in [format!("{step} of {sent}"), format!("{step} of all")] {
                let Some(begun) = begin(&worker, sent, &key).await else { continue };
                let record = begun.0.clone();
                finish(&worker, begun);
                executions.push(Execution { key, sent, record, names: [sent].into() });
            }
        }

        for execution in &mut executions {
            execution.check(&worker, &policies[..=step]).await;
        }
    }
}

#[tokio::test]
async fn key_is_replayed_by_every_name_that_has_been_joined_to_its_own() {
    let policies = [
        operation("a", "/a", ""),
        operation("b", "/a", ""),
        operation("b", "/a", "former_names = ['a']"),
        operation("b", "/b", "former_names = ['a']\nscope = 'account'"),
        operation("c", "/c", "former_names = ['b']"),
        operation("a", "/a", "former_names = ['b', 'c']"),
    ];
    let is_exhaustive = std::env::var_os("EXHAUSTIVE").is_some_and(|value| value == "1");
    let (count, length) = (policies.len(), if is_exhaustive { 4 } else { 3 });

    for number in 0..count.pow(length) {
        let history = (0..length).map(|step| &policies[number / count.pow(step) % count]);
        check_history(&Vec::from_iter(history)).await;
    }
}

#[tokio::test]
async fn names_of_an_account_wide_key_replay_the_record_of_either() {
    let policy = |name, lines| {
        format!("[defaults]\nscope = 'account'\n{}", operation(name, &format!("/{name}"), lines))
    };
    let policies = [policy("a", ""), policy("b", ""), policy("b", "former_names = ['a']")];
    check_history(&[&policies[0], &policies[1], &policies[2], &policies[1]]).await;
}

#[tokio::test]
async fn released_record_gives_way_to_that_of_the_other_name() {
    for (before, [released, completed]) in
        [("a", ["a", "b"]), ("a", ["b", "a"]), ("b", ["a", "b"]), ("b", ["b", "a"])]
    {
        let mut worker = Worker::new(&operation(before, "/pay", ""));
        release(&worker, begin(&worker, released, "k").await.unwrap());
        finish(&worker, begin(&worker, completed, "k").await.unwrap());
        worker.apply(&operation("b", "/pay", "former_names = ['a']"));

        // An entry point repeats a claim that gets this error.
        let first = worker.submit(worker.locate(released, "k").await.unwrap()).await;
        assert_eq!(first.unwrap_err().code(), Code::ConfigMismatch, "{before} {released}");
        assert!(matches!(worker.claim(released, "k").await, Outcome::Replay(_)));
    }
}

#[tokio::test]
async fn names_that_were_never_joined_keep_their_own_keys() {
    let mut worker = Worker::new(&operation("a", "/a", ""));
    for sent in ["a", "c"] {
        finish(&worker, begin(&worker, sent, sent).await.unwrap());
    }
    worker.apply(&operation("b", "/b", "former_names = ['a']"));
    assert!(begin(&worker, "b", "c").await.is_some());
    assert!(begin(&worker, "c", "a").await.is_some());

    // Once the line is gone, the old name is an operation of its own again.
    worker.apply(&operation("b", "/b", ""));
    finish(&worker, begin(&worker, "a", "later").await.unwrap());
    worker.apply(&operation("b", "/b", "isolate = 'credential'"));
    assert!(begin(&worker, "b", "later").await.is_some());
}
