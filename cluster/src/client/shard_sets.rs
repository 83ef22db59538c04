//! Client operations that add shard sets and put them into service.
//!
//! The steps are [`Client::plan_sets`], [`Client::start_sets`], and then, behind a naming barrier,
//! [`Client::admit_sets`] and [`Client::use_sets`]. Requests are unaffected until the last one, and
//! sets that never get there are dropped.
//!
//! # Rules
//!
//! - A new shard gets the epoch and the quarantine of the others. *Prevents:* after a restore, a
//!   key that the backup lacks executes again.
//! - It passes the barrier, and its counter is raised to the boundary, before it is used.
//!   *Prevents:* as for any shard: a stale claim, or a new generation that passes for an old one.
//! - The active set changes in the metadata entry that activates the naming version. *Prevents:*
//!   two gateways with one version name a request differently.
//! - A starting set's replicas do not move. *Prevents:* two nodes start one Raft group with
//!   different members.
//! - Retire a set only after a count of zero, with counters aligned and no policy change or restore
//!   since. *Prevents:* a retry executes again, or a key's fence decreases.
//! - A retired set serves for five more seconds. *Prevents:* a request fails because its process
//!   has not yet learned of the retirement.
//! - A node that is rolled back fences the shards that it learns of while its metadata catches up.
//!   *Prevents:* it forgets a vote in a group that its old metadata lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use protocol::Fence;
use protocol::command::ShardCommand;

use super::Client;
use crate::clock;
use crate::control::backup_pages::PageRequest;
use crate::error::SubmitError;
use crate::meta::{
    Change, ChangeOutcome, LayoutChange, LayoutProposal, Meta, MetaCommand, MetaState,
    PreviousSchemes, Refusal, SetError, SetPlan, SetSpec, SetUse, ShardSet,
};
use crate::types::{NodeId, ShardId};

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a process that has just connected may take to learn which nodes are healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// A plan whose new shards are running.
#[derive(Clone, Debug)]
pub struct StartedSets {
    used: Vec<SetUse>,
    shards: Vec<ShardId>,
}

impl Client {
    /// Every shard set that the cluster has had, oldest first.
    pub fn shard_sets(&self) -> Arc<[ShardSet]> {
        self.inner.router.meta_state().sets.clone()
    }

    /// [`Client::former_namings`] and [`Client::shard_sets`] of one metadata version.
    pub fn naming_state(&self) -> (Arc<Meta>, PreviousSchemes, Arc<[ShardSet]>) {
        let state = self.inner.router.meta_state();
        let progress = state.summary.history.progress.clone();
        (
            state.meta.clone(),
            PreviousSchemes::new(state.namings.clone(), progress),
            state.sets.clone(),
        )
    }

    /// Plans one active set for each of `specs`. The sets of other homes drain.
    ///
    /// # Errors
    /// If the result would exceed a limit.
    pub fn plan_sets(&self, specs: &[SetSpec]) -> Result<SetPlan, SetError> {
        self.inner.router.meta_state().plan_sets(specs)
    }

    /// Plans the [sets of a backup](crate::backup::Backup::shard_sets) whose policy has `specs`.
    ///
    /// # Errors
    /// If the result would exceed a limit, or conflicts with this cluster's sets.
    pub fn plan_restored_sets(
        &self,
        specs: &[SetSpec],
        sets: &[ShardSet],
    ) -> Result<SetPlan, SetError> {
        self.inner.router.meta_state().plan_restored_sets(specs, sets)
    }

    /// Adds the plan's new sets, and waits until their shards have leaders. After a restore, they
    /// get the epoch and the quarantine of the other shards.
    ///
    /// # Errors
    /// See [`SetError`]; any may be retried.
    pub async fn start_sets(
        &self,
        plan: &SetPlan,
        deadline: Instant,
    ) -> Result<StartedSets, SetError> {
        let mut started = StartedSets { used: plan.used.clone(), shards: Vec::new() };
        if plan.added.is_empty() {
            return Ok(started);
        }
        let before = self.add_sets(plan, deadline).await?;
        let positions = (before.sets.len() as u32..).zip(&plan.added);
        started.used.extend(positions.map(|(set, (info, _, is_active))| SetUse {
            set,
            is_active: *is_active,
            survive: info.survive,
        }));
        let count = plan.added.iter().map(|(_, shards, _)| usize::from(*shards)).sum();
        started.shards.extend((before.shards.len() as u16..).take(count).map(ShardId));
        let commands = self.catch_up_commands(&before, deadline).await?;
        let start = async |shard: &ShardId| {
            for (command, epoch) in &commands {
                if self.order(*shard, *command, deadline).await?.epoch != *epoch {
                    return Err(SetError::Refused(Refusal::State));
                }
            }
            Ok(())
        };
        try_join_all(started.shards.iter().map(start)).await?;
        Ok(started)
    }

