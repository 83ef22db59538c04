//! Placement over zones, and confined shards under random changes of the cluster.

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::features::SHARD_SETS;
use crate::meta::{
    Home, LayoutChange, LayoutProposal, MetaCommand, NamingsChange, PlacementError, PolicyDocument,
    Proposal, Refusal, SetSpec, SetUse,
};
use crate::untagged::tests::round_trip;

/// The shards of the home "h" are the first ones.
const HOME_SHARDS: u16 = 4;

pub(super) struct Cluster(pub(super) MetaState);

fn member(id: u64, region: &str, standing: MemberState) -> Member {
    let addr = ([127, 0, 0, 1], 7000 + id as u16).into();
    Member { addr, region: region.to_owned(), instance: Some([id as u8; 16]), standing }
}

impl Cluster {
    /// `nodes` are written `region/zone`. The home prefers the region "a".
    pub(super) fn form(nodes: &str, shards: u16, survive: Survive) -> Result<Self, SetError> {
        let places =
            || (1..).zip(nodes.split(' ').map(|it| it.split_once('/').unwrap_or((it, ""))));
        let nodes = places().map(|(id, it)| (NodeId(id), member(id, it.0, MemberState::Active)));
        let zones = places().filter(|(_, it)| !it.1.is_empty());
        let zones = zones.map(|(id, it)| (NodeId(id), it.1.to_owned())).collect();
        let home =
            Home { name: "h".into(), first_shard: 0, shards: HOME_SHARDS, prefer: "a".into() };
        let found =
            Change::Found { nodes: nodes.collect(), shards, homes: vec![home], policy: None };
        let confined = (survive == Survive::Zone).then(|| "h".to_owned()).into_iter().collect();
        let mut cluster = Self(MetaState::default());
        cluster.commit(MetaCommand::Activate(SHARD_SETS))?;
        match MetaState::first_layout(found.clone(), shards, &zones, &confined)? {
            Some(layout) => cluster.commit_both(found, layout),
            None => cluster.commit(MetaCommand::Change(found))?,
        }
        cluster.finish_moves();
        Ok(cluster)
    }

    pub(super) fn commit(&mut self, command: MetaCommand) -> Result<(), Refusal> {
        let proposal = Proposal { at: Timestamp::ZERO, base: self.0.version, command };
        self.0 = self.0.after(round_trip(&proposal))?;
        Ok(())
    }

    fn commit_both(&mut self, change: Change, layout: LayoutChange) {
        let (namings, progress, chunks) = Default::default();
        let namings = NamingsChange { change: Some((change, vec![])), namings, progress, chunks };
        let proposal = LayoutProposal { change: layout, namings: Some(namings) };
        self.commit(MetaCommand::Layout(proposal)).unwrap();
    }

    pub(super) fn change(&mut self, change: Change) {
        self.commit(MetaCommand::Change(change)).unwrap();
    }

    pub(super) fn add_node(&mut self, id: u64, region: &str, zone: &str) {
        let add =
            Change::Add { node: NodeId(id), member: member(id, region, MemberState::Joining) };
        let (zones, addition) = ([(NodeId(id), zone.to_owned())].into(), Some((add.into(), None)));
        let change = LayoutChange::Zones { zones, addition };
        self.commit(MetaCommand::Layout(LayoutProposal { change, namings: None })).unwrap();
    }

    /// Applies a policy with these settings of the home.
    fn place_home(&mut self, prefer: &str, survive: Survive) -> Result<(), SetError> {
        let home = SetSpec::new(Some("h".into()), HOME_SHARDS);
        let home = SetSpec { prefer: Some(prefer.to_owned()), survive, ..home };
        let used: Vec<SetUse> = self.0.plan_sets(&[SetSpec::new(None, 1), home])?.used;
        let mut policy = PolicyDocument::default();
        policy.terms.prefer.insert("h".into(), prefer.into());
        self.commit_both(Change::Policy(policy), LayoutChange::Use(used));
        Ok(())
    }

    /// Completes the moves that shard leaders would carry out.
    pub(super) fn finish_moves(&mut self) {
        let moves = (0..).zip(&self.0.shards).filter_map(|(id, it)| Some((id, it.next.clone()?)));
        let shards = moves.filter(|(id, next)| self.0.may_host(*id, next)).collect();
        self.change(Change::Placed { shards });
    }

    pub(super) fn converge(&mut self) {
        for _ in 0..500 {
            self.finish_moves();
            let Some(change) = self.0.next_step(&all(&self.0), &BTreeSet::new()) else { return };
            self.change(change);
        }
        panic!("replicas keep moving: {:?}", self.0.shards);
    }

    /// The numbers of regions and of zones that `nodes` are in.
    pub(super) fn spread(&self, nodes: &[NodeId]) -> (usize, usize) {
        let regions: BTreeSet<_> = nodes.iter().map(|id| self.0.region(*id)).collect();
        let zones: BTreeSet<_> =
            nodes.iter().map(|id| (self.0.region(*id), self.0.zone(*id))).collect();
        (regions.len(), zones.len())
    }

    /// Checks every shard against the best spread that the nodes allow.
    pub(super) fn assert_spread(&self, seed: u64) {
        let (regions, zones) = self.spread(&Vec::from_iter(all(&self.0)));
        for (shard, Placement { replicas, next }) in (0..).zip(&self.0.shards) {
            let best = match self.0.confinement(shard) {
                Some(_) => (1, REPLICAS),
                None => (regions.min(REPLICAS), zones.min(REPLICAS)),
            };
            assert_eq!((self.spread(replicas), next), (best, &None), "seed {seed}, shard {shard}");
        }
        assert!(self.0.is_confinement_complete(), "seed {seed}");
    }

