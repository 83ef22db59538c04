//! The operator reconfigures the cluster during load and faults. It adds, removes and restarts
//! nodes, moves replicas, transfers leadership, reshards, and applies policies that rename records
//! and change homes.
//!
//! The cluster carries out accepted changes asynchronously, so the operator polls for completion.
//! It retries a request whose outcome is unknown.

mod change;
mod command;
mod guests;
mod planner;
mod shard_sets;

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::Value;
use tokio::sync::watch;

pub use self::change::{Change, ChangeResponse};
pub use self::guests::FOLLOWED_WITHIN;
use self::guests::Guests;
pub(crate) use self::planner::placement_errors;
use self::shard_sets::ShardSets;
use crate::cluster::Cluster;
use crate::history::EventKind;
use crate::nemesis::Context;
use crate::policy::renamed_policy;

/// Maximum number of concurrent changes.
const PENDING_MAX: usize = 3;

/// Delay between steps, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 100..500;

/// Time from the start of a reshard to the fault that interrupts it, in milliseconds.
const HEAD_START_MS: std::ops::Range<u64> = 0..400;

/// Time allowed for pending changes to complete after the last fault.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(60);

/// Submits and tracks cluster changes.
pub struct Operator {
    pending: Vec<PendingChange>,
    guests: Guests,
    sets: ShardSets,
    /// The next spare node, and the last process restarted.
    next: u8,
    restarted: u8,
    /// The number of policy changes begun.
    policies: u32,
}

/// A change that has not completed.
struct PendingChange {
    id: u64,
    change: Change,
    accepted: bool,
    /// Whether it has been submitted before.
    is_retry: bool,
    /// Whether a concurrent change may have moved the shard again.
    superseded: bool,
    /// For a restart, whether the new process has been started.
    started: bool,
}

impl Operator {
    /// Creates an operator for `cluster`.
    pub fn new(cluster: &Cluster) -> Self {
        let next = cluster.size.first + 1;
        let (guests, sets) = (Guests::default(), ShardSets::new(cluster.shards));
        Self { pending: Vec::new(), guests, sets, next, restarted: 0, policies: 0 }
    }

    /// Subscribes to the current guest tenant.
    pub fn guest(&self) -> watch::Receiver<Option<String>> {
        self.guests.latest()
    }

    /// Submits and advances changes until `end`.
    ///
    /// # Errors
    /// Returns an error if the harness itself fails.
    pub async fn work(&mut self, context: &mut Context, end: Instant) -> Result<(), String> {
        while Instant::now() < end {
            self.pursue(context, end).await?;
            if self.pending.len() < PENDING_MAX
                && let Some(change) = self.next_change(context).await
            {
                self.begin(context, change).await?;
            }
            let pause = Duration::from_millis(context.random.random_range(PAUSE_MS));
            tokio::time::sleep(pause.min(end.saturating_duration_since(Instant::now()))).await;
        }
        Ok(())
    }

    /// Starts a reshard before half of the faults, so that they interrupt it at a random step.
    pub(crate) async fn before_fault(&mut self, context: &mut Context) {
        if context.random.random_bool(0.5) {
            self.reshard(context);
            let head_start = context.random.random_range(HEAD_START_MS);
            tokio::time::sleep(Duration::from_millis(head_start)).await;
        }
    }

    /// Whether a reshard has yet to succeed.
    pub(crate) fn is_resharding(&self) -> bool {
        self.sets.is_resharding()
    }

    /// Completes all pending changes, reinstates every guest and verifies the shard sets and their
    /// placement.
    ///
    /// # Errors
    /// Returns an error if the harness itself fails.
    pub async fn settle(&mut self, context: &mut Context) -> Result<(), String> {
        let begin = Instant::now();
        self.drain(context, begin + COMPLETION_TIMEOUT).await?;
        // This comes last, because a pending policy change could overwrite it.
        if let Some(all) = self.guests.all() {
            self.begin(context, Change::Policy(all)).await?;
            self.drain(context, begin + COMPLETION_TIMEOUT).await?;
        }
        self.sets.repeat_reshard(context);
        self.drain(context, begin + COMPLETION_TIMEOUT).await?;
        if self.is_resharding() {
            let message = "a reshard did not succeed after healing".to_owned();
            context.recorder.record(0, 0, EventKind::Amiss(message));
        }
        self.guests.wait_for_probes().await;
        // Let the last policy propagate.
        tokio::time::sleep(FOLLOWED_WITHIN).await;
        let timeout = COMPLETION_TIMEOUT.saturating_sub(begin.elapsed());
        if let Err(why) = context.cluster.ready(timeout).await {
            context.recorder.record(0, 0, EventKind::Amiss(why));
        }
        for node in context.cluster.wanted() {
            self.check_placement(context, node, begin + COMPLETION_TIMEOUT).await;
        }
        Ok(())
    }

    /// Records the errors in the shard sets and their placement that process `at` still reports at
    /// `end`. Replicas may move whenever a set is added or dropped.
    async fn check_placement(&self, context: &Context, at: u8, end: Instant) {
        let errors = loop {
            let errors = match context.cluster.status(at).await {
                Some(status) => [placement_errors(&status), self.sets.errors(&status)].concat(),
                None => vec!["the status request failed".to_owned()],
            };
            if errors.is_empty() || Instant::now() >= end {
                break errors;
            }
            tokio::time::sleep(Duration::from_millis(PAUSE_MS.start)).await;
        };
        for error in errors {
            context.recorder.record(0, 0, EventKind::Amiss(format!("according to {at}: {error}")));
        }
    }

