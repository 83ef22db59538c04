//! Replays from local replicas, without a log entry or a round trip.
//!
//! A replica can lag without knowing it, so leaders are polled for their applied index as of their
//! last quorum confirmation. A replica at that index has every record completed by then. While the
//! confirmation is recent, none of those keys can have executed again, because a forgotten record
//! blocks claims for longer than that.

use std::sync::Arc;
use std::time::Duration;

use protocol::decide::answer_applied;
use protocol::naming::Qualifier;
use protocol::{Claim, CommandOutput, Record, ShardPosition};

use super::Router;
use super::confirmation::{Confirmation, Entry};
use crate::clock;
use crate::raft::QuorumConfirmation;
use crate::shard::ShardHandle;
use crate::timings::AGE_MAX;
use crate::transport::Reply;
use crate::types::ShardId;

/// After this long, a replay stops waiting for the local disk and goes to the leader.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(250);

impl Router {
    /// The applied index that a group's leader on another node reported recently.
    pub(crate) fn leader_applied(&self, id: ShardId) -> Option<u64> {
        self.cache(id)?.known.newest(clock::now())
    }

    /// Serves a retry of a completed request locally, and returns the age of the read index. `None`
    /// if the claim must go through the log.
    pub(crate) async fn replay_local(
        &self,
        claim: &Claim,
        qualifier: Option<Qualifier>,
    ) -> Option<(CommandOutput, Duration)> {
        let started = clock::now();
        let (shard, position, age) = self.readable_replica(claim)?;
        let record = shard.replica().peek_within(&claim.name, READ_TIMEOUT).await?.ok()??;
        if age + clock::now().saturating_duration_since(started) > AGE_MAX {
            return None;
        }
        Some((self.replay(&shard, claim, qualifier, &record, position)?, age))
    }

    /// Like [`Router::replay_local`], but may read the disk on the calling thread.
    pub(crate) fn answer_applied(
        &self,
        claim: &Claim,
        qualifier: Option<Qualifier>,
    ) -> Option<CommandOutput> {
        let (shard, position, _) = self.readable_replica(claim)?;
        let record = shard.replica().peek_blocking(&claim.name).ok()??;
        self.replay(&shard, claim, qualifier, &record, position)
    }

    fn replay(
        &self,
        shard: &ShardHandle,
        claim: &Claim,
        qualifier: Option<Qualifier>,
        record: &Record,
        position: ShardPosition,
    ) -> Option<CommandOutput> {
        // A later naming may have given the name to another caller.
        if shard.replica().counters().latest_naming > claim.naming
            || qualifier.is_some_and(|it| !it.applies_to(position.time, Some(record)))
        {
            return None;
        }
        let outcome = answer_applied(Some(record), claim, self.guard.stamp().ok()?)?;
        Some(CommandOutput { outcome, basis: position })
    }

    /// The local replica, its position and the age of its read index, if that is recent.
    fn readable_replica(
        &self,
        claim: &Claim,
    ) -> Option<(Arc<ShardHandle>, ShardPosition, Duration)> {
        if claim.name.is_too_long() || !self.features.active.is_in_window() {
            return None;
        }
        let id = self.shard_of(&claim.name);
        let shard = self.shard(id).filter(|shard| !shard.replica().is_sidelined())?;
        let replica = shard.replica();
        let position = replica.shard_position();
        let leads = || Some(replica.confirmed()?.age).filter(|age| *age <= AGE_MAX);
        let known = &self.shards[id].cache.known;
        // A new leader may also hold a read index from its predecessor.
        let ages = [known.covers(position.index, clock::now()), leads()];
        let age = ages.into_iter().flatten().min()?;
        Some((shard, position, age))
    }

    /// Serves this node's confirmation.
    pub(crate) fn serve_confirm(&self, reply: Reply) {
        let entry = |id: ShardId| {
            let replica = self.replica(id)?;
            let QuorumConfirmation { term, index, age } = replica.confirmed()?;
            let members = replica.stable_members();
            // Rounded up, so that the age is never understated.
            let (age_ms, filling) = (age.as_millis() as u64 + 1, replica.is_filling());
            Some(Entry { shard: id.0, term, index, age_ms, members, filling })
        };
        let leader = |id: ShardId| Some((id.0, self.replica(id)?.leadership()?));
        let groups = || self.groups();
        let (shards, leaders) = (groups().filter_map(entry).collect(), groups().filter_map(leader));
        // Read after the confirmations, so that the version includes all changes before them.
        let applied = self.meta_group.as_ref().map_or(0, |group| group.meta().borrow().version);
        let (eligibility, metadata_version) =
            (self.eligibilities.own(), self.metadata.borrow().version.max(applied));
        let (leaders, rows) = (leaders.collect(), self.links.shared_rows());
        let report = Confirmation { eligibility, metadata_version, shards, leaders, rows };
        reply.send(report.encode().into());
    }
}
