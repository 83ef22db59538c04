//! Finds the operations that need no quarantine after a restore, and keeps their journal keys.
//!
//! A handler recognizes a request that the backup lacks only if the lost cluster sent it with the
//! same journal key. Every policy since the backup must therefore have resumed the operation, and
//! have named its records as the active one does.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::Client;
use cluster::meta::PolicyDocument;
use futures_util::future::try_join_all;
use protocol::Timestamp;
use tokio::time::timeout;

use super::apply::{ApplyError, listed};
use super::document::is_staged;
use super::plan::Plan;
use super::read;
use super::restore::AUTHOR;
use crate::config::Policy;
use crate::config::naming::PolicyChange;

/// How long loading a policy may wait for earlier ones.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The policies between the backup and `active`. `None` if no quarantine needs them, or one of them
/// is not known.
pub(super) async fn since_backup(
    client: Option<&Client>,
    active: Option<&PolicyDocument>,
) -> Option<Vec<PolicyDocument>> {
    let (client, active) = (client?, active.filter(|it| it.text.contains("resume"))?);
    if client.with_quarantine(|it, _| it.ended.is_some()) == Some(true) {
        return None;
    }
    let history = client.policy_history();
    let restored = history.iter().chain([active]).filter(|it| is_staged(it) || it.author == AUTHOR);
    let versions = restored.map(|it| it.version).min()?..active.version;
    // The history is bounded, and may have lost the policy that the restore staged.
    if versions.start > 1 && history.iter().all(|it| it.version >= versions.start) {
        return None;
    }
    let earlier = history.iter().filter(|it| versions.contains(&it.version));
    let reads = Vec::from_iter(earlier.map(|it| client.earlier_policy(it.version)));
    let Ok(Ok(documents)) = timeout(READ_TIMEOUT, try_join_all(reads)).await else {
        tracing::warn!("cannot read the backup's policy; operations that resume stay quarantined");
        return None;
    };
    documents.into_iter().collect()
}

/// The operations of `active` whose requests had the same journals under all `earlier` policies.
pub(super) fn unchanged(active: &Policy, earlier: &[PolicyDocument]) -> BTreeSet<String> {
    let mut names = active.resuming();
    for document in earlier {
        let Ok((old, _)) = read(document, active.folder()) else { return BTreeSet::new() };
        names = &names & &PolicyChange { old: &old, new: active }.kept_journals();
    }
    names
}

/// Refuses a change that hides journals from retries which the backup lacks. Those have no record,
/// so a former naming cannot find them.
pub(super) fn refuse_loss(client: Option<&Client>, plan: &Plan) -> Result<(), ApplyError> {
    let (Some(client), Some(old)) = (client, plan.replaced.as_ref()) else { return Ok(()) };
    let Some(restored_at) = client.with_quarantine(|it, _| it.since) else { return Ok(()) };
    let now = client.cluster_time().earliest();
    let exposed: BTreeSet<String> = old
        .listed()
        .filter(|it| it.resume.is_some())
        .filter(|it| now < it.retention.until(restored_at).unwrap_or(Timestamp::MAX))
        .map(|it| it.name.clone())
        .collect();
    if exposed.is_empty() {
        return Ok(());
    }
    let lost = &exposed & &PolicyChange { old, new: &plan.policy }.lost_journals();
    if lost.is_empty() { Ok(()) } else { Err(ApplyError::RestoredJournals(listed(&lost))) }
}
