//! Multi-node tests in one process, with real logs, record stores and sockets.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test that cannot go on has failed, and says so"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cluster::meta::{PolicyDocument, PolicyTerms};
use cluster::{Client, Quota, Readiness, ReplicaStatus, SubmitError};
use protocol::command::{Claim, Grant};
use protocol::record::{OnUnknown, RecordPolicy, Retention, State};
use protocol::response::StoredBody;
use protocol::{
    Command, CommandOutput, Fingerprint, HolderId, IdempotencyKey, Millis, Outcome, Record,
    RecordName, Scope, ShardPosition, StoredResponse, Token,
};

#[path = "nodes/large_policy.rs"]
mod large_policy;
#[path = "nodes/leadership.rs"]
mod leadership;
#[path = "nodes/members.rs"]
mod members;
#[path = "nodes/metadata.rs"]
mod metadata;
#[path = "nodes/object_backup.rs"]
mod object_backup;
#[path = "nodes/overload.rs"]
mod overload;
#[path = "nodes/quota.rs"]
mod quota;
#[path = "nodes/remote.rs"]
mod remote;
#[path = "nodes/restore.rs"]
mod restore;
#[path = "nodes/running.rs"]
mod running;
#[path = "nodes/search.rs"]
mod search;
#[path = "nodes/volume.rs"]
mod volume;

use self::running::Cluster;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A policy that contains only quotas.
fn policy(quotas: BTreeMap<String, Quota>) -> PolicyDocument {
    let terms = PolicyTerms { quotas, ..PolicyTerms::default() };
    PolicyDocument { author: "test".to_owned(), terms, ..PolicyDocument::default() }
}

