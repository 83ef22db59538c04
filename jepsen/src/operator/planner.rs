//! Chooses the operator's next change, and validates the placement of an idle cluster.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::Value;

use super::{Change, Operator, random_process};
use crate::cluster::{nodes_of, shard_id};
use crate::history::EventKind;
use crate::layout::region;
use crate::nemesis::Context;

/// Minimum cluster size. With fewer nodes, replicas could share a region or one failure could cost
/// a shard its quorum.
const NODES_MIN: usize = 4;

/// Maximum cluster size, which bounds the load on the host.
const NODES_MAX: usize = 6;

/// Replicas per shard.
const REPLICAS: usize = 3;

impl Operator {
    /// Picks a random change, or `None` if the chosen kind is not possible now or is a reshard,
    /// which starts at once.
    pub(super) async fn next_change(&mut self, context: &mut Context) -> Option<Change> {
        let at = random_process(context)?;
        let status = context.cluster.status(at).await?;
        let kind = context.random.random_range(0..115);
        match kind {
            0..20 => self.addition(context),
            20..40 => self.removal(context),
            40..60 => replica_move(context, &status),
            60..70 => leader_transfer(context, &status),
            70..85 => self.restart(context),
            85..107 => self.policy(context),
            _ => {
                self.reshard(context);
                None
            }
        }
    }

    /// Starts a reshard, unless the policy is changing. Each would conflict with the other.
    pub(super) fn reshard(&mut self, context: &mut Context) {
        if !self.is_pending(|change| matches!(change, Change::Policy(_))) {
            self.sets.begin_reshard(context);
        }
    }

    fn is_pending(&self, kind: impl Fn(&Change) -> bool) -> bool {
        self.pending.iter().any(|pending| kind(&pending.change))
    }

    fn addition(&mut self, context: &Context) -> Option<Change> {
        let adds = self.is_pending(|change| matches!(change, Change::Add(_)));
        let node = self.next;
        let has_capacity = context.cluster.nodes().len() < NODES_MAX;
        if adds || !has_capacity || !context.cluster.doors.contains_key(&node) {
            return None;
        }
        self.next += 1;
        Some(Change::Add(node))
    }

    /// Removes a node, preferably a dead one, whose region has another node. One initial node
    /// always remains, because starting processes discover the cluster through `cluster.peers`.
    fn removal(&self, context: &mut Context) -> Option<Change> {
        let nodes = context.cluster.nodes();
        let removes = self.is_pending(|change| matches!(change, Change::Remove(_)));
        if removes || nodes.len() <= NODES_MIN {
            return None;
        }
        let has_another =
            |node: &u8| nodes.iter().any(|it| it != node && region(*it) == region(*node));
        let first: Vec<_> =
            nodes.iter().filter(|node| **node <= context.cluster.size.first).collect();
        let is_last_of_them = |node: &u8| first == [node];
        let able = |node: &u8| has_another(node) && !is_last_of_them(node);
        let able: Vec<u8> = nodes.iter().copied().filter(able).collect();
        let dead = able.iter().copied().find(|node| !context.cluster.runs(*node));
        dead.or_else(|| able.choose(&mut context.random).copied()).map(Change::Remove)
    }

    /// The next step of a rolling restart.
    fn restart(&mut self, context: &mut Context) -> Option<Change> {
        let wanted = context.cluster.wanted();
        let restarts = self.is_pending(|change| matches!(change, Change::Restart(_)));
        let next = wanted.iter().find(|id| **id > self.restarted).or(wanted.first()).copied()?;
        if restarts || !context.cluster.runs(next) {
            return None;
        }
        self.restarted = next;
        Some(Change::Restart(next))
    }

    fn policy(&mut self, context: &mut Context) -> Option<Change> {
        if self.sets.is_resharding() || self.is_pending(|it| matches!(it, Change::Policy(_))) {
            return None;
        }
        let description = self.sets.change_home(&mut context.random);
        context.recorder.record(0, 0, EventKind::Note(format!("next policy: {description}")));
        let returns = context.random.random_bool(0.3);
        Some(Change::Policy(self.guests.next(returns)))
    }
}

fn shards(status: &Value) -> &[Value] {
    status["shards"].as_array().map_or(&[], Vec::as_slice)
}

fn random_shard(context: &mut Context, status: &Value) -> Option<(u16, Vec<u8>)> {
    let shard = shards(status).choose(&mut context.random)?;
    Some((shard_id(&shard["id"])?, nodes_of(&shard["replicas"])))
}

/// Moves a replica to another node in its region.
fn replica_move(context: &mut Context, status: &Value) -> Option<Change> {
    let (shard, replicas) = random_shard(context, status)?;
    let nodes = context.cluster.nodes();
    let free = nodes.iter().filter(|node| !replicas.contains(node));
    let pairs = free.flat_map(|to| replicas.iter().map(move |from| (*from, *to)));
    let pairs: Vec<_> = pairs.filter(|(from, to)| region(*from) == region(*to)).collect();
    let (from, to) = pairs.choose(&mut context.random).copied()?;
    Some(Change::Move { shard, from, to })
}

fn leader_transfer(context: &mut Context, status: &Value) -> Option<Change> {
    let (shard, replicas) = random_shard(context, status)?;
    let to = replicas.choose(&mut context.random).copied()?;
    Some(Change::Transfer { shard, to })
}

/// The placement and leadership errors of a healed, idle cluster.
pub(crate) fn placement_errors(status: &Value) -> Vec<String> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let members: Vec<u8> =
        nodes.filter_map(|node| u8::try_from(node["id"].as_u64()?).ok()).collect();
    let regions = |nodes: &[u8]| nodes.iter().map(|node| region(*node)).collect::<BTreeSet<_>>();
    let (most, spread) = (REPLICAS.min(members.len()), regions(&members).len().min(REPLICAS));
    let mut found = Vec::new();
    for shard in shards(status) {
        let (id, replicas) = (&shard["id"], nodes_of(&shard["replicas"]));
        if !shard["moving_to"].is_null() {
            found.push(format!("shard {id} is still moving to {}", shard["moving_to"]));
        } else if replicas.len() != most || regions(&replicas).len() != spread {
            found.push(format!("shard {id} is misplaced on {replicas:?} of nodes {members:?}"));
        }
        let leader = shard["leader"].as_u64().and_then(|leader| u8::try_from(leader).ok());
        if !leader.is_some_and(|leader| replicas.contains(&leader)) {
            found.push(format!("shard {id} has leader {leader:?} but replicas {replicas:?}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_misplaced_shards() {
        let status = |replicas: &[u8], leader: u8| {
            let nodes: Vec<_> = (1..=5).map(|id| json!({ "id": id })).collect();
            let shard = json!({ "id": 0, "replicas": replicas, "leader": leader });
            json!({ "nodes": nodes, "shards": [shard] })
        };
        assert!(placement_errors(&status(&[1, 2, 3], 3)).is_empty());
        assert_eq!(placement_errors(&status(&[1, 2, 3], 4)).len(), 1, "its leader has no replica");
        assert_eq!(placement_errors(&status(&[1, 4, 3], 3)).len(), 1, "two are in one region");
        assert_eq!(placement_errors(&status(&[1, 2], 1)).len(), 1, "one is missing");
        let mut moving = status(&[1, 2, 3], 3);
        moving["shards"][0]["moving_to"] = json!([4, 2, 3]);
        assert_eq!(placement_errors(&moving).len(), 1);
    }
}
