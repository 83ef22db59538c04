//! Takes a claim to the point where its grant is sent, and withdraws a grant that is not sent.
//!
//! A claim can be granted after its request has timed out or its client has left. The key would
//! become indeterminate although no work started. See [`Command::Withdraw`] for why releasing it is
//! safe even if the client has resent the attempt to another process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::SubmitError;
use http::request::Parts;
use protocol::command::Grant;
use protocol::execution::{CLAIM_TIMEOUT, ELECTION_TIMEOUT};
use protocol::lease::claim_ttl;
use protocol::record::State;
use protocol::{Claim, Command, CommandOutput, Millis, Outcome, Record, RecordName, Timestamp};
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use utoipa::IntoParams;

use super::SUBMIT_TIMEOUT;
use crate::api::extract;
use crate::claim::review::Decided;
use crate::claim::submit;
use crate::config::ReplayMode;
use crate::net::listener::probe::Connection;
use crate::problem::{Code, Problem};
use crate::recovery::quarantine::{awaits_lookup, until_looked_up};
use crate::request::input::ClaimInput;
use crate::store::Store;

/// Bounds the withdrawals that a process has in flight.
static WITHDRAWALS: Semaphore = Semaphore::const_new(32 << 10);

/// How much longer a claim may take while its shard elects a leader.
const ELECTION_EXTENSION: Duration = ELECTION_TIMEOUT.minus(CLAIM_TIMEOUT).to_std();

/// How long after the claim timeout a grant is still sent. A later one means that this process was
/// paused, and its client has probably given up.
const DELIVERY_GRACE: Duration = ELECTION_EXTENSION.saturating_add(Duration::from_millis(250));

/// The pause before a withdrawal, or a claim that waits for one, is submitted again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How long a withdrawal may lag behind the expiry of its grant when a shard recovers.
const WITHDRAWAL_LAG: Millis = Millis::from_secs(2);

/// The query of a claim.
#[derive(Clone, Copy, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ClaimOptions {
    /// Grants nothing, and returns the grant that this attempt already has as an expired one, so
    /// that it can be released.
    recover: Option<bool>,
}

/// The client that waits for a grant.
#[derive(Clone, Default)]
pub(super) struct Recipient {
    /// HTTP/2 has none: it drops the handler of a cancelled stream.
    connection: Option<Connection>,
    options: ClaimOptions,
}

impl Recipient {
    pub(super) fn of(head: &Parts) -> Result<Self, Problem> {
        let options = head.uri.query().map(|_| extract::query(&head.uri)).transpose()?;
        let options = options.unwrap_or_default();
        Ok(Self { connection: head.extensions.get().cloned(), options })
    }

    /// Whether the client wants to release an earlier grant. That is not rate limited.
    pub(super) fn recovers(&self) -> bool {
        self.options.recover == Some(true)
    }

    /// Succeeds if the client is still waiting, as far as this process can tell.
    pub(super) async fn check(&self, deadline: Instant) -> Result<(), Problem> {
        if let Some(connection) = &self.connection {
            connection.ensure_open().await;
        }
        if Instant::now() > deadline + DELIVERY_GRACE {
            return Err(SubmitError::TimedOut.into());
        }
        Ok(())
    }
}

/// The claim of one request. Dropping it withdraws any grant that it created, or may still create.
pub(super) struct PendingClaim {
    backend: Store,
    claim: Claim,
    may_hold_grant: bool,
}

impl PendingClaim {
    pub(super) fn new(backend: &Store, mut claim: Claim) -> Box<Self> {
        claim.provisional = true;
        Box::new(Self { backend: backend.clone(), claim, may_hold_grant: false })
    }

    pub(super) const fn claim(&self) -> &Claim {
        &self.claim
    }

    pub(super) fn name(&self) -> &RecordName {
        &self.claim.name
    }

    /// Gives up the right to withdraw. Call this before the grant goes into a response.
    pub(super) fn deliver(mut self) {
        self.may_hold_grant = false;
    }

    /// Decides the claim. If it is granted, no other request can withdraw the grant.
    pub(super) async fn decide(
        &mut self,
        input: &Arc<ClaimInput>,
        replay: ReplayMode,
        recipient: &Recipient,
        deadline: Instant,
    ) -> Result<Decided, Problem> {
        if recipient.recovers() {
            return Box::pin(self.recover(deadline)).await.map(Decided::from);
        }
        let mut has_waited = false;
        loop {
            let decided = self.submit(input, replay, deadline).await?;
            let now = decided.output.basis.time;
            match decided.output.outcome {
                Outcome::InProgress { lease_until }
                    if !has_waited && awaits_lookup(&self.claim, lease_until.since(now)) =>
                {
                    has_waited = true;
                    Box::pin(self.wait_for_lookup(deadline)).await;
                }
                _ if !self.claim.provisional => return Ok(decided),
                Outcome::Granted { grant, .. } => {
                    recipient.check(deadline).await?;
                    if grant.token == self.claim.token || self.confirm(grant, deadline).await? {
                        return Ok(decided);
                    }
                }
                Outcome::Indeterminate if self.may_be_withdrawn_soon(deadline).await => {
                    sleep(RETRY_PAUSE).await;
                }
                _ => return Ok(decided),
            }
            if Instant::now() >= deadline {
                return Err(SubmitError::TimedOut.into());
            }
            self.claim.seen = self.backend.seen(&self.claim.name)?;
        }
    }

    /// Leaves half of the time for claiming again, and half of the lease, which its holder counts
    /// from the start of the call.
    async fn wait_for_lookup(&self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        let until = Instant::now() + left.min(self.claim.lease.to_std()) / 2;
        until_looked_up(self.backend.clone(), self.claim.name.clone(), until).await;
    }

