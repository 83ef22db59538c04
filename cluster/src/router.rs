//! Takes each command to the leader of its shard, whether that is on this node or on another.
//!
//! Suppose that a gateway claims a key whose shard is led by node 2, and the connection breaks
//! before the reply arrives. The obvious answer is to send the command again until some leader
//! replies. But node 2 may have committed it, and a later error such as "no leader" would then tell
//! the caller that nothing has happened, while it holds a grant that nobody uses.
//!
//! So every error is either *definite*, which means that the command has had no effect, or
//! *indefinite*. The router retries only definite errors that pass by themselves: a missing leader
//! and an untrusted clock. It returns an indefinite error as it is. The caller's state machine then
//! finds out what has happened, or repeats the command knowingly.
//!
//! A command takes these steps, starting at [`Router::submit`]:
//!
//! 1. Its record's name selects the shard.
//! 2. If the way to that shard is distant or congested, `admission` counts the command, and may
//!    refuse a new key.
//! 3. The router finds the leader. It believes a local voter first, and otherwise what `discovery`
//!    has polled from the nodes. A wrong guess is safe, because a node that does not lead refuses.
//! 4. The command goes to the local shard's mailbox, or `forward` sends it to the leader. `route`
//!    may choose a relay, to go around a bad link.
//! 5. The router notes the log position of the result. Later claims carry that position, which
//!    shows the shard that they are not delayed copies; see [`Router::seen`].
//!
//! A read that must be current goes through the log too, because a node may believe that it leads
//! after it has been replaced. A replay can skip the log, under the rules in `follower_read`.
//!
//! Every process has one router. A node's router also holds its replicas, and answers the commands
//! that other processes forward (`serve`). A standalone gateway's router has no replicas, and
//! copies the cluster's metadata from the nodes (`metadata_sync`).

mod addresses;
mod admission;
mod completions;
mod confirmation;
mod discovery;
mod eligibility;
mod feature_table;
mod follower_read;
#[cfg(feature = "testing")]
mod formats;
mod forward;
mod hedged_read;
#[cfg(feature = "testing")]
mod injected_bugs;
mod leader_cache;
mod list;
mod metadata_sync;
mod name_lookup;
mod outage;
mod reach;
mod read_index;
pub(crate) mod relay;
mod restore;
mod route;
mod serve;
pub(crate) mod shard_commands;
mod shard_table;
mod storage_reports;
mod time_sync;
pub(crate) mod timing;
mod usage;

use std::borrow::Cow;
use std::pin::pin;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Instant;

use protocol::naming::Qualifier;
use protocol::{Command, CommandOutput, Outcome, RecordName, ShardPosition};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

pub use self::admission::ClaimError;
pub use self::completions::COMPLETION_TIMEOUT;
pub(crate) use self::confirmation::{Eligibility, fetch_confirmation};
use self::discovery::MetadataVersion;
use self::eligibility::EligibilityTable;
use self::feature_table::FeatureTable;
#[cfg(feature = "testing")]
pub(crate) use self::formats::formats;
pub(crate) use self::forward::RemoteLeader;
use self::forward::{under_one_policy, wait_until_visible};
pub(crate) use self::hedged_read::FollowerReplay;
use self::leader_cache::LeaderCache;
use self::shard_table::ShardTable;
use crate::capacity::Capacity;
use crate::clock::{self, ClockGuard};
use crate::config::Peer;
use crate::error::SubmitError;
use crate::flow::{Claimant, Flow};
use crate::links::Links;
use crate::meta::placement::SlotTable;
use crate::meta::{FirstLook, Meta, SharedMetaState, Summary, initial_sets};
use crate::raft::{Inbound, RecordLookup, Replica};
use crate::shard::{Responder, ShardHandle, SubmitResult};
use crate::transport::{Lane, Transport};
use crate::types::address::Addresses;
use crate::types::{NodeId, ShardId};