    /// Waits until all changes have completed or `end` is reached.
    async fn drain(&mut self, context: &mut Context, end: Instant) -> Result<(), String> {
        while (!self.pending.is_empty() || self.is_resharding()) && Instant::now() < end {
            context.cluster.start_missing().map_err(|error| error.to_string())?;
            self.pursue(context, end).await?;
            tokio::time::sleep(Duration::from_millis(PAUSE_MS.start)).await;
        }
        Ok(())
    }

    /// Starts a change and records the response.
    async fn begin(&mut self, context: &mut Context, change: Change) -> Result<(), String> {
        let id = context.recorder.next_id();
        match change {
            Change::Add(node) if context.random.random_bool(0.5) => {
                start(&mut context.cluster, node)?
            }
            Change::Remove(node) => context.cluster.want(node, false),
            Change::Restart(node) => {
                context.cluster.want(node, false);
                context.cluster.stop(node);
            }
            Change::Policy(_) => self.policies += 1,
            _ => {}
        }
        if change.moves_shards() {
            self.pending.iter_mut().for_each(|pending| pending.superseded = true);
        }
        // An earlier change may still be moving shards.
        let superseded = self.pending.iter().any(|pending| pending.change.moves_shards());
        let mut pending = PendingChange {
            id,
            change,
            accepted: false,
            is_retry: false,
            superseded,
            started: false,
        };
        if !self.submit(context, &mut pending).await? {
            self.pending.push(pending);
        }
        Ok(())
    }

    /// Submits or retries a change. Returns whether it needs no further tracking.
    async fn submit(
        &mut self,
        context: &mut Context,
        pending: &mut PendingChange,
    ) -> Result<bool, String> {
        let Some(at) = random_process(context) else { return Ok(false) };
        let (id, recorder) = (pending.id, context.recorder.clone());
        recorder.record(0, id, EventKind::Ask(pending.change.clone()));
        let policy = |guests: &[String]| self.sets.render(&renamed_policy(guests, self.policies));
        let response = match command::submit(&context.cluster, at, &pending.change, policy).await? {
            // The earlier attempt may still be starting shards, and conflict with this one.
            ChangeResponse::No(why)
                if pending.is_retry && matches!(pending.change, Change::Policy(_)) =>
            {
                ChangeResponse::Unclear(why)
            }
            response => response,
        };
        pending.is_retry = true;
        recorder.record(0, id, EventKind::Said(response.clone()));
        pending.accepted = response == ChangeResponse::Yes;
        match (&pending.change, response) {
            (_, ChangeResponse::Unclear(_)) | (Change::Restart(_), _) => return Ok(false),
            (Change::Add(node), ChangeResponse::Yes) => {
                start(&mut context.cluster, *node)?;
                return Ok(false);
            }
            (Change::Remove(node), ChangeResponse::No(_)) => {
                start(&mut context.cluster, *node)?;
                context.cluster.want(*node, true);
            }
            (Change::Policy(guests), ChangeResponse::Yes) => {
                self.guests.set_active(guests, context);
                recorder.record(0, id, EventKind::Ended);
            }
            (Change::Transfer { .. }, ChangeResponse::Yes) => {
                recorder.record(0, id, EventKind::Ended)
            }
            (_, ChangeResponse::Yes) => return Ok(false),
            (_, ChangeResponse::No(_)) => {}
        }
        Ok(true)
    }

    /// Advances every pending change. Retries can take seconds, so none starts after `end`.
    ///
    /// # Errors
    /// Returns an error if the harness itself fails.
    pub async fn pursue(&mut self, context: &mut Context, end: Instant) -> Result<(), String> {
        if self.is_resharding() {
            self.pending.iter_mut().for_each(|pending| pending.superseded = true);
            self.sets.pursue(context).await;
        }
        let status = match random_process(context) {
            Some(at) => context.cluster.status(at).await.unwrap_or(Value::Null),
            None => Value::Null,
        };
        for mut pending in std::mem::take(&mut self.pending) {
            let over = match pending.accepted {
                true => poll_completion(&mut pending, context, &status).await?,
                false if Instant::now() >= end => false,
                false => self.submit(context, &mut pending).await?,
            };
            if !over {
                self.pending.push(pending);
            }
        }
        Ok(())
    }
}

/// Checks whether an accepted change has completed, and records it if so.
async fn poll_completion(
    pending: &mut PendingChange,
    context: &mut Context,
    status: &Value,
) -> Result<bool, String> {
    let cluster = &mut context.cluster;
    let is_done = !status.is_null() && pending.change.is_done(status, pending.superseded);
    let over = match pending.change {
        Change::Restart(id) => {
            if !cluster.runs(id) {
                cluster.start(id).map_err(|error| error.to_string())?;
                pending.started = true;
            }
            pending.started && cluster.is_ready(id).await
        }
        Change::Add(id) => {
            start(cluster, id)?;
            is_done && cluster.is_ready(id).await
        }
        // A removed node exits by itself.
        Change::Remove(id) => is_done && !cluster.runs(id),
        _ => is_done,
    };
    if over {
        if let Change::Restart(id) | Change::Add(id) = pending.change {
            cluster.want(id, true);
        }
        context.recorder.record(0, pending.id, EventKind::Ended);
    }
    Ok(over)
}

fn start(cluster: &mut Cluster, node: u8) -> Result<(), String> {
    if cluster.runs(node) { Ok(()) } else { cluster.start(node).map_err(|error| error.to_string()) }
}

/// A random process that is expected to run and is alive.
fn random_process(context: &mut Context) -> Option<u8> {
    let mut wanted = context.cluster.wanted();
    wanted.retain(|id| context.cluster.runs(*id));
    wanted.choose(&mut context.random).copied()
}
