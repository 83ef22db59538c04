//! Turns the commands that wait for a shard's leader into log entries.
//!
//! Suppose that two gateways claim the same key at the same moment. The obvious answer is for the
//! leader to read the record, decide who wins, and replicate the result. But the record may be
//! about to change by an entry that is still in flight, and the leader may already have been
//! replaced. It would have to wait for a round trip to a majority between any two decisions.
//!
//! So the actor grants nothing. It only puts the commands in order, and every replica decides them
//! when it applies the entry, where the second claim sees the grant of the first. Replicas must
//! decide alike although their clocks differ, so the actor stamps each entry with the time that
//! they all use.
//!
//! An entry costs about the same whatever its size. One task for each shard therefore proposes all
//! waiting commands as one entry, and `inflight` lets more of them gather while earlier entries
//! replicate. An idle shard proposes at once. When no command arrives, the actor still proposes the
//! expiry of records that are due. Under load, it takes turns between the two.
//!
//! # Refusals
//!
//! Some reasons to refuse a command are not part of the shard's replicated state, such as a full
//! disk, a tenant's quota or a [hold](Hold) on the cluster. The actor checks those before it
//! proposes, so the error is definite: the command has had no effect. It also drops a command whose
//! caller has given up.
//!
//! Refusing every claim would keep retries from their stored responses. So in those three cases,
//! the actor waits until the earlier entries are applied, reads the claimed records, and lets a
//! replay through. A completion is not refused for these reasons, because its request has already
//! run.
//!
//! Once an entry is proposed, its callers get their results from the state machine. The actor holds
//! no state that a decision depends on, so a new leader's actor needs nothing from it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use protocol::decide::RecordStatus;
use protocol::machine::{Directive, LogEntry};
use protocol::{Command, RecordName, Timestamp};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Submit;
use super::expiry::{EXPIRY_MAX, Expiry, ExpiryStep};
use super::gather::Gatherer;
use super::inflight::{InflightEntries, ProposalPermit};
#[cfg(feature = "testing")]
use super::injected_bugs;
use super::leader_transfer::{TransferRequest, give_up};
use super::proposals::Proposals;
use super::quota::Quotas;
use super::repair::Repair;
use super::stamper::{Stamp, Stamper};
use super::waiters::Waiters;
use crate::capacity::Shortage;
use crate::clock::{self, ClockGuard};
use crate::codec::Enveloped;
use crate::error::SubmitError;
use crate::features::ActiveVersion;
use crate::meta::{FirstLook, Hold, SharedMetaState};
use crate::raft::Replica;
use crate::runtime::{memory, metric_names};
use crate::storage::space::DiskWatch;

/// The maximum number of commands per entry.
const BATCH_MAX: usize = 512;

/// A batch is closed once its stored responses reach this size.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Fits the encoding of most commands, without their content.
const COMMAND_BYTES: usize = 256;

/// How long commands wait for a newly elected leader to be confirmed by a quorum.
const BEGIN_MAX: Duration = Duration::from_secs(1);

pub(super) struct Actor {
    replica: Replica,
    stamper: Stamper,
    repair: Repair,
    disk: Arc<DiskWatch>,
    quotas: Arc<Quotas>,
    mailbox: mpsc::Receiver<Submit>,
    transfers: mpsc::Receiver<TransferRequest>,
    /// Commands received from the mailbox but not yet proposed.
    waiting: VecDeque<Submit>,
    entries: InflightEntries,
    proposals: Proposals,
    metadata: SharedMetaState,
    first_look: FirstLook,
    expiry: Expiry,
    #[cfg(feature = "testing")]
    exchange: injected_bugs::Exchange,
}

impl Actor {
    #[allow(clippy::too_many_arguments, reason = "each one is a distinct dependency")]
    pub(super) fn new(
        replica: Replica,
        guard: Arc<ClockGuard>,
        disk: Arc<DiskWatch>,
        quotas: Arc<Quotas>,
        proposals: Proposals,
        version: ActiveVersion,
        metadata: SharedMetaState,
        first_look: FirstLook,
        mailbox: mpsc::Receiver<Submit>,
        transfers: mpsc::Receiver<TransferRequest>,
    ) -> Self {
        Self {
            stamper: Stamper::new(replica.clone(), guard, version),
            repair: Repair::default(),
            replica,
            disk,
            quotas,
            mailbox,
            transfers,
            waiting: VecDeque::new(),
            entries: InflightEntries::new(),
            proposals,
            metadata,
            first_look,
            expiry: Expiry::new(),
            #[cfg(feature = "testing")]
            exchange: injected_bugs::Exchange::default(),
        }
    }

