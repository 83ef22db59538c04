use std::collections::BTreeMap;

use protocol::Timestamp;

use super::change::{Change, Entry, Refusal};
use super::*;

fn entry(base: u64, change: Change) -> Entry {
    Entry { at: Timestamp::from_millis(base + 1), base, change }
}

fn member(port: u16, region: &str) -> Member {
    Member {
        addr: ([127, 0, 0, 1], port).into(),
        region: region.to_owned(),
        instance: Some([port as u8; 16]),
        standing: MemberState::Active,
    }
}

fn policy(text: &str) -> PolicyDocument {
    PolicyDocument { text: text.to_owned(), author: "ops".to_owned(), ..PolicyDocument::default() }
}

/// Two nodes, two shards, and a first policy: version 1.
fn formed() -> Meta {
    let (one, two) = (NodeId(1), NodeId(2));
    let nodes = BTreeMap::from([(one, member(1, "eu")), (two, member(2, "us"))]);
    let homes =
        vec![Home { name: "eu".to_owned(), first_shard: 0, shards: 1, prefer: "eu".to_owned() }];
    let found = Change::Found { nodes, shards: 2, homes, policy: Some(policy("first")) };
    let mut meta = Meta::default();
    assert_eq!(meta.apply(&entry(0, found)), Ok(1));
    meta
}

#[test]
fn duplicate_or_outdated_change_is_rejected() {
    let mut meta = formed();
    let change = entry(1, Change::Policy(policy("second")));
    assert_eq!(meta.apply(&change), Ok(2));
    assert_eq!(meta.apply(&change), Err(Refusal::Stale(2)));
    let kept = meta.policy.unwrap();
    assert_eq!((kept.version, kept.naming, kept.text.as_str()), (2, 0, "second"));
}

#[test]
fn shards_may_move_while_a_policy_is_changed() {
    let mut meta = formed();
    meta.apply(&entry(1, Change::Place { shard: 0, replicas: vec![NodeId(1)] })).unwrap();
    assert_eq!(meta.apply(&entry(1, Change::Rename(policy("other names")))), Ok(3));
    let placed = Change::Placed { shards: vec![(0, vec![NodeId(1)])] };
    assert_eq!(meta.apply(&entry(2, placed.clone())), Ok(4));
    assert_eq!(meta.apply(&entry(2, placed)), Err(Refusal::Stale(4)));
    assert_eq!(meta.apply(&entry(3, Change::Renamed)), Ok(5));
    meta.apply(&entry(5, Change::Place { shard: 1, replicas: vec![NodeId(1)] })).unwrap();
    assert_eq!(meta.apply(&entry(9, Change::KeepNames)), Err(Refusal::Stale(6)), "made from what?");
}

#[test]
fn renaming_policy_activates_only_after_every_shard_has_it() {
    let mut meta = formed();
    assert_eq!(meta.apply(&entry(1, Change::Renamed)), Err(Refusal::State));
    assert_eq!(meta.apply(&entry(1, Change::Rename(policy("other names")))), Ok(2));
    assert_eq!((meta.naming(), meta.policy.as_ref().unwrap().version), (0, 1));
    let another = entry(2, Change::Policy(policy("third")));
    assert_eq!(meta.apply(&another), Err(Refusal::Renaming));
    assert_eq!(meta.apply(&entry(2, Change::Renamed)), Ok(3));
    assert_eq!((meta.naming(), meta.policy.as_ref().unwrap().version), (1, 2));
}

#[test]
fn cancelled_rename_gets_an_unused_naming_number() {
    let mut meta = formed();
    meta.apply(&entry(1, Change::Rename(policy("other names")))).unwrap();
    assert_eq!(meta.apply(&entry(2, Change::KeepNames)), Ok(3));
    let kept = meta.policy.as_ref().unwrap();
    assert_eq!((kept.version, kept.naming, kept.text.as_str()), (1, 2, "first"));
    assert_eq!(meta.renaming, None);
}

#[test]
fn replicas_need_a_member_and_a_member_with_replicas_cannot_leave() {
    let mut meta = formed();
    let (one, two, three) = (NodeId(1), NodeId(2), NodeId(3));
    let place = |replicas: Vec<NodeId>| Change::Place { shard: 0, replicas };
    for wrong in [vec![], vec![one, one], vec![one, three]] {
        assert_eq!(meta.apply(&entry(1, place(wrong))), Err(Refusal::Placement));
    }
    let elsewhere = Change::Place { shard: 2, replicas: vec![one] };
    assert_eq!(meta.apply(&entry(1, elsewhere)), Err(Refusal::Placement));
    meta.apply(&entry(1, Change::Add { node: three, member: member(3, "ap") })).unwrap();
    let again = Change::Add { node: three, member: member(4, "ap") };
    assert_eq!(meta.apply(&entry(2, again)), Err(Refusal::Node(three)));
    meta.apply(&entry(2, place(vec![one, three]))).unwrap();
    let placed = |shards: Vec<(u16, Vec<NodeId>)>| Change::Placed { shards };
    let wrong = placed(vec![(0, vec![one])]);
    assert_eq!(meta.apply(&entry(3, wrong)), Err(Refusal::Placement), "it goes elsewhere");
    meta.apply(&entry(3, placed(vec![(0, vec![one, three])]))).unwrap();
    let remove = |node| Change::Remove { node };
    assert_eq!(meta.apply(&entry(4, remove(two))), Err(Refusal::Placement), "shard 1 is there");
    meta.apply(&entry(4, Change::Place { shard: 1, replicas: vec![one] })).unwrap();
    assert_eq!(meta.apply(&entry(5, remove(two))), Err(Refusal::Placement), "it is there still");
    meta.apply(&entry(5, placed(vec![(1, vec![one])]))).unwrap();
    meta.apply(&entry(6, remove(two))).unwrap();
    assert_eq!(meta.nodes.keys().copied().collect::<Vec<_>>(), [one, three]);
    let back = Change::Add { node: two, member: member(5, "us") };
    assert_eq!(meta.apply(&entry(7, back)), Err(Refusal::Node(two)), "an id is used once");
}

