//! Recognizes an outdated policy by the versions that the cluster keeps.
//!
//! Suppose that an operator revokes an API key, and a colleague then applies a copy of the policy
//! from before that. The active policy alone cannot tell this from the issue of a new key. The
//! history can, because one of its versions has that key.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::SubmitError;
use cluster::meta::PolicyDocument;

use super::apply::{ApplyError, listed};
use super::diff::Difference;
use super::edits::gained_credentials;
use super::revived_access;
use crate::net::offload;
use crate::store::Store;

/// Refuses a policy that gives more access than `active`, if it is an earlier version or brings
/// back a credential of one.
pub(super) async fn refuse(backend: &Store, active: &str, next: &str) -> Result<(), ApplyError> {
    let active = active.to_owned();
    let text = next.to_owned();
    let compare = move || (revived_access(&active, &text).0, gained_credentials(&active, &text));
    let (admitting, added) = offload::run_unqueued(next.len(), compare).await;
    if admitting.is_empty() {
        return Ok(());
    }

    // A credential that is not new since an earlier version was in that version.
    let had_access = |since: &Difference| {
        since.changes.is_empty() || !added.is_subset(&since.gained_credentials())
    };
    if find_earlier(backend, next, had_access).await?.is_some() {
        return Err(ApplyError::RevivedAccess(listed(&BTreeSet::from_iter(admitting))));
    }
    Ok(())
}

/// Whether `text` has the settings of a version that has been replaced.
pub(crate) async fn is_earlier_version(backend: &Store, text: &str) -> Result<bool, SubmitError> {
    Ok(newest_earlier_version(backend, text).await?.is_some())
}

/// The last version that had the settings of `text`, and has been replaced.
pub(crate) async fn newest_earlier_version(
    backend: &Store,
    text: &str,
) -> Result<Option<u64>, SubmitError> {
    find_earlier(backend, text, |since| since.changes.is_empty()).await
}

/// The newest earlier version whose difference to `text` `matches`.
async fn find_earlier(
    backend: &Store,
    text: &str,
    matches: impl Fn(&Difference) -> bool,
) -> Result<Option<u64>, SubmitError> {
    let text = Arc::<str>::from(text);
    for PolicyDocument { version, .. } in backend.policy_history().into_iter().rev() {
        let Some(earlier) = backend.earlier_policy(version).await? else { continue };
        let bytes = earlier.text.len() + text.len();
        let text = Arc::clone(&text);
        let compare = move || Difference::between(&earlier.text, &text);
        if matches(&offload::run_unqueued(bytes, compare).await) {
            return Ok(Some(version));
        }
    }
    Ok(None)
}
