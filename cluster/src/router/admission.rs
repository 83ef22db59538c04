//! Applies [flow control](crate::flow) to the commands of this process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::{Claim, Command};

use super::{RemoteLeader, Router};
use crate::clock;
use crate::error::SubmitError;
use crate::flow::{Claimant, Path, Submission};
use crate::links::Bottleneck;
use crate::runtime::metric_names::OVERLOAD;
use crate::transport::Lane;
use crate::types::ShardId;

/// The most questions about refused keys in flight. They share a link that is already full.
pub(super) const LOOKUPS_MAX: usize = 32;

/// Those questions leave at this interval, so that they and their responses share packets.
const LOOKUP_INTERVAL_MS: u64 = 100;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a claim returned no result. Unlike [`SubmitError`], it is never sent to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimError {
    /// This process refused a new key, because a link or a disk could not store its response.
    Backlog(Bottleneck),
    /// Any other cause, including a full mailbox.
    Other(SubmitError),
}

impl From<SubmitError> for ClaimError {
    fn from(error: SubmitError) -> Self {
        Self::Other(error)
    }
}

impl From<ClaimError> for SubmitError {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Backlog(_) => Self::Overloaded,
            ClaimError::Other(error) => error,
        }
    }
}

impl Router {
    /// Counts a command on its path.
    ///
    /// # Errors
    /// `Backlog` for the claim of a new key whose response would not fit.
    pub(super) async fn admit(
        &self,
        id: ShardId,
        path: Arc<Path>,
        command: &Command,
        claimant: Option<Claimant>,
        deadline: Instant,
    ) -> Result<Option<Submission>, ClaimError> {
        let Command::Claim(claim) = command else { return Ok(path.follow(command)) };
        let bottleneck = match path.claim(claim, claimant, command.content_bytes()) {
            Ok(submission) => return Ok(submission),
            Err(bottleneck) => bottleneck,
        };

        // A retry gets its outcome, and a request that has begun may finish.
        let is_resend = claim.journal.as_ref().is_some_and(|journal| journal.resends.is_some());
        if is_resend || self.is_taken(id, claim, deadline).await {
            return Ok(None);
        }
        metrics::counter!(OVERLOAD, "resource" => bottleneck.name()).increment(1);
        Err(ClaimError::Backlog(bottleneck))
    }

    /// Whether the local replica or the leader has a record of the key. Writes nothing.
    async fn is_taken(&self, id: ShardId, claim: &Claim, deadline: Instant) -> bool {
        let local = self.applied_status(id, &claim.name, claim.naming).await;
        if local.is_ok_and(|status| status.generation.is_some()) {
            return true;
        }

        // On a full link, the local replica is behind.
        let Ok(Some(leader)) = self.route(id) else { return false };
        let Ok(_permit) = self.lookups.try_acquire() else { return false };
        let into_interval = self.guard.boot().as_millis() as u64 % LOOKUP_INTERVAL_MS;
        tokio::time::sleep(Duration::from_millis(LOOKUP_INTERVAL_MS - into_interval)).await;

        let leader = RemoteLeader { lane: Lane::Control, ..leader };
        let until = deadline.min(clock::now() + LOOKUP_TIMEOUT);
        let status = leader.applied_status(&claim.name, claim.naming, until).await;
        status.is_ok_and(|status| status.generation.is_some())
    }

    /// Updates the paths from the current leaders and links.
    pub(super) fn observe_flow(&self) {
        let mut ways = BTreeMap::<_, Vec<_>>::new();
        for id in self.shard_ids() {
            if let Some(way) = self.way(id) {
                ways.entry(way).or_default().push(id);
            }
        }

        self.flow.observe(self.own, &self.links.own_view(), ways);
        self.links.set_refuses_for(self.flow.refuses_for());
    }
}
