//! Changes the shard sets: for a policy's homes, for `cluster reshard` and for a restore.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::meta::{
    Meta, PolicyDocument, PreviousSchemes, Refusal, SetPlan, SetSpec, SetState, ShardSet,
};
use cluster::{Client, SubmitError};
use protocol::Fence;

use super::ApplyError;
use super::barrier::{self, Namings, STEP};
use super::document::is_staged;
use super::plan::Plan;
use crate::config::{Diagnostic, HomeSettings, Severity};
use crate::store::{Store, latest_metadata, metadata_at_least};

/// How long new shards may take to start and elect their leaders.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Plans the sets for the homes of `plan`'s policy, or those of a backup. A home is resized only if
/// its `shards` changes, so that an unrelated change does not undo a `cluster reshard`.
pub(super) fn plan(
    client: &Client,
    plan: &mut Plan,
    restored: Option<&[ShardSet]>,
    file: &Path,
) -> Result<SetPlan, ApplyError> {
    let mut specs = active_specs(&client.shard_sets());
    let before = specs.split_off(specs.len().min(1));
    for home in &plan.policy.homes {
        let mut spec = SetSpec::new(Some(home.name.clone()), home.shards);
        let is_resized = |old: &HomeSettings| old.name == home.name && old.shards != home.shards;
        spec.resize = plan.replaced.iter().any(|old| old.homes.iter().any(is_resized));
        (spec.prefer, spec.survive) = (Some(home.prefer.clone()), home.survive);
        let kept = before.iter().find(|it| it.home == spec.home && !spec.resize);
        if let Some(kept) = kept.filter(|it| it.shards != home.shards) {
            let (name, shards) = (&home.name, kept.shards);
            let message = format!("home \"{name}\" was resharded, and keeps its {shards} shards");
            let warning = Diagnostic::of_file(file, "home-resharded", message);
            plan.report.warnings.push(Diagnostic { severity: Severity::Warning, ..warning });
        }
        specs.push(spec);
    }
    let sets = match restored {
        Some(sets) => client.plan_restored_sets(&specs, sets),
        None => client.plan_sets(&specs),
    }?;
    plan.needs_barrier |= sets.switches_sets();
    plan.report.renames |= sets.switches_sets();
    Ok(sets)
}

/// The active sets as they are, starting with that of tenants without a home.
fn active_specs(sets: &[ShardSet]) -> Vec<SetSpec> {
    let active = sets.iter().filter(|set| set.state == SetState::Active);
    let mut specs: Vec<_> = active.map(SetSpec::of).collect();
    specs.sort_by_key(|spec| spec.home.is_some());
    specs
}

/// Gives a home, or the tenants without one, a new set of `shards` shards, unless the active one
/// has that many. Returns the policy version that names records into it.
///
/// # Errors
///
/// See [`ApplyError`].
pub(crate) async fn reshard(
    backend: &Store,
    home: Option<String>,
    shards: u16,
    author: String,
) -> Result<u64, ApplyError> {
    let client = backend.client().ok_or(SubmitError::NoLeader)?;
    latest_metadata(backend, Instant::now() + STEP).await?;
    let (metadata, namings, sets) = client.naming_state();
    let active = metadata.policy.as_ref().filter(|policy| !is_staged(policy));
    let active = active.ok_or(ApplyError::Busy(Refusal::State))?;
    let mut specs = active_specs(&sets);
    let Some(spec) = specs.iter_mut().find(|spec| spec.home == home) else {
        return Err(ApplyError::UnknownHome(home.unwrap_or_default()));
    };
    (spec.shards, spec.resize) = (shards, true);
    let plan = client.plan_sets(&specs)?;
    if !plan.is_change() {
        return Ok(active.version);
    }
    let next = PolicyDocument { author, ..active.clone() };
    switch(backend, client, &metadata, next, &plan, |_| namings).await?;
    Ok(active.version + 1)
}

/// Activates `next` and the planned sets behind a barrier. `namings` gets its boundary, and returns
/// the previous key schemes.
pub(super) async fn switch(
    backend: &Store,
    client: &Client,
    metadata: &Meta,
    next: PolicyDocument,
    sets: &SetPlan,
    namings: impl FnOnce(Fence) -> PreviousSchemes,
) -> Result<(), ApplyError> {
    // Claims on all shards wait for the barrier, so it must not wait for an unavailable shard.
    let check_shards = || client.align_fences(Instant::now() + STEP);
    check_shards().await.map_err(ApplyError::ShardUnavailable)?;
    let started = client.start_sets(sets, Instant::now() + START_TIMEOUT).await?;
    if sets.switches_sets() {
        check_shards().await.map_err(ApplyError::ShardUnavailable)?;
    }
    let seal = async {
        let until = Instant::now() + STEP;
        let boundary = client.align_fences(until).await?;
        client.admit_sets(&started, (metadata.naming() + 1, boundary), until).await?;
        let sets = sets.is_change().then(|| started.clone());
        Ok(Some(Namings { former: namings(boundary), sets }))
    };
    let version = barrier::activate(backend, metadata, next, seal).await?;
    // The policy is active even if this process is slow to learn of it.
    drop(metadata_at_least(backend, version, Instant::now() + STEP).await);
    Ok(())
}
