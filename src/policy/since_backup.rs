//! Reads the policies that a restored cluster has had since its backup, and refuses changes that
//! would hide the lost cluster's requests.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::SubmitError;
use cluster::meta::{PolicyDocument, Quarantine};
use futures_util::future::try_join_all;
use protocol::Timestamp;
use tokio::time::timeout;

use super::apply::{ApplyError, listed};
use super::document::is_staged;
use super::plan::Plan;
use super::read;
use super::restore::AUTHOR;
use crate::config::OperationSettings;
use crate::net::offload;
use crate::recovery::quarantine::Escapes;
use crate::schemes::ClusterPolicy;
use crate::schemes::{PolicyChange, Precedents};
use crate::store::Store;

/// How long loading a policy may wait for earlier ones.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The policies before the active one, oldest first.
pub(crate) struct EarlierPolicies {
    /// `None` stands for policies that the bounded history or an earlier cluster has lost.
    documents: Vec<Option<PolicyDocument>>,
    /// The version under which the restore stored the backup's policy.
    backup_version: u64,
    /// When the active policy replaced the last of them.
    until: Timestamp,
    /// The versions that equal the active policy, and so need no parsing.
    unchanged: BTreeSet<u64>,
}

impl EarlierPolicies {
    /// Reads the policies before `active`. Returns `None` if no restore has installed a policy.
    pub(crate) async fn read(
        store: &Store,
        active: &PolicyDocument,
    ) -> Result<Option<Self>, SubmitError> {
        let mut history = store.policy_history();
        history.retain(|it| it.version < active.version);
        history.sort_by_key(|it| it.version);
        let oldest = history.first().unwrap_or(active).version;
        let backup = history.iter().chain([active]).find(|it| is_staged(it) || it.author == AUTHOR);
        let (backup_version, first) = match backup {
            // With --policy, the operator has said which policy the lost cluster had.
            Some(it) if is_staged(it) => (it.version, it.version),
            Some(it) => (it.version, it.version.saturating_sub(1).max(1)),
            None if oldest <= 1 => return Ok(None),
            None => (0, 0),
        };
        let kept = history.iter().filter(|it| it.version >= first);
        let reads = try_join_all(Vec::from_iter(kept.map(|it| store.earlier_policy(it.version))));
        let mut documents = timeout(READ_TIMEOUT, reads).await.or(Err(SubmitError::TimedOut))??;
        if first < oldest || store.inherits_quarantine() {
            documents.insert(0, None);
        }
        let is_same = |it: &&PolicyDocument| it.text == active.text && it.terms == active.terms;
        let unchanged = documents.iter().flatten().filter(is_same).map(|it| it.version).collect();
        Ok(Some(Self { documents, backup_version, until: active.at, unchanged }))
    }

    /// What a restore of a backup with this policy would leave.
    pub(crate) fn of_backup(backup: PolicyDocument) -> Self {
        Self {
            documents: vec![Some(backup)],
            backup_version: 0,
            until: Timestamp::ZERO,
            unchanged: BTreeSet::new(),
        }
    }

    /// The policies before one that is about to replace `active`.
    fn followed_by(&self, active: PolicyDocument) -> Self {
        Self {
            documents: self.documents.iter().cloned().chain([Some(active)]).collect(),
            backup_version: self.backup_version,
            until: Timestamp::MAX,
            unchanged: BTreeSet::new(),
        }
    }

    fn bytes(&self) -> usize {
        self.documents.iter().flatten().map(|document| document.text.len()).sum()
    }

    /// The backup's policy and the later ones, without those that equal the active policy.
    fn since_backup(&self) -> impl Iterator<Item = &PolicyDocument> {
        self.documents.iter().flatten().filter(|document| {
            document.version >= self.backup_version && !self.unchanged.contains(&document.version)
        })
    }

    /// Parses each policy and compares it with `active`.
    pub(crate) fn compare(&self, active: &ClusterPolicy) -> Precedents {
        let mut precedents = Precedents::new(active);
        // The policy that replaced the one at hand. `None` stands for the active one.
        let mut next = None;
        let mut until = self.until;
        for document in self.documents.iter().rev() {
            let changed = document.as_ref().filter(|it| !self.unchanged.contains(&it.version));
            let parsed = changed.map(|it| read(it, active.folder()).map(|(policy, _)| policy));
            let (Some(document), Ok(parsed)) = (document, parsed.transpose()) else {
                precedents.add_unknown();
                continue;
            };

            let change = PolicyChange { old: parsed.as_ref().unwrap_or(active), new: active };
            if document.version < self.backup_version {
                precedents.add_initial(&change);
            } else {
                let is_lost_clusters = is_staged(document) || document.author == AUTHOR;
                let from = if is_lost_clusters { Timestamp::ZERO } else { document.at };
                precedents.add(&change, next.as_ref().unwrap_or(active), from..until);
            }
            next = parsed;
            until = document.at;
        }
        precedents
    }
}

