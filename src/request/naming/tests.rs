//! Checks which record decides a key after its policy has changed.

mod former_names;

use protocol::response::{StoredBody, StoredResponse};
use protocol::{Command, Millis, Outcome, RecordName};

use crate::problem::Code;
use crate::store::tests::Worker;

const PAY: &str = "[[operation]]\nmatch = 'POST /pay'\nname = 'pay'\nretention = '2d'\n";

fn pay_with(setting: &str) -> String {
    [PAY, setting].concat()
}

fn apply(worker: &Worker, command: Command) {
    let now = worker.backend.wall();
    worker.backend.with_shard(|it| it.apply(command, None, now));
}

/// Runs a new key to completion, and returns the name of its record.
async fn complete(worker: &Worker, key: &str) -> RecordName {
    let name = worker.locate("pay", key).await.unwrap().record.name;
    let Outcome::Granted { grant, .. } = worker.claim("pay", key).await else {
        panic!("{key} is not new");
    };
    let response =
        StoredResponse { status: 201, headers: vec![], body: StoredBody::Whole("{}".into()) };
    apply(worker, Command::Complete { name: name.clone(), grant, response });
    name
}

#[tokio::test]
async fn former_record_decides_its_key_and_no_other() {
    for (next, operation) in [
        (pay_with("scope = 'account'"), "pay"),
        (pay_with("isolate = 'credential'"), "pay"),
        (PAY.replace("'pay'", "'charge'"), "charge"),
    ] {
        let mut worker = Worker::new(PAY);
        let name = complete(&worker, "old").await;
        worker.apply(&next);
        let old = worker.locate(operation, "old").await.unwrap();
        assert!(old.is_former && old.record.name == name, "{next}");
        assert!(matches!(worker.submit(old).await, Ok(Outcome::Replay(_))), "{next}");
        assert!(!worker.locate(operation, "new").await.unwrap().is_former, "{next}");
        worker.identity.tenant = "b".into();
        assert!(matches!(worker.claim(operation, "old").await, Outcome::Granted { .. }), "{next}");
    }
}

#[tokio::test]
async fn caller_keeps_its_own_record_after_keys_are_merged() {
    let mut worker = Worker::new(&pay_with("isolate = 'credential'"));
    let own = complete(&worker, "k").await;
    worker.apply(PAY);
    worker.identity.credential = "two".into();
    assert_ne!(complete(&worker, "k").await, own);
    worker.identity.credential = "one".into();
    assert_eq!(worker.locate("pay", "k").await.unwrap().record.name, own);
}

#[tokio::test]
async fn keys_of_both_policies_replay_after_a_revert() {
    let mut worker = Worker::new(PAY);
    complete(&worker, "before").await;
    worker.apply(&pay_with("scope = 'account'"));
    complete(&worker, "between").await;
    worker.apply(PAY);
    for key in ["before", "between"] {
        assert!(matches!(worker.claim("pay", key).await, Outcome::Replay(_)), "{key}");
    }
}

#[tokio::test]
async fn former_name_is_never_granted_after_its_record_expires() {
    let mut worker = Worker::new(PAY);
    let name = complete(&worker, "k").await;
    worker.apply(&pay_with("scope = 'account'"));
    let located = worker.locate("pay", "k").await.unwrap();
    worker.backend.advance(Millis::from_secs(3 * 86_400));
    apply(&worker, Command::Expire { name: name.clone() });
    assert_eq!(worker.submit(located).await.unwrap_err().code(), Code::ConfigMismatch);
    assert_ne!(complete(&worker, "k").await, name);
}

#[tokio::test]
async fn failed_lookup_of_a_former_name_is_not_a_miss() {
    let mut worker = Worker::new(PAY);
    worker.backend.fail_reads();
    assert!(worker.locate("pay", "k").await.is_ok(), "one naming needs no lookup");
    worker.apply(&pay_with("scope = 'account'"));
    let error = worker.locate("pay", "k").await.err().unwrap();
    assert_eq!(error.code(), Code::ShardUnavailable);
}
