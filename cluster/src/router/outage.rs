//! Gives the holders of keys time to return after their shard could not commit.
//!
//! A lease that ran out meanwhile says nothing about its holder, which may be about to store a
//! response or to release a grant that it never used. For [`GRACE`], a retry is therefore told that
//! the key is in progress, and not that its outcome is indeterminate. Only that answer changes: the
//! record is indeterminate as before, and nobody gains the right to send.
//!
//! The shard's leader judges this, because a gateway cannot tell its own outage from the shard's.

use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::record::{Generation, State};
use protocol::{Claim, CommandOutput, Millis, Outcome, Record, RecordName, Timestamp};

use super::Router;
use super::timing::time_left;
use crate::error::SubmitError;
use crate::runtime::task;
use crate::shard::SubmitResult;
use crate::timings::AGE_MAX;
use crate::transport::Reply;
use crate::transport::rpc::Opcode;
use crate::types::ShardId;
use crate::{clock, codec};

/// The shortest gap that is an outage. An election leaves a shorter one, so the keys of a node that
/// has crashed are blocked as soon as their leases end.
const OUTAGE_MIN: Duration = Duration::from_secs(3);

/// Lets a holder reconnect, wait out a request and a pause between retries, and commit.
const GRACE: Duration = Duration::from_secs(15);

/// How long the client should wait before it retries.
const RETRY_AFTER: Millis = Millis::from_secs(2);

/// When one replica has seen its shard commit.
#[derive(Default)]
pub(super) struct Availability {
    last_seen: Option<Instant>,
    outage: Option<Outage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Outage {
    /// `None` for the time before this process started, in which the shard may have been healthy.
    start: Option<Instant>,
    end: Instant,
}

impl Availability {
    fn observe(&mut self, now: Instant) {
        self.outage = self.recent_outage(now);
        self.last_seen = Some(now);
    }

    /// The outage whose grace has not ended. It includes a gap that lasts until `now`.
    fn recent_outage(&self, now: Instant) -> Option<Outage> {
        let in_grace_at = |moment: Instant| self.outage.filter(|it| moment < it.end + GRACE);
        match self.last_seen {
            None => Some(Outage { start: None, end: now }),
            Some(seen) if now < seen + OUTAGE_MIN => in_grace_at(now),
            Some(seen) => {
                // The holders from an outage just before this one have had no time to return.
                let earlier = in_grace_at(seen).and_then(|earlier| earlier.start);
                Some(Outage { start: earlier.or(Some(seen)), end: now })
            }
        }
    }
}

impl Outage {
    /// Whether it may be why the lease of `generation` has ended. `time` is the cluster time.
    fn explains(self, generation: &Generation, time: Timestamp) -> bool {
        let ended_at = match generation.state {
            State::InFlight { lease_until } => lease_until,
            State::Indeterminate { since } => since,
            // The holder has returned since the claim was decided.
            State::Done { .. } => return true,
            State::Over { .. } | State::Forgotten { .. } => return false,
        };
        if generation.holder.is_none() || generation.cause.is_some() {
            return false;
        }

        let age = |moment: Instant| clock::now().saturating_duration_since(moment);
        let granted = time.since(generation.granted_at).to_std();
        let ended = time.since(ended_at).to_std();
        match self.start {
            // A shard still looks available for a moment after its last commit.
            Some(start) => granted >= age(self.end) && ended <= age(start) + AGE_MAX,
            // The shard was down too if it noticed an overdue lease only when this node returned.
            None => {
                granted >= ended + generation.lease.to_std() + OUTAGE_MIN
                    && ended.abs_diff(age(self.end)) <= OUTAGE_MIN
            }
        }
    }
}

impl Router {
    /// Notes that the local replica of a shard keeps up. That counts if the shard has a quorum.
    pub(crate) fn observe_progress(&self, id: ShardId) {
        let own = self.replica(id).and_then(|replica| replica.confirmed());
        let has_quorum =
            own.is_some_and(|it| it.age <= AGE_MAX) || self.leader_applied(id).is_some();
        if let Some(cache) = self.cache(id).filter(|_| has_quorum && self.guard.trusted()) {
            cache.availability.lock().expect("no holder panics").observe(clock::now());
        }
    }