    /// Runs until all handles to the shard are dropped.
    pub(super) async fn run(mut self) {
        let mut taken = Vec::with_capacity(BATCH_MAX);
        let mut expiry_is_next = false;
        let mut gatherer = Gatherer::default();
        loop {
            // Get the permit first, so that commands arriving meanwhile join the next batch.
            let permit = self.entries.permit().await;
            if let Ok(request) = self.transfers.try_recv() {
                self.transfer_leadership(request).await;
            }
            // Expiry alternates with commands, so that a busy mailbox cannot starve it.
            if std::mem::take(&mut expiry_is_next)
                && let Some(step) = self.expiry.next().now_or_never()
            {
                self.propose_due(step, permit).await;
                continue;
            }
            if self.waiting.is_empty() {
                tokio::select! {
                    biased;
                    Some(request) = self.transfers.recv() => {
                        self.transfer_leadership(request).await;
                        continue;
                    }
                    count = self.mailbox.recv_many(&mut taken, BATCH_MAX) => {
                        if count == 0 {
                            return;
                        }
                    }
                    step = self.expiry.next() => {
                        self.propose_due(step, permit).await;
                        continue;
                    }
                }
                self.waiting.extend(taken.drain(..));
                // The cost of an entry barely depends on its size, so first let the ready tasks
                // and sockets deliver their commands. An idle thread returns at once.
                tokio::task::yield_now().await;
            }
            gatherer.gather(|| self.waiting.len() + self.mailbox.len()).await;
            while self.waiting.len() < BATCH_MAX
                && let Ok(submit) = self.mailbox.try_recv()
            {
                self.waiting.push_back(submit);
            }
            if memory::is_store_behind() {
                let bytes = self.waiting.iter().map(|submit| submit.command.content_bytes()).sum();
                memory::wait_for_store(bytes).await;
            }
            self.propose_waiting(permit).await;
            expiry_is_next = true;
        }
    }

    /// Transfers leadership without waiting for in-flight entries, which saves a round trip. The
    /// target persists and acknowledges them before it campaigns. If it commits them, this node
    /// still responds to their callers.
    async fn transfer_leadership(&self, request: TransferRequest) {
        if request.done.is_closed() {
            // The caller timed out and may have requested something else since.
            return;
        }
        let given_up = give_up(&self.replica, request.to).await;
        if let Err(reason) = given_up {
            tracing::info!(to = request.to.0, %reason, "leadership transfer failed");
        }
        // The caller may have been cancelled.
        let _ = request.done.send(given_up);
    }

    /// Proposes as many waiting commands as fit in one entry.
    async fn propose_waiting(&mut self, permit: ProposalPermit) {
        if !self.replica.takes_proposals() {
            // Wait briefly: the caller may be remote and already redirected by the previous leader.
            let begins = timeout(BEGIN_MAX, self.replica.begins_to_lead()).await;
            if begins != Ok(true) {
                return self.refuse_waiting(&SubmitError::NoLeader);
            }
        }
        let stamp = match self.stamper.stamp().await {
            Ok(stamp) => stamp,
            Err(error) => return self.refuse_waiting(&error),
        };
        if self.stamper.is_withholding(&stamp) {
            self.refuse_withheld(&stamp).await;
        }
        if let Some(error) = self.hold_error() {
            self.refuse_grants(stamp.at, &permit, &error).await;
        }
        if self.disk.refuses_claims(self.replica.shard()) {
            self.refuse_new_claims(stamp.at, &permit).await;
        }
        self.refuse_over_quota(stamp.at, &permit).await;
        let now = clock::now();
        let mut commands = Vec::with_capacity(self.waiting.len());
        let (mut waiters, mut qualifiers, mut bytes) = (Waiters::default(), Vec::new(), 0);
        while bytes < BATCH_BYTES_MAX
            && let Some(submit) = self.waiting.pop_front()
        {
            if submit.respond.is_closed() || submit.deadline <= now {
                submit.respond.send(Err(SubmitError::Expired));
            } else if self.stamper.is_postdated(&stamp, &submit.command) {
                submit.respond.send(Err(SubmitError::ClockNotTrusted));
            } else {
                bytes += submit.command.content_bytes();
                if submit.qualifier.is_some() {
                    qualifiers.resize(commands.len(), None);
                    qualifiers.push(submit.qualifier);
                }
                commands.push(submit.command);
                waiters.push(submit.respond, submit.weight);
            }
        }
        if !commands.is_empty() {
            let mut entry = stamp.entry(commands);
            if !qualifiers.is_empty() {
                entry.directives.push(Directive::Qualifiers(qualifiers));
            }
            self.propose(entry, waiters, permit).await;
        }
    }

