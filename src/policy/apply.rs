//! Applies a new policy, and keeps what it replaces as a previous key scheme.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster::meta::{
    Change, Meta, PREVIOUS_SCHEMES_BYTES_MAX, PolicyDocument, PolicyTerms, PreviousSchemes,
    Refusal, SetError, SetPlan, ShardSet,
};
use cluster::{CensusGroup, Client, SubmitError};
use protocol::Millis;
use thiserror::Error;
use tokio::time::timeout;

use super::audit::{self, Purpose};
use super::barrier::{Namings, STEP, commit};
use super::census::{Census, Raise};
use super::document::{is_staged, pin_meaning, place};
use super::plan::Plan;
use super::progress::NamingProgress;
use super::upgrade::{refuse_new_sharing, refuse_newer_settings};
use super::{drain, revival, sets, since_backup, suspensions};
use crate::audit::AuditError;
use crate::config::{ConfigError, Diagnostic, HomePlacement, Policy};
use crate::net::offload;
use crate::schemes::ClusterPolicy;
use crate::schemes::RULES_MAX;
use crate::store::{Store, latest_metadata};

/// How long a change waits for its records to be counted, which then continues in the background.
/// Changes of tenants and API keys can be frequent, so they wait less.
const COUNT_TIMEOUT: Duration = Duration::from_secs(60);
const TENANT_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Records that expire this soon get a raised retention before the policy is active. The others can
/// wait until they are counted.
const RAISE_FIRST: Millis = Millis::from_secs(3600);

/// Maximum number of affected operations listed in an error.
pub(super) const NAMED_MAX: usize = 5;

/// A request to apply a policy.
#[derive(Clone, Debug)]
pub(crate) struct PolicyUpdate {
    /// The policy's TOML source.
    pub(crate) text: String,
    /// The base directory for relative paths.
    pub(crate) folder: PathBuf,
    /// Who submitted the update.
    pub(crate) author: String,
    pub(crate) purpose: Purpose,
    /// If set, the version that must still be active.
    pub(crate) base: Option<u64>,
    /// Whether keys whose names change may run again.
    pub(crate) abandon_old_names: bool,
    /// Whether access that an earlier version gave may come back.
    pub(crate) revive_credentials: bool,
    /// Whether this is a dry run.
    pub(crate) check: bool,
    /// The stored terms, if a cluster has accepted this policy before. It then keeps its meaning,
    /// and newer rules only warn.
    pub(crate) from_backup: Option<PolicyTerms>,
    /// With `from_backup`: what replaces the cluster's own.
    pub(crate) backup_namings: BackupNamings,
    /// Replaces what the text says about where these homes are.
    pub(crate) placements: Vec<HomePlacement>,
}

/// What names a backup's records, besides its policy.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupNamings {
    pub(crate) former: Bytes,
    pub(crate) sets: Vec<ShardSet>,
}

/// The result of a policy update.
#[derive(Debug, Default)]
pub(crate) struct ApplyReport {
    /// The active version.
    pub(crate) version: u64,
    /// One line per changed setting.
    pub(crate) difference: Vec<String>,
    /// The first of those lines without their secrets, for the audit log.
    pub(super) redacted: Vec<String>,
    /// Lint warnings.
    pub(crate) warnings: Vec<Diagnostic>,
    /// Whether record names change.
    pub(crate) renames: bool,
    /// The previous key schemes after the change.
    pub(crate) former_namings: NamingProgress,
}

