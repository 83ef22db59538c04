//! Restricts policy changes while some members run an earlier release.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster::SubmitError;
use cluster::features::{
    BASELINE, ENVELOPES, FORMER_NAMINGS, LARGE_POLICIES, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7,
    RELEASE_0_8, RELEASE_0_10, RELEASE_0_12, RELEASE_0_13, REST_ROUTES, SUPPORTED,
    UNIQUE_REFERENCES,
};
use cluster::meta::{INLINE_POLICY_BYTES_MAX, PolicyDocument};
use futures_util::future::try_join_all;

use super::apply::{ApplyError, listed};
use super::barrier::{PAUSE, STEP};
use super::document::{has_rest_routes, rejecting_unlisted};
use super::plan::Plan;
use super::settings;
use crate::config::policy::{baseline, route_lists};
use crate::config::reconcile::StatusMapping;
use crate::config::{Diagnostic, JournalDeclaration, OperationSettings, Policy};
use crate::net::offload;
use crate::protocols::Protocol;
use crate::service::backend::Store;

/// The timeout for scanning the shards' records.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// The first feature version whose members read the settings that release 0.1.0 lacks.
const SETTINGS_AFTER_0_1: u16 = BASELINE + 1;

/// The first feature version whose members read the settings that release 0.2.0 lacks.
const SETTINGS_AFTER_0_2: u16 = FORMER_NAMINGS;

/// Ensures that `next`, the document of `policy`, means the same to every member.
pub(super) async fn keep_compatible(
    backend: &Store,
    next: &mut PolicyDocument,
    policy: &Policy,
    warnings: &mut [Diagnostic],
) -> Result<(), ApplyError> {
    refuse_route_lists(backend, &next.text).await?;
    refuse_newer_settings(backend, &next.text, policy).await?;
    if backend.features().active >= SETTINGS_AFTER_0_2 {
        return Ok(());
    }
    if next.text.len() > INLINE_POLICY_BYTES_MAX && !has_feature(backend, LARGE_POLICIES).await {
        return Err(ApplyError::UpgradePending);
    }
    if has_rest_routes(&next.terms) && !has_feature(backend, REST_ROUTES).await {
        return Err(ApplyError::RestRoutesPending);
    }
    let (text, value) = (next.text.clone(), policy.value_after_0_2());
    let is_baseline = backend.features().active < SETTINGS_AFTER_0_1;
    let find = move || match value.or_else(|| baseline::setting_after_0_2(&text)) {
        Some(setting) => Some((setting, SETTINGS_AFTER_0_2)),
        None if is_baseline => baseline::newer_setting(&text).zip(Some(SETTINGS_AFTER_0_1)),
        None => None,
    };
    if let Some((setting, version)) = offload::run_unqueued(next.text.len(), find).await
        && !has_feature(backend, version).await
    {
        return Err(ApplyError::SettingPending(setting, version));
    }
    // The operator cannot set `unlisted_tenants` yet, so its default must not widen access.
    if let Some(terms) = rejecting_unlisted(&next.terms)
        && !has_feature(backend, SETTINGS_AFTER_0_1).await
    {
        next.terms = terms;
        for warning in warnings.iter_mut().filter(|it| it.rule == "unlisted-tenants") {
            warning.message.insert_str(0, "from the first policy change after the upgrade, ");
        }
    }
    Ok(())
}

/// Refuses what a member from release 0.3.0 on cannot read. The two earlier releases have lists of
/// their own in [`baseline`].
async fn refuse_newer_settings(
    backend: &Store,
    text: &str,
    policy: &Policy,
) -> Result<(), ApplyError> {
    if backend.features().active >= SUPPORTED {
        return Ok(());
    }
    let text = text.to_owned();
    let setting = offload::run_unqueued(text.len(), move || settings::newest(&text)).await;
    let setting = setting.filter(|(_, since)| *since > SETTINGS_AFTER_0_2);

    let newest = newer_values(policy).chain(setting).min_by_key(|(_, since)| Reverse(*since));
    if let Some((name, since)) = newest
        && !has_feature(backend, since).await
    {
        return Err(ApplyError::SettingPending(name.to_owned(), since));
    }
    Ok(())
}

