//! Makes the cluster's members match the release's pods. Members elsewhere are left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use cluster::meta::{MemberState, Meta, PlacementError, Refusal, TopologyError};
use cluster::{Address, Addresses, Client, NodeId, SubmitError};

use super::release::{PlannedNode, Release, peer_address};
use super::{AUTHOR, Hook, Obstacle, TIMEOUT};
use crate::audit::{Ending, Entry};
use crate::config::syntax::limits::{invalid_region, invalid_zone};

/// Ends the host name of a node whose pod has a new ID. Two members cannot share an address.
const REPLACED: &str = ".replaced.invalid";

/// The fewest nodes that survive the loss of one.
const NODES_MIN: usize = 3;

#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// Takes a pod's address from the node that ran there.
    Displace(NodeId),
    /// Admits the node of this ordinal.
    Add(usize),
    /// Removes the node of a pod that is about to be deleted.
    Remove(NodeId),
    /// Removes a displaced node, which nothing waits for.
    Discard(NodeId),
}

/// The state that decides the next action.
#[derive(Default)]
struct Membership {
    addresses: Addresses,
    leaving: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    /// Whether each existing pod is ready, by ordinal.
    pods: BTreeMap<usize, bool>,
}

/// Complete once every planned node is admitted and no other pod is a member.
pub(super) async fn adjust(hook: &Hook<'_>) -> Result<(), Obstacle> {
    loop {
        let pods = hook.release.pods(&hook.kubernetes).await?;
        let meta = hook.metadata().await?;
        let leaving = meta.nodes.iter().filter(|(_, it)| it.standing == MemberState::Leaving);
        let membership = Membership {
            addresses: hook.client.addresses(),
            leaving: leaving.map(|(id, _)| *id).collect(),
            removed: meta.removed.clone(),
            pods: pods.iter().map(|(ordinal, pod)| (*ordinal, pod.is_ready())).collect(),
        };
        let Some(action) = membership.next(&hook.release)? else { return Ok(()) };
        match (perform(hook, &meta, &action).await, action) {
            // Its zone may need the replacement to join first, which happens after this upgrade.
            (Err(Obstacle::Refusal(reason)), Action::Discard(id)) => {
                println!("{reason}; run `oncegate cluster remove-node --id {id}` later");
                return Ok(());
            }
            (result, _) => result?,
        }
    }
}

pub(super) fn is_displaced(address: &Address) -> bool {
    address.host_name().is_some_and(|name| name.ends_with(REPLACED))
}

impl Membership {
    /// Refuses an impossible plan before it takes any action.
    fn next(&self, release: &Release) -> Result<Option<Action>, Obstacle> {
        let mut additions = Vec::new();
        for (ordinal, node) in release.nodes.iter().enumerate() {
            additions.extend(self.admission(release, ordinal, node)?);
        }
        let is_planned = |id: NodeId| release.nodes.iter().any(|node| node.id == id);
        let others = || self.addresses.iter().filter(|(id, _)| !is_planned(**id));
        let surplus =
            others().filter(|(_, it)| release.ordinal_at(it) >= Some(release.nodes.len()));
        let surplus = Vec::from_iter(surplus.map(|(id, _)| *id));
        let staying = surplus.iter().find(|id| !self.leaving.contains(id));
        if staying.is_some() && release.nodes.len() < NODES_MIN {
            return Err(Obstacle::Refusal(format!(
                "fewer than {NODES_MIN} nodes survive no failure; raise nodes.replicas, or remove \
                 the others with `oncegate cluster remove-node` first"
            )));
        }
        if let Some(action) = additions.into_iter().next().or(staying.copied().map(Action::Remove))
        {
            return Ok(Some(action));
        }
        if let Some(id) = surplus.first() {
            return Err(Obstacle::Wait(format!("node {id} is transferring its shards")));
        }
        let displaced = others().find(|(id, it)| is_displaced(it) && !self.leaving.contains(id));
        Ok(displaced.map(|(id, _)| Action::Discard(*id)))
    }