/// Why an update failed or could not be confirmed.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    /// The new policy is invalid.
    #[error(transparent)]
    Refused(#[from] ConfigError),
    /// This release cannot read the active policy, so renames cannot be determined.
    #[error(
        "this release cannot read the active policy, so it cannot check for renamed keys; pass \
         --abandon-old-names to replace it anyway: {0}"
    )]
    Unreadable(ConfigError),
    /// The base version is not the active version.
    #[error("version {0} is active, but this change is based on another; review it and retry")]
    Overtaken(u64),
    /// The update conflicts with a concurrent metadata change.
    #[error("{0}")]
    Busy(Refusal),
    /// Requests with live keys would no longer be protected.
    #[error(
        "keys of {0} are live and would no longer be protected; wait until they expire, or pass \
         --abandon-old-names"
    )]
    OldNames(String),
    /// Old and new workers would name one payment differently.
    #[error(
        "this change renames the money operation {0}, which has live keys, so a job that is \
         delivered again could run twice; add the old name to the new operation's \
         \"former_names\". If no operation replaces it, remove it in a change of its own; \
         --abandon-old-names gives up its keys"
    )]
    RenamedPayments(String),
    /// The policy is an earlier version, or has a credential of one.
    #[error(
        "this policy would bring back revoked access through {0}; make your edit in the output of \
         `oncegate policy show`, or run `oncegate policy apply` with --revive-credentials"
    )]
    RevivedAccess(String),
    /// Retries that a restored backup lacks would not be recognized.
    #[error(
        "this change may rename the keys of {0} or stop resuming them, so a request that the \
         restored backup lacks could execute again; wait until their retention has passed since \
         the restore, or pass --abandon-old-names, which also gives up renamed live keys"
    )]
    RestoredKeys(String),
    /// Callers would leave the quarantine with their tenant.
    #[error(
        "this change may move callers of {0} to a tenant whose quarantine has ended, so a request \
         that the restored backup lacks could execute again; end their quarantine first, or pass \
         --abandon-old-names, which also gives up renamed live keys"
    )]
    RestoredCallers(String),
    /// The change would exceed a limit on previous key schemes. The text says which count towards
    /// it.
    #[error(
        "at most {RULES_MAX} former namings of operations and {mebibytes} MiB of them in all can \
         drain at once; see {0} in `oncegate cluster status`, then wait for one to drain or drop \
         one with `oncegate policy abandon`, after which its keys can execute again",
        mebibytes = PREVIOUS_SCHEMES_BYTES_MAX >> 20
    )]
    TooManyNamings(String),
    /// A later release stored the previous key schemes.
    #[error(
        "this release cannot read the former namings; pass --abandon-old-names to drop them: {0}"
    )]
    UnreadableNamings(String),
    /// A shard did not respond before anything was changed.
    #[error(
        "this change needs every shard, and one is unavailable; nothing was changed: {0}. To \
         revoke an API key meanwhile, apply a policy that only removes that key"
    )]
    ShardUnavailable(SubmitError),
    /// Some members would ignore the whole policy because of this setting.
    #[error(
        "the setting {0} requires cluster feature version {1}; upgrade every node and gateway and \
         end any hold of that version, or apply the policy without it"
    )]
    SettingPending(String, u16),
    /// The policy adds `resume_for`, and this process has no key.
    #[error("{}", crate::store::encryption::NO_REQUEST_KEY)]
    NoRequestKey,
    /// The shard sets cannot be changed.
    #[error("{0}; nothing was changed")]
    Sets(#[from] SetError),
    /// The active policy has no such home.
    #[error("the active policy has no home {0:?}")]
    UnknownHome(String),
    /// The audit entry was not committed.
    #[error(transparent)]
    Audit(#[from] AuditError),
    /// The cluster did not respond.
    #[error("the cluster did not respond: {0}")]
    Submit(#[from] SubmitError),
}

impl ApplyError {
    /// Whether the same update may succeed later, for example after a rollout.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::SettingPending(..)
                | Self::Overtaken(_)
                | Self::Busy(_)
                | Self::ShardUnavailable(_)
                | Self::Audit(_)
                | Self::Submit(_)
        )
    }
}

/// Refuses to begin storing requests without a key, which would fail every one of them.
fn require_request_key(
    backend: &Store,
    policy: &ClusterPolicy,
    active: Option<&cluster::meta::PolicyDocument>,
) -> Result<(), ApplyError> {
    let is_keyless = policy.stores_requests() && backend.lacks_request_key();
    let had_setting = |it| super::read(it, "".as_ref()).is_ok_and(|it| it.0.stores_requests());
    if is_keyless && !active.is_some_and(had_setting) {
        Err(ApplyError::NoRequestKey)
    } else {
        Ok(())
    }
}

