//! The client's view of the links between nodes.

use protocol::RecordName;

use super::Client;
use crate::links::{Bottleneck, Costs, LeaderReason, NetworkStatus};
use crate::types::ShardId;

impl Client {
    /// The round trips between the nodes, and why each leader is where it is. Reads only memory.
    pub fn network(&self) -> NetworkStatus {
        let router = self.router();

        let (matrix, metadata) = (router.matrix(), router.meta_state());
        let reason = |id: ShardId| {
            let leader = router.leader(id)?;
            let replicas = &metadata.shards.get(usize::from(id.0))?.replicas;
            let preferred = metadata.set_of(id.0).and_then(|set| set.prefer.as_deref());
            let reason = match preferred {
                Some(_) if metadata.region(leader) == preferred => LeaderReason::Preferred,
                Some(_) => LeaderReason::Temporary,
                None => Costs::of(&matrix, replicas).reason(leader),
            };
            Some((id, reason))
        };

        let leaders = router.shard_ids().filter_map(reason).collect();
        let mut status = NetworkStatus { leaders, ..NetworkStatus::of(&matrix) };

        // A standalone gateway has no row in the matrix.
        status.refusals.extend(router.flow.refuses_for().map(|cause| (router.own(), cause)));
        status
    }
}

impl Client {
    /// The link or the disk that delays the commands of a record, if any. `name` is called only
    /// while that is possible.
    pub fn bottleneck(&self, name: impl FnOnce() -> Option<RecordName>) -> Option<Bottleneck> {
        let router = self.router();
        let name = router.flow.has_paths().then(name)??;
        router.flow.path(router.shard_of(&name))?.bottleneck()
    }

    /// Whether the shard of `name` is changing its leader while this process reaches a majority of
    /// its replicas. A claim is then worth a longer wait.
    pub fn awaits_election(&self, name: &RecordName) -> bool {
        let router = self.router();
        router.awaits_election(router.shard_of(name))
    }
}