/// Gives `policy`, which was read from `document`, its precedents if a restore makes them matter.
/// Also returns whether they are still missing, so that the caller must try again.
pub(super) async fn with_precedents(
    store: &Store,
    document: &PolicyDocument,
    mut policy: ClusterPolicy,
) -> (ClusterPolicy, bool) {
    let lookups = policy.listed().filter_map(|it| it.reconcile.as_ref());
    let (max_age, now) = (lookups.map(|it| it.max_age).max(), store.time());
    let matters = |it: &Quarantine| it.ended.is_none() || Some(now.since(it.since)) <= max_age;
    if store.with_quarantine(|it, _| matters(it)) != Some(true) {
        return (policy, false);
    }
    match EarlierPolicies::read(store, document).await {
        Ok(None) => (policy, false),
        Ok(Some(earlier)) => {
            let bytes = earlier.bytes();
            let compare = move || {
                policy.precedents = earlier.compare(&policy);
                (policy, false)
            };
            offload::run_unqueued(bytes, compare).await
        }
        Err(error) => {
            tracing::warn!(%error, "cannot read the backup's policy; unknown keys are held");
            (policy, true)
        }
    }
}

/// Refuses a change after which retries that the backup lacks would not be recognized. Those have
/// no record, so a previous key scheme cannot find them. Revoking an API key is never refused.
pub(super) async fn refuse_loss(
    store: &Store,
    active: &PolicyDocument,
    mut plan: Plan,
) -> Result<Plan, ApplyError> {
    let escapes = store.with_quarantine(|quarantine, scopes| Escapes {
        quarantine: quarantine.clone(),
        scopes: scopes.to_vec(),
    });
    let Some(escapes) = escapes.filter(|_| plan.replaced.is_some()) else { return Ok(plan) };

    // What is open, and whose an API key was, depends on the policies since the backup.
    let mut earlier = None;
    if escapes.is_partly_open() {
        earlier = EarlierPolicies::read(store, active).await?;
    }

    let bytes = active.text.len() + earlier.as_ref().map_or(0, EarlierPolicies::bytes);
    let now = store.cluster_time().earliest();
    let active = active.clone();
    let check = move || -> Result<Plan, ApplyError> {
        if let (Some(earlier), Some(old)) = (&earlier, &mut plan.replaced) {
            old.precedents = earlier.compare(old);
            plan.policy.precedents = earlier.followed_by(active).compare(&plan.policy);
        }
        if let Some(old) = &plan.replaced {
            let change = PolicyChange { old, new: &plan.policy };
            refuse_lost_keys(&change, &escapes, now)?;
            refuse_moved_callers(&change, &escapes, earlier.as_ref())?;
        }
        Ok(plan)
    };
    offload::run_unqueued(bytes, check).await
}

fn refuse_lost_keys(
    change: &PolicyChange<'_>,
    escapes: &Escapes,
    now: Timestamp,
) -> Result<(), ApplyError> {
    let old = change.old;
    let needs_name = |it: &&OperationSettings| {
        (it.resume().is_some() || (it.is_key_scoped() && escapes.is_closed(old, "", it)))
            && it.is_enforced()
            && now < it.retention.until(escapes.quarantine.since).unwrap_or(Timestamp::MAX)
    };
    let (exposed, mut lost) = (Vec::from_iter(old.listed().filter(needs_name)), BTreeSet::new());
    if !exposed.is_empty() {
        let (renames_all, renamed) = (change.reassigns_api_key(), change.renamed());
        let stopped = &old.resuming() - &change.new.resuming();
        let names = exposed.iter().map(|it| it.name.clone());
        lost.extend(names.filter(|it| renames_all || renamed.contains(it) || stopped.contains(it)));
    }
    if escapes.is_partly_open() {
        lost.extend(escapes.operations(change));
    }
    if lost.is_empty() { Ok(()) } else { Err(ApplyError::RestoredKeys(listed(&lost))) }
}

fn refuse_moved_callers(
    change: &PolicyChange<'_>,
    escapes: &Escapes,
    earlier: Option<&EarlierPolicies>,
) -> Result<(), ApplyError> {
    if !escapes.separates_tenants() {
        return Ok(());
    }
    let new = change.new;
    let mut tenants = escapes.tenants(new, &change.tenant_moves());

    // One change can remove a caller, and a later one bring it back in another tenant.
    for document in earlier.into_iter().flat_map(EarlierPolicies::since_backup) {
        let Ok((old, _)) = read(document, new.folder()) else { continue };
        let moves = PolicyChange { old: &old, new }.tenant_moves_since(change.old);
        tenants.extend(escapes.tenants(new, &moves));
    }
    if tenants.is_empty() { Ok(()) } else { Err(ApplyError::RestoredCallers(listed(&tenants))) }
}