/// Validates and activates a policy, and records that in the audit log.
///
/// # Errors
///
/// See [`ApplyError`].
pub(crate) async fn apply(
    backend: &Store,
    update: PolicyUpdate,
) -> Result<ApplyReport, ApplyError> {
    let (bytes, check, abandons) = (update.text.len(), update.check, update.abandon_old_names);
    let may_revive = update.revive_credentials;
    let entry = update.purpose.entry(&update.author).detail("abandon_old_names", abandons);
    let parse = if update.from_backup.is_some() {
        Policy::parse_accepted
    } else if update.author == super::restore::AUTHOR {
        // The replacement is the lost cluster's last policy, which may predate a rule.
        Policy::parse_at_startup
    } else {
        Policy::parse
    };
    let work = move || (parse(&place(&update.folder), &update.text), update);
    let (parsed, update) = offload::run_unqueued(bytes, work).await;
    let (mut policy, mut warnings) = parsed?;
    policy.place_homes(&update.placements);
    warnings.extend(update.from_backup.iter().flat_map(|terms| pin_meaning(&mut policy, terms)));
    if let Some(client) = backend.client() {
        super::path_variants::let_pass(client).await;
    }
    latest_metadata(backend, Instant::now() + STEP).await?;
    let (mut metadata, stored, _) = backend.naming_state();
    let (active, document) = (metadata.clone(), stored.document.clone());
    let size = bytes + document.len() + active.policy.as_ref().map_or(0, |it| it.text.len());
    let (folder, is_restore) = (update.folder.clone(), update.from_backup.is_some());
    let restored = is_restore.then(|| update.backup_namings.sets.clone());
    let work = move || Plan::new(update, policy.into(), warnings, &active, &document);
    let mut plan = offload::run_unqueued(size, work).await?;
    if let Some((active, next)) = metadata.policy.as_ref().zip(plan.next.as_ref())
        && !may_revive
    {
        revival::refuse(backend, &active.text, &next.text).await?;
    }
    if let Some(active) = metadata.policy.as_ref().filter(|it| !abandons && !is_staged(it)) {
        plan = Box::pin(since_backup::refuse_loss(backend, active, plan)).await?;
    }
    if let Some(next) = &plan.next {
        refuse_newer_settings(backend, &next.text, &plan.policy).await?;
        refuse_new_sharing(backend, &plan.policy, metadata.policy.as_ref()).await?;
    }
    require_request_key(backend, &plan.policy, metadata.policy.as_ref())?;
    let sets = match backend.client() {
        Some(_) if plan.next.is_none() => SetPlan::default(),
        Some(client) => sets::plan(client, &mut plan, restored.as_deref(), &place(&folder))?,
        None => plan
            .policy
            .keeps_homes(&place(&folder), &metadata.homes)
            .map(|()| SetPlan::default())?,
    };
    let version = plan.report.version + u64::from(plan.next.is_some());
    let changes = !check && (plan.next.is_some() || abandons);
    if changes {
        suspensions::carry_over(backend, &plan, &mut metadata).await?;
    }
    let entry = audit::describe(entry, version, &plan.report);
    let entry = entry.begin(backend.client().filter(|_| changes)).await?;
    let result = match backend.client() {
        Some(client) => {
            let steps =
                Steps { backend, client, metadata: &metadata, stored, sets, folder: &folder };
            Box::pin(steps.run(plan, check)).await
        }
        None => commit_alone(backend, &metadata, plan, check).await,
    };
    entry.finish(audit::ending(&result)).await;
    result
}

/// The steps of a change in a cluster.
struct Steps<'a> {
    backend: &'a Store,
    client: &'a Client,
    metadata: &'a Meta,
    stored: PreviousSchemes,
    sets: SetPlan,
    folder: &'a Path,
}