/// A node's replica of the first shard.
fn replica(node: &Client) -> ReplicaStatus {
    node.status().shards[0].replica.expect("a node has replicas")
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < TIMEOUT, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn name(key: &str) -> RecordName {
    let scope = Scope {
        tenant: "acme".to_owned(),
        home: None,
        sub_account: vec![],
        credential: None,
        operation: Some("orders".to_owned()),
    };
    RecordName::new(&scope, &IdempotencyKey::from_text(key, 255).unwrap())
}

fn claim(node: &Client, key: &str, attempt: &str) -> Command {
    claim_as(node.seen(&name(key)).expect("the clock is trusted"), key, attempt)
}

fn claim_as(seen: ShardPosition, key: &str, attempt: &str) -> Command {
    let name = name(key);
    Command::Claim(Claim {
        naming: 0,
        operation: None,
        seen,
        name,
        holder: HolderId::of(b"test", attempt.as_bytes()),
        print: Fingerprint { version: 1, digest: [7; 32] }.into(),
        lease: Millis::from_secs(10),
        terms: RecordPolicy {
            retention: Retention::For(Millis::from_secs(86_400)),
            on_unknown: OnUnknown::FailClosed,
            max_execution: Millis::from_secs(60),
            expires_unknown: false,
        },
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: false,
        caller_tag_bytes: 0,
        lookup_max_age: None,
        journal: None,
        token: Token::new(rand::random()),
    })
}

/// Submits a command with retries. Every command is safe to retry after an indefinite error.
async fn submit(node: &Client, command: Command) -> CommandOutput {
    let begin = Instant::now();
    loop {
        match node.submit(command.clone(), Instant::now() + TIMEOUT).await {
            Ok(decided) => return decided,
            Err(error) => assert!(begin.elapsed() < TIMEOUT, "{error}"),
        }
    }
}

async fn granted(node: &Client, key: &str) -> Grant {
    match submit(node, claim(node, key, "one")).await.outcome {
        Outcome::Granted { grant, .. } => grant,
        other => panic!("{key}: {other:?}"),
    }
}

fn response(body: Vec<u8>) -> StoredResponse {
    StoredResponse { status: 201, headers: vec![], body: StoredBody::Whole(body.into()) }
}

async fn complete(node: &Client, key: &str, body: Vec<u8>) {
    let grant = granted(node, key).await;
    let command = Command::Complete { name: name(key), grant, response: response(body) };
    assert_eq!(submit(node, command).await.outcome, Outcome::Completed);
}

async fn body_of(node: &Client, key: &str) -> Vec<u8> {
    let found = node.read(&name(key), Instant::now() + TIMEOUT).await.unwrap();
    match found.record {
        Some(Record::Live(generation)) => match generation.state {
            State::Done { revisions, .. } => match revisions[0].response.body.clone() {
                StoredBody::Whole(body) => body.into(),
                _ => panic!("{key}: the body was kept"),
            },
            other => panic!("{key}: {other:?}"),
        },
        other => panic!("{key}: {other:?}"),
    }
}

/// A name too long for the record store must not enter the log, even if the caller skips
/// validation.
#[tokio::test]
async fn a_name_that_is_too_long_is_refused_before_anything_is_proposed() {
    let cluster = Cluster::started(3, 2).await;
    let long = RecordName::from_bytes(vec![b'a'; 70_000]);
    let deadline = || Instant::now() + TIMEOUT;
    for node in 0..3 {
        let node = cluster.node(node);
        let expire = Command::Expire { name: long.clone() };
        assert_eq!(node.submit(expire, deadline()).await, Err(SubmitError::NameTooLong));
        assert_eq!(node.read(&long, deadline()).await, Err(SubmitError::NameTooLong));
    }
    complete(cluster.node(0), "short", b"x".to_vec()).await;
}

#[tokio::test]
async fn claim_that_would_outlive_a_tombstone_is_refused() {
    let cluster = Cluster::started(1, 1).await;
    let node = cluster.node(0);
    let mut seen = node.seen(&name("early")).unwrap();
    seen.time = seen.time.plus(Millis::from_secs(3600));
    // The router retries this refusal, and its last try may cross the deadline.
    let (mut reply, until) = (Err(SubmitError::TimedOut), Instant::now() + TIMEOUT);
    while matches!(reply, Err(SubmitError::TimedOut | SubmitError::Expired))
        && Instant::now() < until
    {
        let deadline = Instant::now() + TIMEOUT / 20;
        reply = node.submit(claim_as(seen, "early", "one"), deadline).await;
    }
    assert_eq!(reply, Err(SubmitError::ClockNotTrusted));
    granted(node, "early").await;
}

#[tokio::test]
async fn one_node_alone_decides_and_remembers_after_a_restart() {
    let mut cluster = Cluster::started(1, 4).await;
    for number in 0..20 {
        complete(cluster.node(0), &format!("key-{number}"), vec![number; 10]).await;
    }
    cluster.stop(0).await;
    cluster.start(0).await.unwrap();
    cluster.ready().await;
    for number in 0..20 {
        assert_eq!(body_of(cluster.node(0), &format!("key-{number}")).await, vec![number; 10]);
    }
}

/// It may have replicated entries that it never synced. In the same term, it would reuse their IDs
/// for different entries.
#[tokio::test]
async fn a_leader_that_comes_back_does_not_go_on_in_its_old_term() {
    let mut cluster = Cluster::started(1, 1).await;
    let term = |cluster: &Cluster| replica(cluster.node(0)).term;
    let before = term(&cluster);
    cluster.stop(0).await;
    cluster.start(0).await.unwrap();
    cluster.ready().await;
    assert!(term(&cluster) > before, "it leads in term {before} again");
}

#[tokio::test]
async fn every_node_gives_the_same_verdict() {
    let cluster = Cluster::started(3, 16).await;
    for number in 0..30_usize {
        let key = format!("key-{number}");
        let grant = granted(cluster.node(number % 3), &key).await;
        for node in 0..3 {
            let node = cluster.node(node);
            let outcome = submit(node, claim(node, &key, "two")).await.outcome;
            assert!(matches!(outcome, Outcome::InProgress { .. }), "{outcome:?}");
            match submit(node, claim(node, &key, "one")).await.outcome {
                Outcome::Granted { grant: again, .. } => assert_eq!(again, grant),
                other => panic!("the same attempt gets its grant again: {other:?}"),
            }
        }
    }
}

/// The node's response to a claim from its local replica, if any.
fn said_here(node: &Client, key: &str, fingerprint: u8) -> Option<Outcome> {
    let Command::Claim(mut claim) = claim(node, key, "two") else { unreachable!() };
    claim.print.fingerprint.digest = [fingerprint; 32];
    node.answer_applied(&claim).map(|decided| decided.outcome)
}

fn replays_here(node: &Client, key: &str) -> bool {
    matches!(said_here(node, key, 7), Some(Outcome::Replay(_)))
}

#[tokio::test]
async fn every_node_replays_locally_while_in_contact_with_a_majority() {
    let mut cluster = Cluster::started(3, 4).await;
    for number in 0..8_u8 {
        complete(cluster.node(0), &format!("key-{number}"), vec![number]).await;
    }
    granted(cluster.node(0), "running").await;
    for node in 0..3 {
        let node = cluster.node(node);
        for number in 0..8_u8 {
            let key = format!("key-{number}");
            until("the node replays by itself", || replays_here(node, &key)).await;
            let other = said_here(node, &key, 8);
            assert!(matches!(other, Some(Outcome::Reused { .. })), "{other:?}");
        }
        // Only final outcomes may be served without the log.
        assert_eq!(said_here(node, "running", 7), None);
        assert_eq!(said_here(node, "running", 8), None);
        assert_eq!(said_here(node, "unknown", 7), None);
    }
    cluster.stop(1).await;
    cluster.stop(2).await;
    let alone = cluster.node(0);
    until("the last node is silent", || !replays_here(alone, "key-0")).await;
    cluster.start(1).await.unwrap();
    let alone = cluster.node(0);
    until("a majority is heard again", || replays_here(alone, "key-0")).await;
}

#[tokio::test]
async fn forgotten_record_is_never_replayed() {
    let cluster = Cluster::started(3, 1).await;
    complete(cluster.node(0), "key", b"old".to_vec()).await;
    for node in 0..3 {
        until("the node replays by itself", || replays_here(cluster.node(node), "key")).await;
    }
    let found = cluster.node(0).read(&name("key"), Instant::now() + TIMEOUT).await.unwrap();
    let Some(Record::Live(generation)) = found.record else { panic!("the record is there") };
    let forget = Command::Forget { name: name("key"), fence: generation.fence };
    let forgotten = submit(cluster.node(1), forget).await.outcome;
    assert!(matches!(forgotten, Outcome::Forgotten { .. }), "{forgotten:?}");
    for node in 0..3 {
        assert!(!replays_here(cluster.node(node), "key"), "told after it was forgotten");
    }
    let begin = Instant::now();
    loop {
        let node = cluster.node(2);
        match submit(node, claim(node, "key", "new")).await.outcome {
            Outcome::Granted { .. } => break,
            Outcome::Forgetting { .. } | Outcome::Superseded => {}
            other => panic!("a forgotten outcome is told: {other:?}"),
        }
        assert!(begin.elapsed() < TIMEOUT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for node in 0..3 {
        assert!(!replays_here(cluster.node(node), "key"));
    }
}

#[tokio::test]
async fn when_the_leader_stops_the_others_go_on() {
    let mut cluster = Cluster::started(3, 8).await;
    for number in 0..20 {
        complete(cluster.node(number % 3), &format!("key-{number}"), vec![1]).await;
    }
    let leaders: BTreeSet<_> =
        cluster.node(0).status().shards.iter().filter_map(|shard| shard.leader).collect();
    let leader = leaders.first().expect("a ready node knows leaders").0 as usize - 1;
    cluster.stop(leader).await;
    let other = (leader + 1) % 3;
    for number in 0..20 {
        assert_eq!(body_of(cluster.node(other), &format!("key-{number}")).await, [1]);
    }
    complete(cluster.node(other), "after", vec![2]).await;
    cluster.start(leader).await.unwrap();
    cluster.ready().await;
    assert_eq!(body_of(cluster.node(leader), "after").await, [2]);
}

/// Enough entries and bytes to purge the log past a stopped node's position.
const AWAY_ENTRIES: usize = 700;
const AWAY_BYTES: usize = 16 << 10;

#[tokio::test]
async fn a_node_that_was_away_for_longer_than_the_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::started(3, 1).await;
    complete(cluster.node(0), "before", vec![1]).await;
    cluster.stop(2).await;
    for number in 0..AWAY_ENTRIES / 2 {
        complete(cluster.node(0), &format!("key-{number}"), vec![9; AWAY_BYTES]).await;
    }
    let last = replica(cluster.node(0)).last_index;
    // Wait for a checkpoint to purge the log, so that the stopped node needs a snapshot.
    until("the log was purged", || replica(cluster.node(0)).purged_index > 2).await;
    until("the log was purged", || replica(cluster.node(1)).purged_index > 2).await;
    // A restart discards the log that the leader has archived for it.
    for index in [0, 1] {
        cluster.stop(index).await;
        cluster.start(index).await.unwrap();
    }
    cluster.start(2).await.unwrap();
    until("the node caught up", || replica(cluster.node(2)).applied_index >= last).await;
    assert!(cluster.has_installed_snapshot(2));

    // With another node down, every quorum needs the node that caught up.
    cluster.stop(0).await;
    for number in [0, 1, AWAY_ENTRIES / 2 - 1] {
        let body = body_of(cluster.node(2), &format!("key-{number}")).await;
        assert_eq!(body, vec![9; AWAY_BYTES]);
    }
    assert_eq!(body_of(cluster.node(2), "before").await, [1]);
    complete(cluster.node(2), "after", vec![3]).await;
}

#[tokio::test]
async fn without_a_majority_nothing_is_decided() {
    let mut cluster = Cluster::started(3, 2).await;
    complete(cluster.node(0), "before", vec![1]).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let node = cluster.node(0);
    until("the node notices", || node.readiness() != Readiness::Ready).await;
    let claim = claim(node, "alone", "one");
    let decided = node.submit(claim, Instant::now() + Duration::from_secs(2)).await;
    assert!(decided.is_err(), "{decided:?}");
    cluster.start(1).await.unwrap();
    cluster.ready().await;
    assert_eq!(body_of(cluster.node(1), "before").await, [1]);
}

#[tokio::test]
async fn a_cluster_forms_only_when_every_first_member_is_there() {
    let mut cluster = Cluster::new(3, 2);
    cluster.start(0).await.unwrap();
    cluster.start(1).await.unwrap();
    // Two of three are a majority, but the third might be the last member of an older cluster.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(cluster.node(0).status().shards.iter().all(|shard| shard.leader.is_none()));
    }
    cluster.start(2).await.unwrap();
    cluster.ready().await;
    complete(cluster.node(2), "key", vec![1]).await;
}

#[tokio::test]
async fn expired_leases_are_processed_without_a_request() {
    let cluster = Cluster::started(1, 1).await;
    let node = cluster.node(0);
    let Command::Claim(mut short) = claim(node, "key", "one") else { unreachable!() };
    short.lease = Millis::from_secs(2);
    let outcome = submit(node, Command::Claim(short)).await.outcome;
    assert!(matches!(outcome, Outcome::Granted { .. }), "{outcome:?}");
    let before = replica(node).applied_index;
    until("the expiry was proposed", || replica(node).applied_index > before).await;
    let found = node.read(&name("key"), Instant::now() + TIMEOUT).await.unwrap();
    let Some(Record::Live(generation)) = found.record else { panic!("{found:?}") };
    assert!(matches!(generation.state, State::Indeterminate { .. }), "{generation:?}");
}

/// Do not read while the records expire: any command would advance the log.
#[tokio::test]
async fn expired_records_are_removed_without_a_request() {
    const KEYS: usize = 300;
    let cluster = Cluster::started(1, 1).await;
    let node = cluster.node(0);
    let keys: Vec<_> = (0..KEYS).map(|nth| format!("key {nth}")).collect();
    for key in &keys {
        let Command::Claim(mut short) = claim(node, key, "one") else { unreachable!() };
        short.terms.retention = Retention::For(Millis::from_secs(2));
        let decided = submit(node, Command::Claim(short)).await;
        let Outcome::Granted { grant, .. } = decided.outcome else { panic!("{decided:?}") };
        let response = response(b"done".to_vec());
        submit(node, Command::Complete { name: name(key), grant, response }).await;
    }
    assert_eq!(body_of(node, &keys[KEYS - 1]).await, b"done");
    let applied = || replica(node).applied_index;
    let before = applied();
    // Once the log has been idle for longer than any retention, every record has expired.
    let mut seen = (before, Instant::now());
    until("the log is quiet again", || {
        if applied() != seen.0 {
            seen = (applied(), Instant::now());
        }
        seen.0 > before && seen.1.elapsed() > Duration::from_secs(3)
    })
    .await;
    let entries = applied() - before;
    assert!((1..KEYS as u64 / 2).contains(&entries), "{entries} entries for {KEYS} records");
    for key in &keys {
        let found = node.read(&name(key), Instant::now() + TIMEOUT).await.unwrap();
        assert!(!matches!(found.record, Some(Record::Live(_))), "{key} is still kept: {found:?}");
    }
}