    /// Replaces the `Indeterminate` that `claim` got, if the key's holder may yet return.
    pub(super) async fn allow_for_outage(
        &self,
        claim: &Claim,
        decided: CommandOutput,
        deadline: Instant,
    ) -> SubmitResult {
        let is_resend = claim.journal.as_ref().is_some_and(|journal| journal.resends.is_some());
        if is_resend || claim.is_background() {
            return Ok(decided);
        }

        let id = self.shard_of(&claim.name);
        let asked = self.retry(id, deadline, |deadline| self.ask_leader(id, &claim.name, deadline));
        // The claim is in the log, so no error is definite.
        if !asked.await.map_err(|_| SubmitError::Lost)? {
            return Ok(decided);
        }

        let lease_until = decided.basis.time.plus(RETRY_AFTER);
        Ok(CommandOutput { outcome: Outcome::InProgress { lease_until }, ..decided })
    }

    async fn ask_leader(
        &self,
        id: ShardId,
        name: &RecordName,
        deadline: Instant,
    ) -> Result<bool, SubmitError> {
        let timeout = time_left(deadline)?;
        let Some(leader) = self.route(id)? else {
            return self.awaits_holder(id, name, timeout).await.ok_or(SubmitError::NoLeader);
        };

        let call = leader.call::<_, { codec::AWAITS_HOLDER }>(Opcode::AwaitsHolder, name, timeout);
        let reply = self.response_of(&leader, call).await?;
        codec::decode(codec::AWAITS_HOLDER, &reply).map_err(|_| SubmitError::Lost)
    }

    /// Serves [`Opcode::AwaitsHolder`].
    pub(crate) fn serve_awaits_holder(self: Arc<Self>, id: ShardId, body: &[u8], reply: Reply) {
        let Ok(name) = codec::decode::<RecordName>(codec::AWAITS_HOLDER, body) else {
            return reply.refuse();
        };
        task::spawn(async move {
            match self.awaits_holder(id, &name, reply.time_left()).await {
                Some(awaits) => reply.send(codec::encode(codec::AWAITS_HOLDER, &awaits).into()),
                None => reply.refuse(),
            }
        });
    }

    /// `None` if this node cannot read the record within `limit`.
    async fn awaits_holder(&self, id: ShardId, name: &RecordName, limit: Duration) -> Option<bool> {
        let replica = self.replica(id)?;
        let availability = &self.cache(id)?.availability;
        let outage = availability.lock().expect("no holder panics").recent_outage(clock::now());
        // When a cluster's only node ends, so does the gateway that held its keys.
        let has_peers = self.metadata().nodes.len() > 1;
        let Some(outage) = outage.filter(|it| it.start.is_some() || has_peers) else {
            return Some(false);
        };

        Some(match replica.peek_within(name, limit).await?.ok()? {
            Some(Record::Live(generation)) if generation.release.is_none() => {
                outage.explains(&generation, self.guard.time())
            }
            // The holder has released the key since the claim was decided.
            Some(Record::Live(_)) => outage.start.is_some(),
            Some(Record::Tombstone(tombstone)) => !tombstone.is_of_backup(),
            None => false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start and the end of the outage at second `now`, for a shard that was available at the
    /// seconds in `seen`.
    fn outage(seen: impl Iterator<Item = u64>, now: u64) -> Option<(Option<u64>, u64)> {
        let mut availability = Availability::default();
        let zero = Instant::now();
        seen.for_each(|second| availability.observe(zero + Duration::from_secs(second)));

        let outage = availability.recent_outage(zero + Duration::from_secs(now))?;
        let second = |moment: Instant| (moment - zero).as_secs();
        Some((outage.start.map(second), second(outage.end)))
    }

    #[test]
    fn an_election_is_no_outage() {
        assert_eq!(outage((0..=30).chain(32..=33), 33), None);
    }

    #[test]
    fn grace_begins_before_the_first_sample_and_is_bounded() {
        assert_eq!(outage(0..=30, 55), Some((Some(30), 55)));
        assert_eq!(outage((0..=30).chain(55..=69), 69), Some((Some(30), 55)));
        assert_eq!(outage((0..=30).chain(55..=70), 70), None);
    }

    #[test]
    fn outages_merge_only_within_the_grace() {
        assert_eq!(outage((0..=30).chain(55..=56), 99), Some((Some(30), 99)));
        assert_eq!(outage((0..=30).chain(55..=80), 99), Some((Some(80), 99)));
    }
}