impl Steps<'_> {
    async fn run(&self, mut plan: Plan, check: bool) -> Result<ApplyReport, ApplyError> {
        plan.report.former_namings =
            NamingProgress::decode(&self.stored.progress).updated(&plan.history);
        let raises = plan.naming().is_some_and(|it| !it.raised.is_empty());
        let has_rules = plan.naming().is_some_and(|it| it.rules.is_some());
        let count_timeout = if raises || has_rules { COUNT_TIMEOUT } else { TENANT_COUNT_TIMEOUT };
        if plan.unprotecting().is_some() || !plan.renamed_payments.is_empty() {
            plan.report.former_namings = self.count(&plan, Raise::None).await?;
        } else if check
            && plan.report.renames
            && let Ok(Ok(counted)) = timeout(count_timeout, self.count(&plan, Raise::None)).await
        {
            plan.report.former_namings = counted;
        }
        if check {
            return Ok(plan.report);
        }
        if raises {
            self.count(&plan, Raise::Before(self.client.time().plus(RAISE_FIRST))).await?;
        }
        let Some(next) = plan.next.take() else {
            self.replace_namings(&plan).await?;
            return Ok(plan.report);
        };
        self.activate(next, &mut plan).await?;
        plan.report.version += 1;
        if plan.needs_barrier
            && let Ok(Ok(counted)) =
                timeout(count_timeout, drain::round(self.client, self.folder)).await
        {
            plan.report.former_namings = counted;
        }
        Ok(plan.report)
    }

    /// Counts the records that the change would leave under previous key schemes, and refuses it if
    /// some would lose their protection.
    async fn count(&self, plan: &Plan, raise: Raise) -> Result<NamingProgress, ApplyError> {
        let (change, mut unprotected) = (plan.unprotecting(), BTreeSet::new());
        let mut renamed = BTreeSet::new();
        let visit = |group: &CensusGroup| {
            renamed.extend(plan.renamed_payment(&group.operation).filter(|_| !group.is_shadow));
            if unprotected.len() <= NAMED_MAX
                && !group.is_shadow
                && change.as_ref().is_some_and(|it| it.ends_protection(&group.operation))
            {
                unprotected.insert(group.operation.clone());
            }
        };
        let naming = self.metadata.naming();
        let census =
            Census::take(self.client, &plan.policy, &plan.history, naming, raise, visit).await;
        let census = census.map_err(ApplyError::ShardUnavailable)?;
        if !unprotected.is_empty() {
            return Err(ApplyError::OldNames(listed(&unprotected)));
        }
        if !renamed.is_empty() {
            return Err(ApplyError::RenamedPayments(listed(&renamed)));
        }
        Ok(NamingProgress::counted(&census.remaining(), &census))
    }

    async fn activate(&self, next: PolicyDocument, plan: &mut Plan) -> Result<(), ApplyError> {
        let (backend, base) = (self.backend, self.metadata.version);
        if plan.may_defer_barrier
            && !self.sets.switches_sets()
            && self.client.align_fences(Instant::now() + STEP).await.is_err()
        {
            plan.defer_barrier();
        }
        if plan.needs_barrier {
            let seal = |boundary| {
                plan.history.pass_barrier(boundary);
                namings(plan)
            };
            return sets::switch(backend, self.client, self.metadata, next, &self.sets, seal).await;
        }
        let sets = self.client.start_sets(&self.sets, Instant::now() + STEP).await?;
        let (former, sets) = (namings(plan), self.sets.is_change().then_some(sets));
        let is_change = sets.is_some() || former.document != self.stored.document;
        let namings = is_change.then_some(Namings { former, sets });
        commit(backend, base, Change::Policy(next), namings).await.map(drop)
    }

    /// Stores the previous key schemes of a policy that is active already.
    async fn replace_namings(&self, plan: &Plan) -> Result<(), ApplyError> {
        let (namings, until) = (namings(plan), Instant::now() + STEP);
        if namings.document != self.stored.document {
            let changed = self.client.change_namings(self.metadata.version, None, namings, until);
            changed.await?.map_err(ApplyError::Busy)?;
        }
        Ok(())
    }
}

fn namings(plan: &Plan) -> PreviousSchemes {
    let progress = plan.report.former_namings.updated(&plan.history);
    PreviousSchemes::new(plan.history.encode(), progress.encode())
}

/// Commits only the policy. The double of the unit tests has no shards, and no previous key
/// schemes.
async fn commit_alone(
    backend: &Store,
    metadata: &Meta,
    mut plan: Plan,
    check: bool,
) -> Result<ApplyReport, ApplyError> {
    if let Some(next) = plan.next.take().filter(|_| !check) {
        commit(backend, metadata.version, Change::Policy(next), None).await?;
        plan.report.version += 1;
    }
    Ok(plan.report)
}

/// The first few `names`, for an error message.
pub(super) fn listed(names: &BTreeSet<String>) -> String {
    let others = (names.len() > NAMED_MAX).then_some("others");
    let names = names.iter().map(|name| if name.is_empty() { "unlisted routes" } else { name });
    names.take(NAMED_MAX).chain(others).collect::<Vec<_>>().join(", ")
}