/// What needs a later feature version than its setting does, with that version.
fn newer_values(policy: &Policy) -> impl Iterator<Item = (&'static str, u16)> + use<> {
    let listed = |has: fn(&OperationSettings) -> bool| policy.listed().any(has);
    let any = |has: fn(&OperationSettings) -> bool| policy.with_unlisted().any(has);
    let forward = policy.auth.forward.as_ref();
    let maps_status = |operation: &OperationSettings| {
        let status = operation.reconcile.as_ref().map(|lookup| &lookup.response.status);
        status.is_some_and(|status| !matches!(status, StatusMapping::Fixed(..300)))
    };
    // A backup's former namings may have these even if its policy has not.
    let had_former_names =
        policy.with_former().flat_map(Policy::listed).any(|it| it.former_names.is_some());
    let had_secret_list = policy
        .with_former()
        .filter_map(|it| it.auth.trusted_header.as_ref()?.secret.as_ref())
        .any(|it| it.is_list);
    let had_audience_list =
        policy.with_former().flat_map(|it| &it.auth.jwt).any(|it| it.has_audience_list);

    let values = [
        (
            UNIQUE_REFERENCES,
            "operation.reconcile with {path:NAME}",
            listed(|it| it.reconcile.as_ref().is_some_and(|lookup| lookup.names_parameter())),
        ),
        (
            RELEASE_0_13,
            "for long tokens in a backup of 0.13.0",
            policy.former.long_tokens_at.is_some(),
        ),
        (
            RELEASE_0_13,
            "a header, a cookie or the host in operation.fingerprint.ignore",
            policy.with_former().flat_map(Policy::with_unlisted).any(|it| !it.ignored.is_empty()),
        ),
        (RELEASE_0_12, "auth.jwt.audience = [...]", had_audience_list),
        (RELEASE_0_10, "operation.former_names", had_former_names),
        (RELEASE_0_10, "auth.trusted_header.secret_sha256 = [...]", had_secret_list),
        (RELEASE_0_8, "auth.forward.caller = [...]", forward.is_some_and(|it| it.has_caller_list)),
        (
            RELEASE_0_7,
            "operation.journal = \"always\"",
            listed(|it| it.journal() == Some(JournalDeclaration::Always)),
        ),
        (RELEASE_0_7, "on_unknown = \"expire\"", any(|it| it.on_unknown.expires_requests())),
        (
            RELEASE_0_7,
            "auth.forward.url with a path",
            forward.is_some_and(|it| it.target.is_path()),
        ),
        (RELEASE_0_6, "for path spellings in a backup of 0.6.0", policy.routes.ranks_spellings),
        (
            RELEASE_0_5,
            "operation.profile = \"nextjs\"",
            any(|it| it.protocol() == Protocol::ServerAction),
        ),
        (
            RELEASE_0_5,
            "operation.respond = \"early\" with \"resume\"",
            listed(|it| it.resume().is_some() && it.timing.early),
        ),
        (RELEASE_0_5, "operation.match with routes that tie", policy.routes.has_crossing),
        (RELEASE_0_5, "for path spellings in a backup of 0.5.0", policy.routes.merges_spellings),
        (ENVELOPES, "operation.reconcile.response.status, unless it is a 2xx", listed(maps_status)),
        (ENVELOPES, "operation.forward.key = \"scoped\"", any(|it| it.is_key_scoped())),
        (ENVELOPES, "operation.on_unknown = \"resume\"", listed(|it| it.resume().is_some())),
        (
            ENVELOPES,
            "operation.store with a condition on the body",
            any(|it| it.body_rules.is_some()),
        ),
        (
            RELEASE_0_13,
            "operation.store with \"not\"",
            any(|it| it.body_rules.as_ref().is_some_and(|rules| rules.has_negation())),
        ),
        (
            ENVELOPES,
            "operation.profile = \"json-rpc\"",
            any(|it| it.protocol() == Protocol::JsonRpc),
        ),
        (ENVELOPES, "a \"proto:\" field", any(OperationSettings::reads_protobuf)),
    ];
    values.into_iter().filter_map(|(since, name, is_used)| is_used.then_some((name, since)))
}

/// Refuses a list in `match` until every member can read one.
async fn refuse_route_lists(backend: &Store, text: &str) -> Result<(), ApplyError> {
    if backend.features().active >= ENVELOPES {
        return Ok(());
    }
    let text = text.to_owned();
    let has_lists = offload::run_unqueued(text.len(), move || route_lists::are_used_in(&text));
    if has_lists.await && !has_feature(backend, ENVELOPES).await {
        return Err(ApplyError::SettingPending("operation.match = [...]".to_owned(), ENVELOPES));
    }
    Ok(())
}

/// Waits briefly, because a new cluster or process needs a moment to learn its feature version.
pub(super) async fn has_feature(backend: &Store, version: u16) -> bool {
    let until = Instant::now() + STEP;
    while backend.features().active < version {
        if Instant::now() >= until {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
    }
    true
}

/// Refuses a change whose former naming has records, because the cluster cannot keep it yet.
pub(super) async fn refuse_live_keys(backend: &Store, plan: &Plan) -> Result<(), ApplyError> {
    let Some(naming) = plan.naming().filter(|_| plan.report.renames) else { return Ok(()) };
    let tenants = naming.tenants();
    let rules = plan.policy.former.policies().iter().find(|it| it.id == naming.id);
    let concerned = |(tenant, operation): (String, String)| {
        if tenants.contains(&None) || tenants.contains(&Some(&tenant)) {
            return Some(format!("tenant \"{tenant}\""));
        }
        (!rules?.needed_by(&operation).is_empty()).then_some(operation)
    };
    let until = Instant::now() + SCAN_TIMEOUT;
    let scan = |shard| async move {
        match backend.operations(shard, until).await {
            Ok(live) => Ok(live),
            Err(SubmitError::Overloaded) => Err(ApplyError::ScanLimit),
            Err(error) => Err(error.into()),
        }
    };
    let live = try_join_all(backend.status().shards.into_iter().map(|it| scan(it.shard))).await?;
    let found: BTreeSet<_> = live.into_iter().flatten().filter_map(concerned).collect();
    if found.is_empty() { Ok(()) } else { Err(ApplyError::NamingsPending(listed(&found))) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn only_a_negated_body_condition_waits_for_its_feature_version() {
        for (test, waits) in [("'fail'", false), ("{ not = 'success' }", true)] {
            let text = format!("defaults.store.release = {{ '' = {test} }}");
            let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
            assert_eq!(newer_values(&policy).any(|(name, _)| name.contains("\"not\"")), waits);
        }
    }

    #[test]
    fn only_a_list_of_audiences_waits_for_its_feature_version() {
        for (audience, expected) in [("'web'", None), ("['web']", Some(RELEASE_0_12))] {
            let text = format!(
                "[auth.jwt]\nissuer = 'https://id.example'\ntenant = 'app'\n\
                 jwks_url = 'https://id.example/keys'\naudience = {audience}\n"
            );
            let (policy, _) = Policy::parse(Path::new("policy.toml"), &text).unwrap();
            let mut values = newer_values(&policy).filter(|(name, _)| name.contains("audience"));
            assert_eq!(values.next().map(|(_, since)| since), expected);
        }
    }
}
