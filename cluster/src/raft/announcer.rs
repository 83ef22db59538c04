//! The leader's part in [answers by followers](super::answers).
//!
//! Once the leader has synced an entry, it tells each follower that has a ticket in it. From then
//! on the entry may be acknowledged, although the leader does not know yet that it is committed.
//! Whatever promises to cover every acknowledged entry must therefore cover the announced ones.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::Command;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Replica;
use super::integrity::Gate;
use super::network::APPEND_TIMEOUT;
use super::types::LogId;
use super::wire::WireLogId;
use crate::error::SubmitError;
#[cfg(feature = "testing")]
use crate::runtime::failpoint::{Bug, is_planted};
use crate::transport::rpc::Opcode;
use crate::transport::{Request, Transport};
use crate::types::{NodeId, ShardId};
use crate::{clock, codec};

/// Identifies a command that a follower has forwarded. Two commands can have the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) follower: NodeId,
    pub(crate) number: u64,
}

/// The tickets of an entry, each with the position of its command.
pub(super) type Tickets = Arc<[(Ticket, u32)]>;

/// The body of [`Opcode::Synced`].
#[derive(Serialize, Deserialize)]
pub(super) struct Synced {
    /// An entry that the sender proposed as the leader, and has synced.
    pub(super) log_id: WireLogId,
    /// The numbers of the recipient's tickets, and the positions of their commands in the entry.
    pub(super) commands: Vec<(u64, u32)>,
}

pub(super) struct Announcer {
    shard: ShardId,
    transport: Arc<dyn Transport>,
    gate: Gate,
    /// The announced entries that may not be applied here yet, in order.
    announced: Mutex<VecDeque<(LogId, Instant)>>,
    /// The last entry that this process has announced to each follower.
    latest: Mutex<BTreeMap<NodeId, LogId>>,
    /// The last entry that an earlier process may have announced, to any follower.
    inherited: Option<LogId>,
}

impl Announcer {
    pub(super) fn new(
        shard: ShardId,
        transport: Arc<dyn Transport>,
        gate: Gate,
        inherited: Option<LogId>,
    ) -> Self {
        Self {
            shard,
            transport,
            gate,
            announced: Mutex::default(),
            latest: Mutex::default(),
            inherited,
        }
    }

    /// Tells the holders of `tickets` that this replica has synced their entry.
    pub(super) fn announce(&self, log_id: LogId, tickets: &Tickets) {
        self.lock().push_back((log_id, clock::now()));

        let mut followers = BTreeMap::<NodeId, Vec<_>>::new();
        for (ticket, position) in tickets.iter() {
            followers.entry(ticket.follower).or_default().push((ticket.number, *position));
        }
        followers.retain(|follower, _| self.gate.may_participate(*follower));

        for (follower, commands) in followers {
            self.latest.lock().expect("no holder panics").insert(follower, log_id);
            let body = codec::encode(codec::SYNCED, &Synced { log_id: log_id.into(), commands });
            let request =
                Request { kind: Opcode::Synced.into(), shard: self.shard, body: body.into() };
            // If the message is lost, the follower gets this leader's answer a little later.
            drop(self.transport.call(follower, request, APPEND_TIMEOUT));
        }
    }

    /// The last entry that `follower` may have answered for.
    pub(super) fn latest_to(&self, follower: NodeId) -> Option<LogId> {
        self.latest.lock().expect("no holder panics").get(&follower).copied().or(self.inherited)
    }

    /// For how long an entry after `applied` may have been acknowledged.
    pub(super) fn lead_over(&self, applied: Option<LogId>) -> Duration {
        let mut announced = self.lock();
        while announced.front().is_some_and(|(log_id, _)| Some(*log_id) <= applied) {
            announced.pop_front();
        }

        #[cfg(feature = "testing")]
        if is_planted(Bug::ConfirmsBehindAnswers) {
            return Duration::ZERO;
        }
        announced
            .front()
            .map_or(Duration::ZERO, |(_, at)| clock::now().saturating_duration_since(*at))
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(LogId, Instant)>> {
        self.announced.lock().expect("no holder panics")
    }
}

/// A leader's applied state, once it covers what followers have answered. Lists, searches and
/// backups are methods of this handle, which only [`Replica::applies_announced`] returns.
pub(crate) struct LeaderRead<'a>(&'a Replica);

impl LeaderRead<'_> {
    pub(super) fn replica(&self) -> &Replica {
        self.0
    }
}

impl Replica {
    /// Whether this leader may leave the answer to `command` to a follower.
    ///
    /// A follower that has silently lost a record would grant its key again, and only that grant
    /// would reveal the damage. So the leader answers every claim for which it may have a record.
    pub(crate) fn may_delegate(&self, command: &Command) -> bool {
        #[cfg(feature = "testing")]
        if is_planted(Bug::FollowerGrantsTakenKey) {
            return true;
        }
        !matches!(command, Command::Claim(_)) || self.records.lacks(command.name().as_bytes())
    }

    /// Waits until this replica has applied every entry that it has let a follower answer for.
    ///
    /// # Errors
    /// `NoLeader` if the replica does not learn in time what became of those entries.
    pub(crate) async fn applies_announced(&self) -> Result<LeaderRead<'_>, SubmitError> {
        let last = self.announcer.lock().back().map(|(log_id, _)| *log_id);
        #[cfg(feature = "testing")]
        let last = last.filter(|_| !is_planted(Bug::ReadsBehindAnswers));
        if last.is_none() {
            return Ok(LeaderRead(self));
        }

        let applied = self.until(|metrics| (metrics.last_applied >= last).then_some(true));
        match timeout(APPEND_TIMEOUT, applied).await {
            Ok(true) => Ok(LeaderRead(self)),
            Ok(false) | Err(_) => Err(SubmitError::NoLeader),
        }
    }
}
