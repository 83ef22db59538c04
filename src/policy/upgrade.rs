//! Restricts policy changes while some members run the previous release.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Instant;

use cluster::features::{REQUEST_CONTEXT, SAFER_MISSES, SUPPORTED, UNIQUE_REFERENCES};
use cluster::meta::PolicyDocument;

use super::apply::ApplyError;
use super::barrier::{PAUSE, STEP};
use super::settings;
use crate::config::{Callers, OperationSettings, Policy};
use crate::net::offload;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Refuses a policy that some member cannot read yet.
pub(super) async fn refuse_newer_settings(
    backend: &Store,
    text: &str,
    policy: &ClusterPolicy,
) -> Result<(), ApplyError> {
    if backend.features().active >= SUPPORTED {
        return Ok(());
    }
    let text = text.to_owned();
    let setting = offload::run_unqueued(text.len(), move || settings::newest(&text)).await;

    let newest = newer_values(policy).chain(setting).min_by_key(|(_, since)| Reverse(*since));
    if let Some((name, since)) = newest
        && !has_feature(backend, since).await
    {
        return Err(ApplyError::SettingPending(name.to_owned(), since));
    }
    Ok(())
}

/// Refuses a policy that begins to share keys between guests and the users of forward auth. The
/// previous release accepts it, and would replay one user's response to another.
pub(super) async fn refuse_new_sharing(
    backend: &Store,
    policy: &Policy,
    active: Option<&PolicyDocument>,
) -> Result<(), ApplyError> {
    if backend.supports(SAFER_MISSES) {
        return Ok(());
    }
    let sharing = |policy: &Policy| {
        let shares = |it: &Callers| it.shares_keys && policy.auth.needs_shared_keys(it);
        let operations = policy.with_unlisted().filter(|it| shares(&it.callers));
        BTreeSet::from_iter(operations.map(|operation| operation.name.clone()))
    };
    let wanted = sharing(policy);
    let is_kept = |active| {
        super::read(active, "".as_ref())
            .is_ok_and(|(active, _)| wanted.is_subset(&sharing(&active)))
    };
    if wanted.is_empty() || active.is_some_and(is_kept) || has_feature(backend, SAFER_MISSES).await
    {
        return Ok(());
    }
    let setting = "isolate = \"tenant\" for guests beside forward auth";
    Err(ApplyError::SettingPending(setting.to_owned(), SAFER_MISSES))
}

/// What needs a later feature version than its setting does, with that version.
fn newer_values(policy: &ClusterPolicy) -> impl Iterator<Item = (&'static str, u16)> + use<> {
    let listed = |has: fn(&OperationSettings) -> bool| policy.listed().any(has);
    let any = |has: fn(&OperationSettings) -> bool| policy.with_unlisted().any(has);

    let values = [
        (
            SAFER_MISSES,
            "operation.reconcile.url with {random}",
            listed(|it| it.reconcile.as_ref().is_some_and(|lookup| lookup.has_random())),
        ),
        (
            UNIQUE_REFERENCES,
            "operation.reconcile with {path:NAME}",
            listed(|it| it.reconcile.as_ref().is_some_and(|lookup| lookup.names_parameter())),
        ),
        (
            REQUEST_CONTEXT,
            "for long tokens in a backup of 0.13.0",
            policy.previous.long_tokens_at.is_some(),
        ),
        (
            REQUEST_CONTEXT,
            "a header, a cookie or the host in operation.fingerprint.ignore",
            policy
                .with_former()
                .flat_map(|policy| policy.with_unlisted())
                .any(|it| !it.ignored.is_empty()),
        ),
        (
            REQUEST_CONTEXT,
            "operation.store with \"not\"",
            any(|it| it.body_rules.as_ref().is_some_and(|rules| rules.has_negation())),
        ),
    ];
    values.into_iter().filter_map(|(since, name, is_used)| is_used.then_some((name, since)))
}

/// Waits briefly, because a new cluster or process needs a moment to learn its feature version.
async fn has_feature(backend: &Store, version: u16) -> bool {
    let until = Instant::now() + STEP;
    while backend.features().active < version {
        if Instant::now() >= until {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
    }
    true
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn only_a_lookup_with_a_random_value_waits_for_its_feature_version() {
        for (query, expected) in [("{key}", None), ("{key}&n={random}", Some(SAFER_MISSES))] {
            let text = format!(
                "[[operation]]\nmatch = 'POST /pay'\n\
                 reconcile = {{ url = 'http://api.test/?{query}', found.'/paid' = true }}"
            );
            let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
            assert_eq!(newer_values(&policy.into()).map(|(_, since)| since).max(), expected);
        }
    }

    #[test]
    fn only_a_negated_body_condition_waits_for_its_feature_version() {
        for (test, waits) in [("'fail'", false), ("{ not = 'success' }", true)] {
            let text = format!("defaults.store.release = {{ '' = {test} }}");
            let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
            assert_eq!(
                newer_values(&policy.into()).any(|(name, _)| name.contains("\"not\"")),
                waits
            );
        }
    }
}