    /// Commits the new sets, and returns the metadata that they were appended to.
    async fn add_sets(&self, plan: &SetPlan, until: Instant) -> Result<Arc<MetaState>, SetError> {
        let health_known_at = clock::now() + HEALTH_TIMEOUT;
        loop {
            let (state, healthy) = (self.inner.router.meta_state(), self.healthy_nodes());
            let sets = plan.added.iter().map(|(info, shards, _)| (info, *shards));
            let is_waiting = healthy.len() < state.nodes.len() && clock::now() < health_known_at;
            if !is_waiting {
                let placements = state.place_new(sets.clone(), &healthy)?;
                let sets = sets.map(|(info, _)| info.clone()).zip(placements);
                let change = LayoutChange::Add(sets.collect());
                // Repeating it is safe: it drops the sets of an earlier attempt.
                match self.change_layout(state.version, change, until).await {
                    Ok(Ok(version)) => {
                        self.await_version(version, until).await?;
                        return Ok(state);
                    }
                    Ok(Err(Refusal::Stale(_))) | Err(_) if clock::now() < until => {}
                    Ok(Err(refusal)) => return Err(refusal.into()),
                    Err(error) => return Err(error.into()),
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn healthy_nodes(&self) -> BTreeSet<NodeId> {
        let router = &self.inner.router;
        let own = Some(router.own()).filter(|own| !own.is_gateway() && router.is_fit());
        router.fit_peers().into_iter().chain(own).collect()
    }

    /// The commands that bring a new shard to the state of the others, each with the epoch that
    /// must result. A shard that skipped a quarantine would execute the keys that a backup lacks.
    async fn catch_up_commands(
        &self,
        metadata: &Meta,
        until: Instant,
    ) -> Result<Vec<(ShardCommand, u8)>, SubmitError> {
        let state = self.first_page(self.any_shard(), &PageRequest::State, until).await?.1.state;
        let (epoch, known_until, time) = (state.position.epoch, state.known_until, state.time);
        let has_ended = metadata.quarantine.as_ref().is_some_and(|it| it.ended.is_some());
        let commands = [
            (ShardCommand::Restore { epoch, known_until, time }, epoch > 0),
            (ShardCommand::Open { epoch }, epoch > 0 && !state.is_filling),
            (ShardCommand::EndQuarantine { epoch }, epoch > 0 && has_ended),
            (ShardCommand::Naming(metadata.naming()), true),
        ];
        Ok(commands.into_iter().filter(|it| it.1).map(|(command, _)| (command, epoch)).collect())
    }

    /// Takes the new shards through the barrier of naming version `naming`, whose boundary
    /// [`Client::align_fences`] returned.
    ///
    /// # Errors
    /// See [`SubmitError`]; any may be retried.
    pub async fn admit_sets(
        &self,
        started: &StartedSets,
        (naming, boundary): (u64, Fence),
        deadline: Instant,
    ) -> Result<(), SubmitError> {
        let shards = || started.shards.iter().copied();
        try_join_all(shards().map(|id| self.order(id, ShardCommand::Naming(naming), deadline)))
            .await?;
        self.inner.router.raise_fences(shards(), boundary, deadline).await.map(drop)
    }

    /// Like [`Client::change_namings`], and puts the sets into service in the same entry. If that
    /// switches sets, `change` must be [`Change::Renamed`].
    ///
    /// # Errors
    /// As [`Client::change_namings`].
    pub async fn use_sets(
        &self,
        base: u64,
        (change, namings): (Change, PreviousSchemes),
        started: &StartedSets,
        deadline: Instant,
    ) -> Result<Result<u64, Refusal>, SubmitError> {
        let layout = Some(LayoutChange::Use(started.used.clone()));
        self.inner
            .control
            .metadata
            .change_namings(base, Some(change), layout, namings, deadline)
            .await
    }

    /// Changes the layout alone.
    pub(crate) async fn change_layout(
        &self,
        base: u64,
        change: LayoutChange,
        deadline: Instant,
    ) -> Result<ChangeOutcome, SubmitError> {
        let service = &self.inner.control.metadata;
        let command = MetaCommand::Layout(LayoutProposal { change, namings: None });
        service.propose(base, command, deadline).await
    }
}