    /// Rejects the commands that [`Stamper::withholds`].
    async fn refuse_withheld(&mut self, stamp: &Stamp) {
        for submit in std::mem::take(&mut self.waiting) {
            if self.stamper.withholds(stamp, submit.command.name()).await {
                submit.respond.send(Err(SubmitError::ClockNotTrusted));
            } else {
                self.waiting.push_back(submit);
            }
        }
    }

    /// The error for new claims while the cluster is, or may be, [held](Hold).
    fn hold_error(&self) -> Option<SubmitError> {
        let epoch = self.replica.counters().last_fence.epoch();
        // The look ends after it has set its hold, so this order cannot miss both.
        let is_looking = self.first_look.is_awaited();
        let state = self.metadata.lock().expect("no holder panics");
        if state.version == 0 || state.quarantine.as_ref().map_or(0, |it| it.epoch) < epoch {
            // This node's metadata is behind its shard. The router retries this error.
            return Some(SubmitError::NoLeader);
        }
        match state.summary.hold {
            Some(_) => Some(SubmitError::Restoring),
            None => is_looking.then_some(SubmitError::NoLeader),
        }
    }

    /// An operator imports the keys that an outdated cluster lacks before ending its hold.
    fn takes_imports_while_held(&self) -> bool {
        let state = self.metadata.lock().expect("no holder panics");
        matches!(state.summary.hold, Some(Hold::Outdated(_)))
    }

    /// Rejects imports, and every claim but that of a completed record which no other command in
    /// the batch could free.
    async fn refuse_grants(&mut self, at: Timestamp, permit: &ProposalPermit, error: &SubmitError) {
        let (mut claimed, mut changed) = (Vec::new(), Vec::new());
        for Submit { command, .. } in &self.waiting {
            match command {
                Command::Claim(claim) => claimed.push(claim.name.clone()),
                _ => changed.push(command.name().clone()),
            }
        }
        let mut statuses = match claimed.is_empty() {
            true => Vec::new().into_iter(),
            false => self.statuses(at, claimed, permit).await.into_iter(),
        };
        for submit in std::mem::take(&mut self.waiting) {
            let is_refused = match &submit.command {
                Command::Claim(claim) => {
                    statuses.next() != Some(RecordStatus::Completed)
                        || changed.contains(&claim.name)
                }
                Command::Import(_) => !self.takes_imports_while_held(),
                _ => false,
            };
            if is_refused {
                submit.respond.send(Err(error.clone()));
            } else {
                self.waiting.push_back(submit);
            }
        }
    }

    /// On a full disk, rejects imports, restores and claims that could be granted. Other claims
    /// store nothing, so retries still get their outcome.
    async fn refuse_new_claims(&mut self, at: Timestamp, permit: &ProposalPermit) {
        let claimed = self.waiting.iter().filter_map(|submit| match &submit.command {
            Command::Claim(claim) => Some(claim.name.clone()),
            _ => None,
        });
        let statuses = self.statuses(at, claimed.collect(), permit).await;
        // If the statuses are unavailable, treat every claim as new.
        let mut statuses = statuses.into_iter();
        for submit in std::mem::take(&mut self.waiting) {
            let stores = match &submit.command {
                Command::Claim(_) => statuses.next().is_none_or(may_be_granted),
                Command::Import(_) | Command::Restore { .. } => true,
                _ => false,
            };
            if stores {
                self.quotas.capacity.count_refusal(Shortage::DiskFull);
                submit.respond.send(Err(SubmitError::DiskFull));
            } else {
                self.waiting.push_back(submit);
            }
        }
    }