    fn admission(
        &self,
        release: &Release,
        ordinal: usize,
        node: &PlannedNode,
    ) -> Result<Option<Action>, Obstacle> {
        let (id, pod, address) = (node.id, release.pod_name(ordinal), release.address(ordinal)?);
        let refuse = |fault: String| Err(Obstacle::Refusal(format!("pod {pod}: {fault}")));
        let remedy = format!("set nodes.ids.{ordinal} to an unused ID");
        if self.removed.contains(&id) || self.leaving.contains(&id) {
            return refuse(format!(
                "node {id} was removed, and its ID cannot be reused; {remedy}, and delete \
                 pvc/data-{pod}"
            ));
        }
        if let Some(rule) = invalid_region(&node.region) {
            return refuse(format!("its region {rule}"));
        }
        if let Some(rule) = node.zone.as_deref().and_then(invalid_zone) {
            return refuse(format!("its zone {rule}"));
        }
        let owner = self.addresses.iter().find(|(_, it)| **it == address).map(|(id, _)| *id);
        match (self.addresses.get(&id), owner) {
            (Some(_), Some(owner)) if owner == id => Ok(None),
            // An operator has given the pod's node another address.
            (Some(_), None) if self.pods.contains_key(&ordinal) => Ok(None),
            (Some(other), _) => refuse(format!("node {id} is a member at {other}; {remedy}")),
            (None, Some(owner)) if self.pods.get(&ordinal) == Some(&true) => refuse(format!(
                "it is ready as node {owner}; set nodes.ids.{ordinal}={owner}, or remove that \
                 node first"
            )),
            (None, Some(owner)) => Ok(Some(Action::Displace(owner))),
            (None, None) => Ok(Some(Action::Add(ordinal))),
        }
    }
}

async fn perform(hook: &Hook<'_>, meta: &Meta, action: &Action) -> Result<(), Obstacle> {
    let (client, known, base) = (hook.client, hook.client.addresses(), meta.version);
    let entry = |action, id: NodeId| Entry::new(action, AUTHOR, None).detail("id", id.0);
    let done = match *action {
        Action::Displace(id) => {
            let address = peer_address(&format!("node-{id}{REPLACED}"))?;
            let change = meta.address_change(id, &address, &known).map_err(obstacle)?;
            let entry = entry("cluster.set-address", id).detail("addr", address.to_string());
            let change = |until| client.change_with_address(base, change, address, until);
            commit(client, entry, change).await?;
            format!("node {id} no longer has a pod")
        }
        Action::Add(ordinal) => {
            let PlannedNode { id, region, zone } = &hook.release.nodes[ordinal];
            let address = hook.release.address(ordinal)?;
            let change = meta.addition_at(*id, &address, region.clone(), &known);
            let Some(change) = change.map_err(obstacle)? else { return Ok(()) };
            let entry = entry("cluster.add-node", *id).detail("addr", address.to_string());
            let entry = entry.detail("region", region.as_str()).detail("zone", zone.clone());
            let change = |until| async move {
                match zone.clone() {
                    Some(it) => {
                        client.set_zone(base, (*id, it), Some((change, address)), until).await
                    }
                    None => client.change_with_address(base, change, address, until).await,
                }
            };
            commit(client, entry, change).await?;
            format!("node {id} may join")
        }
        Action::Remove(id) | Action::Discard(id) => {
            let members = client.status().members;
            let reached = members.iter().filter(|it| it.connected).map(|it| it.peer.id).collect();
            let Some(change) = client.removal(id, &reached).map_err(obstacle)? else {
                return Ok(());
            };
            let change = |until| client.change(base, change, until);
            commit(client, entry("cluster.remove-node", id), change).await?;
            format!("node {id} is leaving")
        }
    };
    println!("{done}");
    Ok(())
}

