//! Searches by term and by scan, across shards.

use std::collections::BTreeSet;
use std::time::Instant;

use cluster::Client;
use cluster::features::OLDEST;
use futures_util::future::join_all;
use protocol::{Command, Outcome, RecordName};

use super::{Cluster, TIMEOUT, claim, name, submit, until};

/// Follows a search to its end.
async fn found(node: &Client, terms: Option<Vec<u64>>) -> Vec<RecordName> {
    let (mut names, mut after) = (Vec::new(), None);
    loop {
        let deadline = Instant::now() + TIMEOUT;
        let page = match terms.clone() {
            Some(terms) => node.search(terms, after, deadline).await.unwrap(),
            None => node.scan_unindexed(after, deadline).await.unwrap(),
        };
        names.extend(page.records.into_iter().map(|(name, _)| name));
        after = page.next;
        if after.is_none() {
            return names;
        }
    }
}

#[tokio::test]
async fn a_search_returns_each_record_once_across_shards_and_pages() {
    let cluster = Cluster::started(3, 2).await;
    let node = cluster.node(0);
    until("the feature version is active", || node.feature_version() >= OLDEST).await;
    let terms =
        |number: u64| Vec::from_iter([2, 3].into_iter().filter(|it| number.is_multiple_of(*it)));
    let claims = (0..600).map(|number| async move {
        let Command::Claim(mut claim) = claim(node, &number.to_string(), "a") else { panic!() };
        claim.set_search_terms(terms(number));
        claim.terms.retention = protocol::record::Retention::Forever;
        submit(node, Command::Claim(claim)).await.outcome
    });
    assert!(join_all(claims).await.iter().all(|it| matches!(it, Outcome::Granted { .. })));
    for wanted in [Some(vec![2]), Some(vec![3, 2]), Some(vec![5]), None] {
        let expected = (0..600).filter(|number| match &wanted {
            Some(wanted) => terms(*number).iter().any(|term| wanted.contains(term)),
            None => terms(*number).is_empty(),
        });
        let expected = BTreeSet::from_iter(expected.map(|number| name(&number.to_string())));
        assert_eq!(found(node, wanted).await, Vec::from_iter(expected));
    }
}
