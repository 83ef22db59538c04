//! A tenant at its quota cannot claim new keys but keeps its existing ones.

use super::*;

/// A record quota for the tenant of [`name`].
fn at_most(records: u64) -> BTreeMap<String, Quota> {
    BTreeMap::from([("acme".to_owned(), Quota { records: Some(records), bytes: None })])
}

fn refused_for_quota(response: Result<CommandOutput, SubmitError>) -> bool {
    match response {
        Ok(CommandOutput { outcome: Outcome::Granted { .. }, .. }) => false,
        Err(SubmitError::QuotaExceeded) => true,
        other => panic!("neither granted nor refused: {other:?}"),
    }
}

async fn is_refused_for_quota(node: &Client, key: &str) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    let Command::Claim(mut claim) = claim(node, key, "one") else { unreachable!() };
    // The lease must outlast several restarts.
    claim.lease = Millis::from_secs(60);
    refused_for_quota(node.submit(Command::Claim(claim), deadline).await)
}

#[tokio::test]
async fn tenant_at_its_quota_keeps_its_keys_and_gets_no_new_ones() {
    let mut cluster = Cluster::new(3, 4);
    cluster.quotas = at_most(40);
    for index in 0..3 {
        cluster.start(index).await.unwrap();
    }
    cluster.ready().await;
    let mut number = 0;
    while !is_refused_for_quota(cluster.node(number % 3), &format!("key-{number}")).await {
        number += 1;
        assert!(number < 100, "nothing was refused");
    }
    assert!(number >= 40, "{number} records, and 40 are allowed");
    // Usage propagates between nodes with a delay, so the first rejection may be late. After it,
    // every node rejects new keys, even after a restart.
    for index in 0..3 {
        cluster.stop(index).await;
        cluster.start(index).await.unwrap();
        cluster.ready().await;
        for node in 0..3 {
            let (node, key) = (cluster.node(node), format!("new-{index}-{node}"));
            assert!(is_refused_for_quota(node, &key).await, "{key}");
        }
    }
    for number in 0..number {
        let (node, key) = (cluster.node(number % 3), format!("key-{number}"));
        complete(node, &key, b"done".to_vec()).await;
        let outcome = submit(node, claim(node, &key, "two")).await.outcome;
        assert!(matches!(outcome, Outcome::Replay(_)), "{key}: {outcome:?}");
    }
    assert!(is_refused_for_quota(cluster.node(0), "one-more").await);
}

#[tokio::test]
async fn released_keys_free_quota() {
    let mut cluster = Cluster::new(1, 2);
    cluster.quotas = at_most(2);
    cluster.start(0).await.unwrap();
    cluster.ready().await;
    let node = cluster.node(0);
    granted(node, "one").await;
    let grant = granted(node, "two").await;
    assert!(is_refused_for_quota(node, "three").await);
    let release =
        Command::Release { name: name("two"), grant, evidence: protocol::ReleaseEvidence::Holder };
    assert_eq!(submit(node, release).await.outcome, Outcome::Released);
    assert!(!is_refused_for_quota(node, "three").await);
    // A released key counts as new.
    assert!(is_refused_for_quota(node, "two").await);
}

#[tokio::test]
async fn large_responses_use_up_the_byte_quota() {
    let mut cluster = Cluster::new(1, 2);
    let quota = Quota { records: None, bytes: Some(100_000) };
    cluster.quotas = BTreeMap::from([("acme".to_owned(), quota)]);
    cluster.start(0).await.unwrap();
    cluster.ready().await;
    let node = cluster.node(0);
    complete(node, "small", vec![1; 1000]).await;
    complete(node, "large", vec![1; 200_000]).await;
    assert!(is_refused_for_quota(node, "another").await);
    assert_eq!(body_of(node, "large").await.len(), 200_000);
}

/// Claims earlier in a batch count towards the quota of later ones.
#[tokio::test]
async fn a_burst_in_one_entry_keeps_to_the_quota() {
    let mut cluster = Cluster::new(1, 1);
    cluster.quotas = at_most(10);
    cluster.start(0).await.unwrap();
    cluster.ready().await;
    let node = cluster.node(0);
    let claims = (0..50).map(|number| claim(node, &format!("key-{number}"), "one"));
    let responses = claims.map(|claim| node.submit(claim, Instant::now() + TIMEOUT));
    let responses = futures_util::future::join_all(responses).await;
    let granted = responses.into_iter().filter(|response| !refused_for_quota(response.clone()));
    assert_eq!(granted.count(), 10);
}