/// A forwarded command.
#[derive(Serialize, Deserialize)]
pub(crate) struct Forward<'a> {
    pub(crate) command: Cow<'a, Command>,
    pub(crate) qualifier: Option<Qualifier>,
    /// How long the caller still waits, in milliseconds; a duration, since the nodes' clocks
    /// differ.
    pub(crate) timeout_ms: u64,
}

/// A forwarded read.
#[derive(Serialize, Deserialize)]
struct ForwardRead {
    name: RecordName,
    timeout_ms: u64,
}

type ReadResult = Result<RecordLookup, SubmitError>;

/// Routes commands to leaders.
pub(crate) struct Router {
    own: NodeId,
    /// The configured initial members.
    seeds: Vec<Peer>,
    /// Their addresses, including host names.
    configured: Addresses,
    /// Where members that have moved may be. These addresses are dialed last.
    address_hints: Mutex<Addresses>,
    table: RwLock<SlotTable>,
    shards: ShardTable,
    /// This node's replica of the meta group; a gateway has none.
    meta_group: Option<Replica>,
    meta_cache: LeaderCache,
    /// The newest known cluster metadata.
    metadata: watch::Sender<Arc<Meta>>,
    /// The same with its policy chunks, for serving other processes.
    pub(crate) meta_state: SharedMetaState,
    pub(crate) first_look: FirstLook,
    /// Held while peers are updated, so that an older version cannot overwrite a newer one.
    updating_peers: Mutex<()>,
    /// Newer metadata whose chunks are still to be fetched, and the node that has them.
    to_download: watch::Sender<Option<(NodeId, Summary)>>,
    pub(crate) features: FeatureTable,
    pub(crate) capacity: Arc<Capacity>,
    /// The version last reported by a remote meta group leader.
    newest: Mutex<Option<MetadataVersion>>,
    eligibilities: EligibilityTable,
    pub(crate) links: Links,
    pub(crate) flow: Flow,
    /// Limits the questions to leaders about keys that `flow` would refuse.
    lookups: Semaphore,
    detached: completions::Detached,
    relayed: relay::Relayed,
    /// Triggers an early poll when a request needs a leader.
    poll_now: Notify,
    transport: Arc<dyn Transport>,
    guard: Arc<ClockGuard>,
}

/// A router's dependencies.
pub(crate) struct RouterParts {
    pub(crate) own: NodeId,
    pub(crate) seeds: Vec<Peer>,
    pub(crate) configured: Addresses,
    /// The number of shards to assume until the metadata is known.
    pub(crate) shards: u16,
    pub(crate) meta_group: Option<Replica>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) guard: Arc<ClockGuard>,
    /// As [`crate::NodeConfig::held_version`].
    pub(crate) held_version: Option<u16>,
}

impl Router {
    /// A router of a process that has no replicas of shards yet.
    pub(crate) fn new(parts: RouterParts) -> Self {
        let RouterParts { own, seeds, configured, shards, meta_group, transport, guard, .. } =
            parts;
        let metadata = watch::Sender::<Arc<Meta>>::default();
        let table = RwLock::new(SlotTable::new(&initial_sets(shards, &[]), shards));
        let router = Self {
            own,
            seeds,
            configured,
            address_hints: Mutex::default(),
            table,
            shards: ShardTable::new(),
            meta_group,
            meta_cache: LeaderCache::default(),
            metadata,
            meta_state: Arc::default(),
            first_look: FirstLook::default(),
            updating_peers: Mutex::default(),
            to_download: watch::Sender::default(),
            features: FeatureTable::new(parts.held_version),
            capacity: Arc::default(),
            newest: Mutex::default(),
            eligibilities: EligibilityTable::default(),
            links: Links::new(own),
            flow: Flow::default(),
            lookups: Semaphore::new(admission::LOOKUPS_MAX),
            detached: completions::Detached::default(),
            relayed: relay::Relayed::default(),
            poll_now: Notify::new(),
            transport,
            guard,
        };
        if let Some(group) = &router.meta_group {
            router.update_metadata(group.meta().borrow().clone());
        }
        router
    }