#[test]
fn replica_is_kept_until_its_shard_has_moved() {
    let mut meta = formed();
    let (one, two, three, four) = (NodeId(1), NodeId(2), NodeId(3), NodeId(4));
    meta.apply(&entry(1, Change::Add { node: three, member: member(3, "ap") })).unwrap();
    meta.apply(&entry(2, Change::Add { node: four, member: member(4, "ap") })).unwrap();
    let place = |replicas: Vec<NodeId>| Change::Place { shard: 0, replicas };
    meta.apply(&entry(3, place(vec![one, three]))).unwrap();
    // Node 3 may vote already.
    meta.apply(&entry(4, place(vec![one, four]))).unwrap();
    assert!([one, two, three, four].iter().all(|node| meta.shards[0].has(*node)));
    let placed = Change::Placed { shards: vec![(0, vec![one, four])] };
    meta.apply(&entry(5, placed)).unwrap();
    assert!(![two, three].iter().any(|node| meta.shards[0].has(*node)));
}

#[test]
fn node_is_permanently_bound_to_its_directory() {
    let mut meta = formed();
    let three = NodeId(3);
    let fresh = Member { instance: None, standing: MemberState::Joining, ..member(3, "ap") };
    meta.apply(&entry(1, Change::Add { node: three, member: fresh })).unwrap();
    let enter = |byte| Change::Enter { node: three, instance: [byte; 16] };
    meta.apply(&entry(2, enter(7))).unwrap();
    assert_eq!(meta.apply(&entry(3, enter(8))), Err(Refusal::Node(three)));
    assert_eq!(meta.nodes[&three].instance, Some([7; 16]));
}

#[test]
fn home_keeps_its_shards_and_uses_the_latest_preferred_region() {
    let mut meta = formed();
    assert_eq!((meta.preferred_region(0), meta.preferred_region(1)), (Some("eu"), None));
    let mut moved = policy("moved");
    moved.terms.prefer.insert("eu".to_owned(), "us".to_owned());
    meta.apply(&entry(1, Change::Policy(moved))).unwrap();
    assert_eq!(meta.preferred_region(0), Some("us"));
}

#[test]
fn preferred_leader_is_in_the_preferred_region_when_possible() {
    let (mut meta, one, two) = (formed(), NodeId(1), NodeId(2));
    assert_eq!(MetaState::from(meta.clone()).leader_candidates(0, &[one, two]), [one]);
    assert_eq!(
        MetaState::from(meta.clone()).leader_candidates(0, &[two]),
        [two],
        "the region is lost"
    );
    assert_eq!(
        MetaState::from(meta.clone()).leader_candidates(1, &[one, two]),
        [one, two],
        "it is in no home"
    );
    meta.apply(&entry(1, Change::Place { shard: 0, replicas: vec![two] })).unwrap();
    meta.apply(&entry(2, Change::Placed { shards: vec![(0, vec![two])] })).unwrap();
    assert_eq!(
        MetaState::from(meta.clone()).leader_candidates(0, &[one, two]),
        [two],
        "only a replica can lead"
    );
}

#[test]
fn homes_leave_a_shard_for_tenants_without_one() {
    let whole = Home { name: "eu".to_owned(), first_shard: 0, shards: 2, prefer: "eu".to_owned() };
    let nodes = BTreeMap::from([(NodeId(1), member(1, "eu"))]);
    let found = Change::Found { nodes, shards: 2, homes: vec![whole], policy: None };
    assert_eq!(Meta::default().apply(&entry(0, found)), Err(Refusal::Placement));
}

#[test]
fn bootstrap_happens_once_and_precedes_all_changes() {
    let mut meta = Meta::default();
    assert_eq!(meta.apply(&entry(0, Change::Policy(policy("early")))), Err(Refusal::State));
    let mut meta = formed();
    let found = Change::Found { nodes: BTreeMap::new(), shards: 0, homes: vec![], policy: None };
    assert_eq!(meta.apply(&entry(1, found)), Err(Refusal::State));
    let long = policy(&"x".repeat(POLICY_BYTES_MAX + 1));
    assert_eq!(meta.apply(&entry(1, Change::Policy(long))), Err(Refusal::TooLong));
}