/// Makes a change under its audit entry. `change` gets the deadline.
async fn commit<F: Future<Output = Result<Result<u64, Refusal>, SubmitError>>>(
    client: &Client,
    entry: Entry,
    change: impl FnOnce(Instant) -> F,
) -> Result<(), Obstacle> {
    let entry = entry.begin(Some(client)).await.map_err(|it| Obstacle::Wait(it.to_string()))?;
    let outcome = change(Instant::now() + TIMEOUT).await;
    let ending = match &outcome {
        Ok(Ok(_)) => Ending::SUCCEEDED,
        Ok(Err(refusal)) => Ending::failed(refusal),
        Err(error) => Ending::of_error(error),
    };
    entry.finish(ending).await;
    outcome?.map(drop).map_err(|refusal| Obstacle::Wait(format!("membership: {refusal}")))
}

fn obstacle(error: impl Into<PlacementError>) -> Obstacle {
    match error.into() {
        error @ PlacementError::Topology(TopologyError::Majority { .. }) => {
            Obstacle::Wait(error.to_string())
        }
        error => Obstacle::Refusal(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(ids: &[u64]) -> Release {
        let nodes =
            Vec::from_iter(ids.iter().map(|id| serde_json::json!({ "id": id, "region": "a" })));
        let release = serde_json::json!({
            "namespace": "n", "statefulSet": "s", "configMap": "c", "selector": "",
            "domain": "s.n.svc", "storage": "1Gi", "nodes": nodes,
        });
        serde_json::from_str(&release.to_string()).unwrap()
    }

    /// Nodes 1 to `count` in ready pods.
    fn members(count: usize) -> Membership {
        let member = |it: usize| (NodeId(it as u64 + 1), release(&[]).address(it).unwrap());
        let pods = (0..count).map(|ordinal| (ordinal, true)).collect();
        Membership { addresses: (0..count).map(member).collect(), pods, ..Membership::default() }
    }

    fn refusal(members: &Membership, ids: &[u64]) -> String {
        match members.next(&release(ids)) {
            Err(Obstacle::Refusal(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn scaling_down_waits_for_the_removal_and_keeps_three_nodes() {
        let (mut members, three) = (members(4), release(&[1, 2, 3]));
        assert!(refusal(&members, &[1, 2]).contains("fewer than 3"));
        assert_eq!(members.next(&three), Ok(Some(Action::Remove(NodeId(4)))));
        members.leaving.insert(NodeId(4));
        assert!(matches!(members.next(&three), Err(Obstacle::Wait(_))));
        members.addresses.remove(&NodeId(4));
        assert_eq!(members.next(&three), Ok(None));
    }

    #[test]
    fn scaling_up_needs_unused_ids_and_ignores_members_elsewhere() {
        let mut members = members(3);
        members.removed.insert(NodeId(5));
        members.addresses.insert(NodeId(9), peer_address("s-3.s.other.svc").unwrap());
        assert_eq!(members.next(&release(&[1, 2, 3])), Ok(None));
        assert_eq!(members.next(&release(&[1, 2, 3, 4])), Ok(Some(Action::Add(3))));
        assert!(refusal(&members, &[1, 2, 3, 4, 5]).contains("nodes.ids.4"));
        assert!(refusal(&members, &[1, 2, 3, 9]).contains("is a member at s-3.s.other.svc"));
    }

    #[test]
    fn new_id_replaces_a_node_only_if_its_pod_is_not_ready() {
        let (mut members, planned) = (members(3), release(&[1, 101, 3]));
        assert!(refusal(&members, &[1, 101, 3]).contains("ready as node 2"));
        members.pods.insert(1, false);
        assert_eq!(members.next(&planned), Ok(Some(Action::Displace(NodeId(2)))));
        members.addresses.insert(NodeId(2), peer_address(&format!("a{REPLACED}")).unwrap());
        assert_eq!(members.next(&planned), Ok(Some(Action::Add(1))));
        members.addresses.insert(NodeId(101), planned.address(1).unwrap());
        assert_eq!(members.next(&planned), Ok(Some(Action::Discard(NodeId(2)))));
        members.leaving.insert(NodeId(2));
        assert_eq!(members.next(&planned), Ok(None));
    }
}