    async fn submit(
        &mut self,
        input: &Arc<ClaimInput>,
        replay: ReplayMode,
        deadline: Instant,
    ) -> Result<Decided, Problem> {
        // The handler can be dropped at any await.
        self.may_hold_grant = true;
        let (backend, claim, mut is_open) = (&self.backend, &mut self.claim, false);
        let extended = deadline + ELECTION_EXTENSION;
        let is_slow = backend.bottleneck(&claim.name).is_some();
        let deadline = if is_slow { extended } else { deadline };
        let mut decided =
            submit::claim(backend, claim, input, replay, deadline, &mut is_open).await;

        let has_timed_out = decided.is_err() && Instant::now() + RETRY_PAUSE >= deadline;
        if has_timed_out
            && !is_slow
            && backend.awaits_election(&claim.name)
            && let Ok(seen) = backend.seen(&claim.name)
        {
            claim.seen = seen;
            let again = submit::claim(backend, claim, input, replay, extended, &mut is_open);
            decided = Box::pin(again).await;
        }

        self.may_hold_grant = match decided.as_ref().map(|decided| &decided.output.outcome) {
            Ok(Outcome::Granted { grant, .. } | Outcome::Spent { grant }) => {
                grant.token == self.claim.token
            }
            // The record that rejected this copy also keeps earlier ones from being admitted.
            Ok(_) => false,
            Err(_) => is_open,
        };
        decided
    }

    /// Ends the provisional state of a grant that another request of this attempt created. Returns
    /// `false` if the grant was withdrawn or expired first.
    async fn confirm(&self, grant: Grant, deadline: Instant) -> Result<bool, Problem> {
        let command = Command::Renew { name: self.claim.name.clone(), grant, lease: Millis::ZERO };
        let renewed = submit::command(&self.backend, command, deadline + ELECTION_EXTENSION).await;
        // Unlike a holder's own renewal, this one precedes the work.
        let renewed = renewed.map_err(|_| SubmitError::TimedOut)?;
        Ok(matches!(renewed.outcome, Outcome::Renewed { .. }))
    }

    /// Whether a provisional grant has only just expired, and there is time to claim again. After
    /// an outage, new claims race with the withdrawals of the grants that nobody received.
    async fn may_be_withdrawn_soon(&self, deadline: Instant) -> bool {
        let has_time = || Instant::now() + 4 * RETRY_PAUSE < deadline;
        if !has_time() {
            return false;
        }
        let Ok(found) = Box::pin(self.backend.read(&self.claim.name, deadline)).await else {
            return false;
        };
        let is_recent = |since: Timestamp| found.basis.time < since.plus(WITHDRAWAL_LAG);
        let is_changing = match &found.record {
            Some(Record::Live(it)) if let Some(tombstone) = it.tombstone() => {
                !tombstone.is_of_backup()
            }
            Some(Record::Live(generation)) => match generation.state {
                State::Indeterminate { since } => generation.provisional && is_recent(since),
                _ => generation.provisional,
            },
            Some(Record::Tombstone(tombstone)) => !tombstone.is_of_backup(),
            None => false,
        };
        is_changing && has_time()
    }

    /// Finds the grant that this attempt holds, without creating one.
    async fn recover(&self, deadline: Instant) -> Result<CommandOutput, Problem> {
        let found = Box::pin(self.backend.read(&self.claim.name, deadline)).await?;
        match found.record {
            Some(Record::Live(generation))
                if generation.holder == Some(self.claim.holder)
                    && !matches!(
                        generation.state,
                        State::Done { .. } | State::Forgotten { .. }
                    ) =>
            {
                let grant = Grant { fence: generation.fence, token: generation.token };
                Ok(CommandOutput { outcome: Outcome::Spent { grant }, basis: found.basis })
            }
            _ => Err(Problem::new(Code::NotFound, "this attempt holds no grant")),
        }
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        let claim = &self.claim;
        if !(self.may_hold_grant && claim.provisional) {
            return;
        }
        let Ok(runtime) = Handle::try_current() else { return };
        let Ok(permit) = WITHDRAWALS.try_acquire() else {
            let log_id = self.backend.log_id(&claim.name);
            return tracing::warn!(log_id, "too many withdrawals; a key may become indeterminate");
        };
        let command = Command::Withdraw { name: claim.name.clone(), token: claim.token };
        let open_until = claim.seen.time.plus(claim_ttl(claim.lease));
        let backend = self.backend.clone();
        runtime.spawn(async move {
            withdraw(&backend, command, open_until).await;
            drop(permit);
        });
    }
}

/// Submits a withdrawal until it releases the grant, or applies after `open_until`, when no copy of
/// the claim can be admitted any more.
async fn withdraw(backend: &Store, command: Command, open_until: Timestamp) {
    loop {
        let pause = match backend.submit(command.clone(), Instant::now() + SUBMIT_TIMEOUT).await {
            Ok(CommandOutput { outcome: Outcome::Released, .. }) => {
                let log_id = backend.log_id(command.name());
                return tracing::info!(log_id, "released a grant that no client received");
            }
            Ok(CommandOutput { basis: position, .. }) if position.time > open_until => return,
            Ok(CommandOutput { basis: position, .. }) => {
                open_until.since(position.time).to_std() / 2
            }
            Err(SubmitError::Stopping | SubmitError::NameTooLong) => return,
            Err(error) if error.is_lasting() => SUBMIT_TIMEOUT,
            Err(_) => RETRY_PAUSE,
        };
        sleep(pause.clamp(RETRY_PAUSE, SUBMIT_TIMEOUT)).await;
    }
}
