//! The meta group's leader declares nodes dead, and notes their return.
//!
//! Silence is timed only while this node leads with a quorum. A new leader starts over, so a node
//! that was itself cut off or suspended never blames the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Inner;
use crate::clock;
use crate::meta::{Healing, HealingChange, LayoutChange};
use crate::types::NodeId;

const ROUND: Duration = Duration::from_millis(500);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(inner: Arc<Inner>) {
    let (group, mut silence) = (&inner.meta_group, Silence::default());
    loop {
        tokio::time::sleep(ROUND).await;
        if !group.is_leader() || group.quorum_lost() {
            silence = Silence::default();
            continue;
        }
        let (state, reachable) = (inner.router.meta_state(), inner.client.health().reachable());
        let started = state.nodes.iter().filter(|(_, member)| member.instance.is_some());
        let silent = started.map(|(id, _)| *id).filter(|id| !reachable.contains(id)).collect();
        let dead = silence.observe(silent, state.healing(), clock::now());
        let returned = inner.fit_nodes().into_iter().find(|id| state.healing().dead.contains(id));
        let change = returned.map(HealingChange::Returned).or(dead.map(HealingChange::Dead));
        let Some(change) = change else { continue };
        let (layout, until) = (LayoutChange::Healing(change), clock::now() + PROPOSE_TIMEOUT);
        match (inner.client.change_layout(state.version, layout, until).await, change) {
            (Ok(Ok(_)), HealingChange::Dead(node)) => tracing::warn!(
                node = node.0,
                "node declared dead; its replicas are rebuilt elsewhere where placement allows"
            ),
            (Ok(Ok(_)), HealingChange::Returned(node)) => {
                tracing::info!(node = node.0, "a dead node has returned");
            }
            (result, _) => tracing::debug!(?change, ?result, "liveness change failed"),
        }
    }
}

/// Since when each node has been unreachable.
#[derive(Default)]
struct Silence(BTreeMap<NodeId, Instant>);

impl Silence {
    /// Notes the nodes that are `silent` now, and returns one that is due to be declared dead.
    fn observe(
        &mut self,
        mut silent: BTreeSet<NodeId>,
        healing: &Healing,
        now: Instant,
    ) -> Option<NodeId> {
        silent.retain(|node| !healing.drained.contains(node) && !healing.dead.contains(node));
        let since = |node| (node, self.0.get(&node).copied().unwrap_or(now));
        self.0 = silent.into_iter().map(since).collect();
        let is_due = |since: Instant| now.saturating_duration_since(since) >= healing.dead_after();
        self.0.iter().find(|(_, since)| is_due(**since)).map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unbroken_silence_outside_maintenance_counts() {
        let (mut silence, start, node) = (Silence::default(), Instant::now(), NodeId(3));
        let mut is_dead = |minute: u64, is_silent: bool, is_drained: bool| {
            let mut healing = Healing::default();
            healing.drained.extend(is_drained.then_some(node));
            let silent = BTreeSet::from_iter(is_silent.then_some(node));
            silence.observe(silent, &healing, start + Duration::from_secs(60 * minute)).is_some()
        };
        assert!(!is_dead(0, true, false) && !is_dead(9, true, false));
        assert!(!is_dead(10, false, false));
        assert!(!is_dead(11, true, false) && !is_dead(20, true, false));
        assert!(!is_dead(21, true, true) && !is_dead(500, true, true));
        assert!(!is_dead(501, true, false), "the end of a drain starts the time anew");
        assert!(is_dead(511, true, false));
    }
}