    /// Rejects claims that would create a record beyond their tenant's quota.
    async fn refuse_over_quota(&mut self, at: Timestamp, permit: &ProposalPermit) {
        let quotas = Arc::clone(&self.quotas);
        let metadata = quotas.metadata();
        let mut crowded = quotas.crowded(&metadata, self.replica.shard(), &self.waiting);
        if crowded.spares(&self.waiting) {
            return;
        }
        let commands = self.waiting.iter().map(|submit| &submit.command);
        let claimed = commands.filter(|command| crowded.concerns(command));
        let names = claimed.map(|command| command.name().clone()).collect();
        // If the statuses are unavailable, reject every claim that could exceed the quota.
        let mut statuses = self.statuses(at, names, permit).await.into_iter();
        for submit in std::mem::take(&mut self.waiting) {
            if !crowded.concerns(&submit.command) {
                self.waiting.push_back(submit);
                continue;
            }
            match statuses.next() {
                Some(status) if crowded.admits(&submit.command, status) => {
                    self.waiting.push_back(submit);
                }
                Some(_) => {
                    if let Some(shortage) = crowded.shortage(&submit.command) {
                        quotas.capacity.count_refusal(shortage);
                    }
                    submit.respond.send(Err(SubmitError::QuotaExceeded));
                }
                None => submit.respond.send(Err(SubmitError::NoLeader)),
            }
        }
    }

    /// Reads record statuses after all earlier entries are applied and before the next is proposed.
    /// Returns an empty list on failure or timeout.
    async fn statuses(
        &self,
        at: Timestamp,
        names: Vec<RecordName>,
        permit: &ProposalPermit,
    ) -> Vec<RecordStatus> {
        let caught_up = async {
            drop(self.entries.others_end(permit).await);
            self.replica.has_caught_up().await
        };
        match timeout(BEGIN_MAX, caught_up).await {
            Ok(true) => self.replica.statuses(at, names).await.unwrap_or_default(),
            Ok(false) | Err(_) => Vec::new(),
        }
    }

    fn refuse_waiting(&mut self, error: &SubmitError) {
        for submit in self.waiting.drain(..) {
            submit.respond.send(Err(error.clone()));
        }
    }

    /// Proposes the expiry of records that are due or need repair, if this node leads the shard.
    async fn propose_due(&mut self, step: ExpiryStep, permit: ProposalPermit) {
        if !self.replica.takes_proposals() {
            return;
        }
        let Ok(stamp) = self.stamper.stamp().await else { return };
        let ExpiryStep::Found(due) = step else {
            let (replica, until_ms) = (self.replica.clone(), stamp.at.as_millis());
            let scan = async move { replica.due(until_ms, EXPIRY_MAX).await.unwrap_or_default() };
            return self.expiry.begin(scan);
        };
        let mut names = self.repair.next(&self.replica).await;
        for name in due {
            if !self.stamper.withholds(&stamp, &name).await {
                names.push(name);
            }
        }
        if names.len() >= EXPIRY_MAX {
            self.expiry.hurry();
        }
        let commands: Vec<_> = names.into_iter().map(|name| Command::Expire { name }).collect();
        if !commands.is_empty() || stamp.is_urgent {
            let waiters = Waiters::unowed(commands.len());
            self.propose(stamp.entry(commands), waiters, permit).await;
        }
    }

    /// Proposes an entry. From here on, an error is definite only if Raft confirms that it did not
    /// append the entry.
    async fn propose(&mut self, entry: LogEntry, waiters: Waiters, permit: ProposalPermit) {
        metrics::histogram!(metric_names::ENTRY_COMMANDS).record(entry.batch.commands.len() as f64);
        let sizes = entry.batch.commands.iter().map(|it| COMMAND_BYTES + it.content_bytes());
        let mut encoded = Vec::with_capacity(sizes.sum());
        entry.encode_into(&mut encoded);
        let in_flight = self.proposals.begin();
        self.entries.begin();
        let tickets = waiters.tickets();
        #[cfg(feature = "testing")]
        let waiters = self.exchange.of(waiters);
        let response = move |decided| {
            drop((permit, in_flight));
            crate::runtime::failpoint::hit("decided-before-reply");
            waiters.respond(decided);
        };
        if self.replica.propose(encoded.into(), tickets, response).await.is_err() {
            tracing::debug!("proposal dropped: raft has stopped");
        }
    }
}

/// Whether a claim on a record with this status could be granted.
fn may_be_granted(status: RecordStatus) -> bool {
    match status {
        RecordStatus::Absent | RecordStatus::Released | RecordStatus::Claimable => true,
        RecordStatus::Claimed
        | RecordStatus::Indeterminate
        | RecordStatus::Completed
        | RecordStatus::Forgotten => false,
    }
}