    /// Makes a random request or scheduler step, with some nodes unreachable.
    fn random_step(&mut self, rng: &mut StdRng, id: u64) {
        let region = ["a", "a", "b", "b", "c"][rng.random_range(0..5)];
        let [one, other] = [(); 2].map(|()| all(&self.0).into_iter().choose(rng).unwrap());
        let reached = all(&self.0).into_iter().filter(|_| rng.random_bool(0.9)).collect();
        let change = match rng.random_range(0..10) {
            0 | 1 => return self.add_node(id, region, ["x", "y", "z"][rng.random_range(0..3)]),
            2 => {
                let survive = if rng.random_bool(0.7) { Survive::Zone } else { Survive::Region };
                return drop(self.place_home(region, survive));
            }
            3 => return self.finish_moves(),
            4 => self.0.checked_removal(one, &reached),
            5 => self.0.checked_relocation(rng.random_range(0..8), one, other, &reached),
            _ => Ok(self.0.next_step(&reached, &BTreeSet::new())),
        };
        let Ok(Some(change)) = change else { return };
        if let Change::Place { shard, replicas } = &change
            && self.0.confinement(*shard).is_some()
        {
            assert_eq!(self.spread(replicas), (1, REPLICAS), "{change:?}");
        }
        self.change(change);
    }
}

#[test]
fn placements_stay_confined_and_converge_to_the_best_spread() {
    for seed in 0..100 {
        let mut rng = StdRng::seed_from_u64(seed);
        let survive = [Survive::Zone, Survive::Region][seed as usize % 2];
        let mut cluster = Cluster::form("a/x a/y a/z b/x c/x", 8, survive).unwrap();
        cluster.assert_spread(seed);
        for id in 6..60 {
            cluster.random_step(&mut rng, id);
        }
        cluster.converge();
        cluster.assert_spread(seed);
        assert!(cluster.0.nodes.values().all(|it| it.standing == MemberState::Active), "{seed}");
    }
}

#[test]
fn five_nodes_use_every_replica_set() {
    for (nodes, sets, lost) in [("a a a a a", 10, 6), ("a b c a b", 4, 4)] {
        let cluster = Cluster::form(nodes, 16, Survive::Region).unwrap();
        let replicas = || cluster.0.shards.iter().map(|placement| &placement.replicas);
        assert_eq!(replicas().collect::<BTreeSet<_>>().len(), sets, "{nodes}");
        let on_last_two = replicas().filter(|it| it.ends_with(&[NodeId(4), NodeId(5)]));
        assert!(on_last_two.count() <= lost, "{nodes}");
    }
}

#[test]
fn placement_without_three_zones_is_refused() {
    for nodes in ["a/x a/y a/y b/x c/x", "a/x a/y a b/z c"] {
        let refused = Cluster::form(nodes, 8, Survive::Zone).err().unwrap().to_string();
        assert!(refused.contains("3 zones of region \"a\", but would have them in 2"), "{refused}");
    }
    let mut cluster = Cluster::form("a/x a/y a/z b/x a/x", 8, Survive::Zone).unwrap();
    let reached = all(&cluster.0);
    assert!(cluster.place_home("b", Survive::Zone).is_err());
    let removal = cluster.0.checked_removal(NodeId(2), &reached);
    assert!(matches!(removal, Err(PlacementError::TooFewZones { zones: 2, .. })), "{removal:?}");
    assert!(cluster.0.checked_removal(NodeId(1), &reached).is_ok());
    for to in [4, 5] {
        let moved = cluster.0.checked_relocation(0, NodeId(2), NodeId(to), &reached);
        assert!(matches!(moved, Err(PlacementError::Confined { .. })), "{moved:?}");
    }
    let abroad = Change::Place { shard: 0, replicas: [2, 3, 4].map(NodeId).into() };
    assert_eq!(cluster.commit(MetaCommand::Change(abroad)), Err(Refusal::Placement));
}

#[test]
fn metadata_voters_outlast_the_largest_region() {
    let mut cluster = Cluster::form("a/x a/y a/z b/x c/x", 8, Survive::Zone).unwrap();
    let voters = Vec::from_iter(all(&cluster.0));
    assert_eq!(cluster.0.meta_members(&voters, &all(&cluster.0)).0, [1, 4, 5].map(NodeId).into());
    let degraded = cluster.0.meta_members(&voters, &[1, 2, 3].map(NodeId).into());
    assert_eq!(degraded.0.len(), 5, "three voters would have no majority");
    cluster.add_node(6, "b", "y");
    let (voters, _) = cluster.0.meta_members(&voters, &all(&cluster.0));
    assert_eq!(voters.iter().filter(|id| cluster.0.region(**id) == Some("a")).count(), 2);
}

#[test]
fn released_formation_keeps_its_placements() {
    let sets = formed(&["a", "b", "c", "a", "b"], 4).shards.into_iter().map(|it| it.replicas);
    let (first, second) = ([1, 2, 3].map(NodeId), [3, 4, 5].map(NodeId));
    assert_eq!(Vec::from_iter(sets), [first, second, first, second]);
}
