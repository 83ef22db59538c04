//! Restricts policy changes while some members run an earlier release.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cluster::SubmitError;
use cluster::features::{
    BASELINE, ENVELOPES, FORMER_NAMINGS, LARGE_POLICIES, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7,
    RELEASE_0_8, RELEASE_0_10, REST_ROUTES,
};
use cluster::meta::{INLINE_POLICY_BYTES_MAX, PolicyDocument};
use futures_util::future::try_join_all;

use super::apply::{ApplyError, listed};
use super::barrier::{PAUSE, STEP};
use super::document::{has_rest_routes, rejecting_unlisted};
use super::plan::Plan;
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
    // A backup's former namings may have the setting even if its policy has not.
    if policy.with_former().flat_map(Policy::listed).any(|it| it.former_names.is_some())
        && !has_feature(backend, RELEASE_0_10).await
    {
        return Err(ApplyError::SettingPending("operation.former_names".to_owned(), RELEASE_0_10));
    }
    if policy.listed().any(|operation| operation.requires_journal())
        && !has_feature(backend, RELEASE_0_6).await
    {
        return Err(ApplyError::SettingPending("operation.journal".to_owned(), RELEASE_0_6));
    }
    if let Some(setting) = setting_after_0_6(policy)
        && !has_feature(backend, RELEASE_0_7).await
    {
        return Err(ApplyError::SettingPending(setting.to_owned(), RELEASE_0_7));
    }
    if policy.auth_options.forward.as_ref().is_some_and(|forward| forward.has_caller_list)
        && !has_feature(backend, RELEASE_0_8).await
    {
        let setting = "auth.forward.caller = [...]".to_owned();
        return Err(ApplyError::SettingPending(setting, RELEASE_0_8));
    }
    if policy.routes.ranks_spellings && !has_feature(backend, RELEASE_0_6).await {
        let setting = "for path spellings in a backup of 0.6.0".to_owned();
        return Err(ApplyError::SettingPending(setting, RELEASE_0_6));
    }
    if let Some(setting) = route_after_0_4(policy)
        && !has_feature(backend, RELEASE_0_5).await
    {
        return Err(ApplyError::SettingPending(setting.to_owned(), RELEASE_0_5));
    }
    if let Some(setting) = setting_after_0_3(policy)
        && !has_feature(backend, ENVELOPES).await
    {
        return Err(ApplyError::SettingPending(setting.to_owned(), ENVELOPES));
    }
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

/// A setting of the policy that release 0.6.0 cannot read.
fn setting_after_0_6(policy: &Policy) -> Option<&'static str> {
    let forward = policy.auth_options.forward.as_ref();
    let is_always =
        |operation: &OperationSettings| operation.journal() == Some(JournalDeclaration::Always);
    let settings = [
        (policy.listed().any(is_always), "operation.journal = \"always\""),
        (policy.with_unlisted().any(|it| it.expiry.is_set()), "on_unknown = \"expire\""),
        (forward.is_some_and(|it| it.caller.is_json()), "auth.forward.caller"),
        (forward.is_some_and(|it| it.target.is_path()), "auth.forward.url with a path"),
    ];
    settings.into_iter().find_map(|(is_used, setting)| is_used.then_some(setting))
}

/// What release 0.4.0 would reject or match differently in the policy's routes.
fn route_after_0_4(policy: &Policy) -> Option<&'static str> {
    let settings = [
        (policy.listed().any(|it| !it.aliases.is_empty()), "operation.aliases"),
        (
            policy.with_unlisted().any(|it| it.protocol == Protocol::ServerAction),
            "operation.profile = \"nextjs\"",
        ),
        (
            policy.listed().any(|it| it.resume.is_some() && it.timing.early),
            "operation.respond = \"early\" with \"resume\"",
        ),
        (policy.stores_requests(), "operation.resume_for"),
        (policy.routes.has_crossing, "operation.match with routes that tie"),
        (policy.routes.merges_spellings, "for path spellings in a backup of 0.5.0"),
    ];
    settings.into_iter().find_map(|(is_used, setting)| is_used.then_some(setting))
}

/// A setting of the policy that release 0.3.0 cannot read.
fn setting_after_0_3(policy: &Policy) -> Option<&'static str> {
    let any = || policy.listed().chain([policy.defaults()]);
    let maps_status = policy
        .listed()
        .filter_map(|it| it.reconcile.as_ref())
        .any(|it| !matches!(it.response.status, StatusMapping::Fixed(..300)));
    let settings = [
        (maps_status, "operation.reconcile.response.status, unless it is a 2xx"),
        (any().any(|it| it.is_key_scoped), "operation.forward.key = \"scoped\""),
        (policy.listed().any(|it| it.resume.is_some()), "operation.on_unknown = \"resume\""),
        (any().any(|it| it.body_rules.is_some()), "operation.store with a condition on the body"),
        (any().any(|it| it.protocol == Protocol::JsonRpc), "operation.profile = \"json-rpc\""),
        (any().any(|it| it.reads_protobuf()), "a \"proto:\" field"),
        (any().any(|it| it.echo.is_set()), "operation.echo_headers"),
        (policy.admin_options.sso.as_ref().is_some_and(|it| it.scopes.is_some()), "sso.scopes"),
    ];
    settings.into_iter().find_map(|(is_used, setting)| is_used.then_some(setting))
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
