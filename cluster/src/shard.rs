//! The command queue in front of each local shard replica.
//!
//! One actor per shard drains the mailbox and proposes the commands as one log entry. The actor
//! holds no authoritative state: if it fails, pending responses are lost but decisions are not.

mod actor;
mod expiry;
mod gather;
mod inflight;
#[cfg(feature = "testing")]
mod injected_bugs;
mod leader_transfer;
mod proposals;
mod quota;
mod repair;
mod stamper;
mod waiters;

use std::sync::Arc;
use std::time::Instant;

use protocol::naming::Qualifier;
use protocol::{Command, CommandOutput};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use self::actor::Actor;
pub use self::leader_transfer::TransferError;
use self::leader_transfer::{GIVE_UP_MAX, TransferRequest, taken_over};
pub(crate) use self::proposals::Proposals;
pub(crate) use self::quota::Quotas;
pub(crate) use self::waiters::Responder;
use crate::clock::ClockGuard;
use crate::error::SubmitError;
use crate::features::ActiveVersion;
use crate::meta::{FirstLook, SharedMetaState};
use crate::raft::Replica;
use crate::runtime::memory::MemoryShare;
use crate::runtime::metric_names::OVERLOAD;
use crate::runtime::task;
use crate::storage::space::DiskWatch;
use crate::types::NodeId;

/// The mailbox length at which a shard refuses new work. At 20,000 commands per second this is
/// 200 ms of work, beyond which an overload error is more useful than queueing.
const NEW_WORK_MAX: usize = 4096;

/// The mailbox capacity per shard. The rest is for the commands of granted claims: if new claims
/// could crowd out a renewal or a completion, overload would make its key indeterminate.
const MAILBOX_MAX: usize = 4 * NEW_WORK_MAX;

/// The memory limit for the names and responses of a node's in-flight commands.
const WEIGHT_MAX: u64 = 128 << 20;

/// The smallest such limit. It fits a restored record with all of its revisions.
const WEIGHT_MIN: u64 = 20 << 20;

/// The result of submitting a command.
pub(crate) type SubmitResult = Result<CommandOutput, SubmitError>;

/// A command waiting to be proposed.
pub(crate) struct Submit {
    pub(crate) command: Command,
    qualifier: Option<Qualifier>,
    /// When the caller stops waiting.
    pub(crate) deadline: Instant,
    pub(crate) respond: Responder,
    weight: OwnedSemaphorePermit,
}

/// Limits the memory of a node's in-flight commands. Clones share the limit.
#[derive(Clone)]
pub(crate) struct Admission(Arc<Semaphore>);

impl Admission {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(weight_max_kib())))
    }
}

/// A shared handle to a local shard.
#[derive(Clone)]
pub(crate) struct ShardHandle {
    replica: Replica,
    mailbox: mpsc::Sender<Submit>,
    transfers: mpsc::Sender<TransferRequest>,
    admission: Admission,
}

impl ShardHandle {
    /// Starts the shard's actor.
    #[allow(clippy::too_many_arguments, reason = "each one is a distinct dependency")]
    pub(crate) fn start(
        replica: Replica,
        guard: Arc<ClockGuard>,
        disk: Arc<DiskWatch>,
        quotas: Arc<Quotas>,
        admission: Admission,
        proposals: Proposals,
        version: ActiveVersion,
        metadata: SharedMetaState,
        first_look: FirstLook,
    ) -> Self {
        let (mailbox, queue) = mpsc::channel(MAILBOX_MAX);
        // One transfer at a time: after the first, this node is no longer the leader.
        let (transfers, request) = mpsc::channel(1);
        task::spawn(
            Actor::new(
                replica.clone(),
                guard,
                disk,
                quotas,
                proposals,
                version,
                metadata,
                first_look,
                queue,
                request,
            )
            .run(),
        );
        Self { replica, mailbox, transfers, admission }
    }

    /// The shard's replica on this node.
    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The commands in the mailbox, and the number at which new work is refused.
    pub(crate) fn queue(&self) -> (usize, usize) {
        (MAILBOX_MAX - self.mailbox.capacity(), NEW_WORK_MAX)
    }

    /// Whether the actor has exited. Before shutdown, that indicates an internal error.
    pub(crate) fn has_lost_its_actor(&self) -> bool {
        self.mailbox.is_closed()
    }

    /// Queues a command if this node is the shard's leader. `respond` always receives a result.
    pub(crate) fn submit(
        &self,
        command: Command,
        qualifier: Option<Qualifier>,
        deadline: Instant,
        respond: Responder,
    ) {
        if command.name().is_too_long() {
            return respond.send(Err(SubmitError::NameTooLong));
        }
        if !self.replica.leads() {
            return respond.send(Err(SubmitError::NoLeader));
        }
        // New work cannot take the last quarter of the memory.
        let is_crowded = MAILBOX_MAX - self.mailbox.capacity() >= NEW_WORK_MAX
            || self.admission.0.available_permits() < weight_max_kib() / 4;
        if is_crowded && matches!(command, Command::Claim(_) | Command::Import(_)) {
            return respond.send(Err(overloaded()));
        }
        let weight = self.admission.0.clone().try_acquire_many_owned(weight_kib(&command));
        let Ok(weight) = weight else {
            return respond.send(Err(overloaded()));
        };
        let submit = Submit { command, qualifier, deadline, respond, weight };
        match self.mailbox.try_send(submit) {
            Ok(()) => {}
            Err(TrySendError::Full(submit)) => submit.respond.send(Err(overloaded())),
            Err(TrySendError::Closed(submit)) => submit.respond.send(Err(SubmitError::Stopping)),
        }
    }
}

impl ShardHandle {
    /// Transfers leadership from this node to `to`. Commands that arrive meanwhile fail with a
    /// definite error, so their callers can retry at the new leader.
    ///
    /// # Errors
    /// If the transfer failed or could not be confirmed.
    pub(crate) async fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        if !self.replica.leads() {
            return Err(TransferError::NotLeader);
        }
        let (done, given_up) = oneshot::channel();
        self.transfers
            .try_send(TransferRequest { to, done })
            .map_err(|_| TransferError::UnderWay)?;
        match timeout(GIVE_UP_MAX, given_up).await {
            Ok(given_up) => given_up.unwrap_or(Err(TransferError::NotLeader))?,
            // The shard is stalled. The actor discards the request if it receives it later.
            Err(_) => return Err(TransferError::NotElected),
        }
        taken_over(&self.replica, to).await
    }

    /// Like [`ShardHandle::transfer_leadership`], for a node whose storage is stalled. Commands in
    /// flight may end with an indefinite error.
    ///
    /// # Errors
    /// If the transfer failed or could not be confirmed.
    pub(crate) async fn abandon_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        leader_transfer::abandon(&self.replica, to).await
    }
}

/// Counts a rejection due to a full queue.
fn overloaded() -> SubmitError {
    metrics::counter!(OVERLOAD, "resource" => "shard_queue").increment(1);
    SubmitError::Overloaded
}

fn weight_max_kib() -> usize {
    (MemoryShare::COMMANDS.cap(WEIGHT_MAX).max(WEIGHT_MIN) >> 10) as usize
}

/// The memory used by a command, rounded up to KiB.
fn weight_kib(command: &Command) -> u32 {
    let bytes = command.name().as_bytes().len() + command.content_bytes();
    (bytes / 1024 + 1) as u32
}