    /// The id of this process.
    pub(crate) fn own(&self) -> NodeId {
        self.own
    }

    /// The connections to the nodes.
    pub(crate) fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    /// The guarded clocks of this process.
    pub(crate) fn guard(&self) -> &ClockGuard {
        &self.guard
    }

    /// The newest cluster metadata that this process has seen.
    pub(crate) fn metadata(&self) -> Arc<Meta> {
        self.metadata.borrow().clone()
    }

    fn table(&self) -> std::sync::RwLockReadGuard<'_, SlotTable> {
        self.table.read().expect(UNPOISONED)
    }

    /// The shards that requests use, in order.
    pub(crate) fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        let serving = self.table().serving.clone();
        (0..serving.len()).map(move |position| serving[position])
    }

    /// Every shard that may have a local replica, whether or not requests use it.
    fn known_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.table().id_count).map(ShardId)
    }

    /// Those, and the meta group.
    pub(crate) fn groups(&self) -> impl Iterator<Item = ShardId> + use<> {
        self.known_shards().chain([ShardId::META])
    }

    /// This node's replicas of shards.
    pub(crate) fn shards(&self) -> Vec<(ShardId, Arc<ShardHandle>)> {
        self.known_shards().filter_map(|id| Some((id, self.shard(id)?))).collect()
    }

    /// Sets or clears a shard's local replica and returns the previous one.
    pub(crate) fn put(
        &self,
        id: ShardId,
        replica: Option<Arc<ShardHandle>>,
    ) -> Option<Arc<ShardHandle>> {
        let mut here = self.shards[id].here.write().expect(UNPOISONED);
        std::mem::replace(&mut *here, replica)
    }

    /// This node's replica of a shard, or of the meta group.
    pub(crate) fn replica(&self, id: ShardId) -> Option<Replica> {
        match id {
            ShardId::META => self.meta_group.clone(),
            _ => self.shard(id).map(|shard| shard.replica().clone()),
        }
    }

    /// The Raft request handler of a local replica.
    pub(crate) fn inbound(&self, id: ShardId) -> Option<Arc<Inbound>> {
        match id {
            ShardId::META => self.meta_group.as_ref().map(|replica| replica.inbound().clone()),
            _ => self.shard(id).map(|shard| shard.replica().inbound().clone()),
        }
    }

    /// The handle of a local shard replica.
    pub(crate) fn shard(&self, id: ShardId) -> Option<Arc<ShardHandle>> {
        self.shards.get(id)?.here.read().expect(UNPOISONED).clone()
    }

    fn cache(&self, id: ShardId) -> Option<&LeaderCache> {
        match id {
            ShardId::META => Some(&self.meta_cache),
            _ => self.shards.get(id).map(|shard| &shard.cache),
        }
    }

    /// The shard that owns a name.
    pub(crate) fn shard_of(&self, name: &RecordName) -> ShardId {
        self.table().shard_of(name)
    }

    /// The position to attach to a claim for `name`: the highest index seen for its shard and an
    /// estimate of the leader's clock.
    ///
    /// # Errors
    /// If the local clock is not trusted. The claim must not be submitted.
    pub(crate) fn seen(&self, name: &RecordName) -> Result<ShardPosition, SubmitError> {
        let id = self.shard_of(name);
        let seen = &self.shards[id].cache.seen;
        if let Some(shard) = self.shard(id) {
            // The local replica's applied position is committed, so it counts as observed.
            seen.observe(shard.replica().shard_position());
        }
        let own = self.guard.stamp().map_err(|_| SubmitError::ClockNotTrusted)?;
        let time = match self.leader(id) {
            Some(leader) if leader != self.own => self.guard.estimate(leader),
            _ => own,
        };
        Ok(seen.shard_position(time))
    }

    /// The leader of a shard, or of the meta group, as far as this process knows.
    pub(crate) fn leader(&self, id: ShardId) -> Option<NodeId> {
        let known_here = |replica: &Replica| {
            let leader = replica.leader();
            // A local voter's view overrides the cache, even if it has no leader.
            (leader.is_some() || replica.is_voter(self.own)).then_some(leader)
        };
        let here = match id {
            ShardId::META => self.meta_group.as_ref().and_then(known_here),
            _ => self.shard(id).and_then(|shard| known_here(shard.replica())),
        };
        here.unwrap_or_else(|| self.cache(id)?.leader(clock::now()))
    }

    /// Whether a shard is being restored from a backup.
    pub(crate) fn is_filling(&self, id: ShardId) -> bool {
        let here = self.replica(id).map(|replica| replica.is_filling());
        here.or_else(|| Some(self.cache(id)?.is_filling())).unwrap_or(false)
    }

    /// Returns the shard's leader, or triggers a poll and fails.
    pub(crate) fn require_leader(&self, id: ShardId) -> Result<NodeId, SubmitError> {
        self.leader(id).ok_or_else(|| {
            self.poll_now.notify_waiters();
            SubmitError::NoLeader
        })
    }

    /// Submits a command to its shard's leader, and retries definite errors until `deadline`.
    pub(crate) fn submit(
        &self,
        command: &Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
    ) -> impl Future<Output = SubmitResult> {
        self.submit_until(command, qualifier, None, deadline, deadline)
    }

    /// Like [`Router::submit`], for a claim that is charged to `claimant`.
    pub(crate) fn claim(
        &self,
        claim: &Command,
        qualifier: Option<Qualifier>,
        claimant: Option<Claimant>,
        deadline: Instant,
    ) -> impl Future<Output = Result<CommandOutput, ClaimError>> {
        self.submit_until(claim, qualifier, claimant, deadline, deadline)
    }

    /// Like [`Router::submit`], but a command that has been sent is awaited until `wait_until`.
    async fn submit_until<E: From<SubmitError> + From<ClaimError>>(
        &self,
        command: &Command,
        qualifier: Option<Qualifier>,
        claimant: Option<Claimant>,
        deadline: Instant,
        wait_until: Instant,
    ) -> Result<CommandOutput, E> {
        if command.name().is_too_long() {
            return Err(SubmitError::NameTooLong.into());
        }
        #[cfg(feature = "testing")]
        let command = &injected_bugs::twisted(command.clone());
        let id = self.shard_of(command.name());
        let submission = match self.flow.path(id) {
            Some(path) => Box::pin(self.admit(id, path, command, claimant, deadline)).await?,
            None => None,
        };

        let decided =
            self.retry(id, deadline, |_| self.try_submit(id, command, qualifier, wait_until)).await;
        #[cfg(feature = "testing")]
        let decided = match injected_bugs::again(command, &decided) {
            Some(again) => {
                self.retry(id, deadline, |until| self.try_submit(id, &again, qualifier, until))
                    .await
            }
            None => decided,
        };
        let decided = decided?;

        if let Some(submission) = submission {
            submission.decided(&decided.outcome);
        }
        self.shards[id].cache.seen.observe(decided.basis);
        wait_until_visible(&decided).await;
        if let (Command::Claim(claim), Outcome::Indeterminate) = (command, &decided.outcome) {
            return Ok(Box::pin(self.allow_for_outage(claim, decided, deadline)).await?);
        }
        Ok(under_one_policy(decided)?)
    }

    /// Reads a record through its shard's log, retrying definite errors until `deadline`.
    pub(crate) async fn read(&self, name: &RecordName, deadline: Instant) -> ReadResult {
        if name.is_too_long() {
            return Err(SubmitError::NameTooLong);
        }
        let id = self.shard_of(name);
        let found = self.retry(id, deadline, |deadline| self.try_read(id, name, deadline)).await?;
        self.shards[id].cache.seen.observe(found.basis);
        Ok(found)
    }

    async fn try_submit(
        &self,
        id: ShardId,
        command: &Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
    ) -> SubmitResult {
        self.features.active.check(&(command, qualifier))?;
        let Some(remote) = self.command_route(id)? else {
            let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
            let response = pin!(submit_here(&shard, command.clone(), qualifier, deadline));
            let decided = self.unless_stranded(id, None, command, response).await;
            if matches!(decided, Err(SubmitError::NoLeader | SubmitError::Lost)) {
                self.note_disturbance(id);
            }
            return decided;
        };
        self.submit_to(&remote, command, qualifier, deadline).await
    }

    /// Forwards a command once, and takes the first answer: the leader's, or the local replica's.
    async fn submit_to(
        &self,
        remote: &RemoteLeader<'_>,
        command: &Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
    ) -> SubmitResult {
        let saves_time = !remote.is_relay && self.links.is_distant(remote.node);
        let shard = saves_time.then(|| self.shard(remote.shard)).flatten();
        let expected = shard.map(|shard| shard.replica().expect_answer());
        let ticket = expected.as_ref().map(|expected| expected.ticket());

        // Pinned here, because futures passed by value are stored twice.
        let response = pin!(remote.submit(command, qualifier, ticket, deadline));
        let response = pin!(self.response_of(remote, response));
        let response = pin!(self.unless_stranded(remote.shard, Some(remote), command, response));
        let Some(expected) = expected else { return response.await };
        tokio::select! {
            biased;
            Some(decided) = expected.answer() => Ok(decided),
            decided = response => decided,
        }
    }

    /// An index that covers every command of a shard that was answered before this call.
    pub(crate) async fn read_index(&self, id: ShardId, deadline: Instant) -> Option<u64> {
        // Any linearizable read has that position.
        let lookup = self.try_read(id, &RecordName::from_bytes(Vec::new()), deadline).await;
        lookup.ok().map(|lookup| lookup.basis.index)
    }

    async fn try_read(&self, id: ShardId, name: &RecordName, deadline: Instant) -> ReadResult {
        #[cfg(feature = "testing")]
        if let Some(stale) = injected_bugs::stale(self.shard(id), name).await {
            return stale;
        }
        let Some(remote) = self.route(id)? else {
            let shard = self.shard(id).ok_or(SubmitError::NoLeader)?;
            return read_here(&shard, name.clone(), deadline).await;
        };
        self.response_of(&remote, remote.read(name, deadline)).await
    }

    /// A handle for requests to `leader` about `shard`.
    pub(crate) fn remote_leader(&self, leader: NodeId, shard: ShardId) -> RemoteLeader<'_> {
        RemoteLeader {
            transport: &*self.transport,
            node: leader,
            shard,
            is_relay: false,
            lane: Lane::Data,
        }
    }
}

const UNPOISONED: &str = "nothing panics while it holds a replica's place";

/// Submits a command to the local replica, which must be the leader.
pub(crate) async fn submit_here(
    shard: &ShardHandle,
    command: Command,
    qualifier: Option<Qualifier>,
    deadline: Instant,
) -> SubmitResult {
    let (sender, response) = oneshot::channel();
    shard.submit(command, qualifier, deadline, Responder::Local(sender));
    match tokio::time::timeout_at(deadline.into(), response).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => Err(SubmitError::Lost),
        Err(_) => Err(SubmitError::TimedOut),
    }
}

/// A linearizable read. Committing an `Expire` first proves leadership after the read began, and
/// brings the record up to the entry's time.
async fn read_here(shard: &ShardHandle, name: RecordName, deadline: Instant) -> ReadResult {
    let expired: CommandOutput =
        submit_here(shard, Command::Expire { name: name.clone() }, None, deadline).await?;
    let found = shard.replica().find(name).await.map_err(|_| SubmitError::Stopping)?;
    debug_assert!(found.basis.index >= expired.basis.index, "answers follow their application");
    Ok(found)
}
