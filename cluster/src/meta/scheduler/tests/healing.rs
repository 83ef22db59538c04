//! Placement while nodes are dead or drained.

use super::zones::Cluster;
use super::*;
use crate::meta::{HealingChange, LayoutChange, LayoutProposal, MetaCommand, Refusal};

impl Cluster {
    fn of(nodes: &str, survive: Survive) -> Self {
        Self::form(nodes, 10, survive).unwrap()
    }

    fn mark(&mut self, change: fn(NodeId) -> HealingChange, id: u64) -> Result<(), Refusal> {
        let change = LayoutChange::Healing(change(NodeId(id)));
        self.commit(MetaCommand::Layout(LayoutProposal { change, namings: None }))
    }

    fn alive(&self) -> BTreeSet<NodeId> {
        &all(&self.0) - &self.0.healing().dead
    }

    /// Declares nodes dead, and runs the scheduler to completion. Returns the number of moves.
    fn lose(&mut self, nodes: &[u64]) -> usize {
        nodes.iter().for_each(|id| self.mark(HealingChange::Dead, *id).unwrap());
        for moves in 0..100 {
            let Some(change) = self.0.next_step(&self.alive(), &BTreeSet::new()) else {
                return moves;
            };
            self.change(change);
            self.finish_moves();
        }
        panic!("replicas keep moving: {:?}", self.0.shards);
    }

    fn meta_voters(&self) -> usize {
        self.0.meta_members(&Vec::from_iter(all(&self.0)), &self.alive()).0.len()
    }
}

#[test]
fn dead_node_is_replaced_and_regains_its_share_when_it_returns() {
    let mut cluster = Cluster::of("a b c a b", Survive::Region);
    let before = share(&cluster.0, 4);
    assert_eq!(cluster.lose(&[4]), before, "no other replica moves");
    assert_eq!((share(&cluster.0, 4), cluster.meta_voters()), (0, 3));
    cluster.assert_spread(0);
    cluster.mark(HealingChange::Returned, 4).unwrap();
    cluster.converge();
    assert_eq!((share(&cluster.0, 4), cluster.meta_voters()), (5, 5));
    assert_eq!(cluster.0.nodes[&NodeId(4)].standing, MemberState::Active);
}

#[test]
fn joining_node_takes_the_replicas_of_a_lost_node_first() {
    for nodes in ["a a a", "a a a a a", "a b a c b"] {
        let mut cluster = Cluster::of(nodes, Survive::Region);
        let healthy = &all(&cluster.0) - &BTreeSet::from([NodeId(3)]);
        let shares = |cluster: &Cluster| {
            Vec::from_iter(healthy.iter().map(|node| share(&cluster.0, node.0)))
        };
        let before = shares(&cluster);
        let lost_share = share(&cluster.0, 3);

        cluster.add_node(9, "a", "z");
        let reached = &healthy | &BTreeSet::from([NodeId(9)]);
        for _ in 0..100 {
            let Some(change) = cluster.0.next_step(&reached, &BTreeSet::new()) else { break };
            cluster.change(change);
            cluster.finish_moves();
        }

        assert_eq!(shares(&cluster), before, "{nodes}");
        assert_eq!((share(&cluster.0, 3), share(&cluster.0, 9)), (0, lost_share), "{nodes}");
        assert_eq!(cluster.0.nodes[&NodeId(9)].standing, MemberState::Active);
    }
}

#[test]
fn rebuilding_never_narrows_the_spread_or_the_majorities() {
    for (nodes, survive, dead) in [
        ("a a a", Survive::Region, &[3][..]),
        ("a b c a b", Survive::Region, &[3]),
        ("a b c a b", Survive::Region, &[1, 4]),
        ("a/x a/y a/z a/x a/y", Survive::Region, &[3]),
        ("a/x a/y a/z a/x a/y", Survive::Zone, &[3]),
    ] {
        let mut cluster = Cluster::of(nodes, survive);
        assert_eq!(cluster.lose(dead), 0, "{nodes} without {dead:?}");
        assert_eq!(cluster.meta_voters(), cluster.0.nodes.len(), "{nodes} without {dead:?}");
    }
}

#[test]
fn confined_replica_is_rebuilt_only_in_its_region() {
    let mut cluster = Cluster::of("a/x a/y a/z b/x c/x", Survive::Zone);
    cluster.lose(&[3]);
    assert_eq!(cluster.0.shards[0].replicas, [1, 2, 3].map(NodeId));
    cluster.add_node(6, "a", "z");
    cluster.lose(&[]);
    assert_eq!(cluster.0.shards[0].replicas, [1, 2, 6].map(NodeId));
    cluster.assert_spread(0);
}

#[test]
fn shard_without_a_majority_stays_and_delays_no_other() {
    let mut cluster = Cluster::of("a a a a a", Survive::Region);
    let before = cluster.0.shards.clone();
    cluster.lose(&[1, 2]);
    for (before, after) in before.iter().zip(&cluster.0.shards) {
        match cluster.0.count_dead(&before.replicas) {
            2 => assert_eq!(after, before),
            _ => assert_eq!(after.replicas, [3, 4, 5].map(NodeId)),
        }
    }
}

#[test]
fn move_to_a_node_that_dies_is_redirected() {
    let mut cluster = Cluster::of("a a a a a", Survive::Region);
    let from = cluster.0.shards[0].replicas[0];
    let to = all(&cluster.0).into_iter().find(|id| !cluster.0.shards[0].has(*id)).unwrap();
    let moved = cluster.0.checked_relocation(0, from, to, &all(&cluster.0));
    cluster.change(moved.unwrap().unwrap());
    cluster.lose(&[to.0]);
    assert_eq!(share(&cluster.0, to.0), 0);
    cluster.assert_spread(0);
}

#[test]
fn drained_node_keeps_its_replicas_and_gets_new_ones_last() {
    let mut cluster = Cluster::of("a a a a a", Survive::Region);
    cluster.mark(HealingChange::Drain, 5).unwrap();
    let before = share(&cluster.0, 5);
    assert_eq!(cluster.lose(&[]), 0);
    cluster.lose(&[1]);
    assert_eq!((share(&cluster.0, 1), share(&cluster.0, 5)), (0, before));
}

#[test]
fn last_undrained_replica_cannot_be_drained() {
    let mut cluster = Cluster::of("a b c", Survive::Region);
    let sets = cluster.0.changed_sets();
    for id in [1, 2, 2] {
        cluster.mark(HealingChange::Drain, id).unwrap();
    }
    assert_eq!(cluster.mark(HealingChange::Drain, 3), Err(Refusal::Placement));
    assert_eq!(cluster.mark(HealingChange::Drain, 4), Err(Refusal::Node(NodeId(4))));
    cluster.mark(HealingChange::Undrain, 1).unwrap();
    cluster.mark(HealingChange::Drain, 3).unwrap();
    assert_eq!(cluster.0.changed_sets(), sets, "backups keep their format");
}
