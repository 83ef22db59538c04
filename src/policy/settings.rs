//! One row for each setting of the policy, with what a policy change must know about it.
//!
//! A test demands the row. Without it, an older node would meet the setting during an upgrade, and
//! disable the part of the policy that it cannot read.

use toml::de::{DeTable, DeValue};

use self::Access::{Admits, Neutral, Table, Widens};
use self::Audit::{Hidden, Shown};
use self::When::{
    Alias, Always, Approval, FormerName, Gained, Limit, Role, Route, UnlessRejecting,
    UnlessRemoved, UnlessTableRemoved,
};

/// Whether a change of the setting may give a caller or an admin access that it lacked.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// No. It decides how requests are handled, or another setting shows the change, as a new
    /// admin's token does.
    Neutral,
    /// It has a value of its own only while it is empty.
    Table,
    /// It may, but it admits nobody who was refused.
    Widens(When),
    /// It may admit somebody who was refused, so a rollback needs consent for it.
    Admits(When),
}

/// The changes of a setting that may widen access.
#[derive(Clone, Copy)]
pub(super) enum When {
    Always,
    /// It gains a value.
    Gained,
    /// It limits what its table allows, and gains a value or is removed from that table.
    Limit,
    UnlessRemoved,
    /// Removing only the setting restores its default, which may allow more.
    UnlessTableRemoved,
    UnlessRejecting,
    /// An existing admin becomes more than a viewer.
    Role,
    /// A second approval is no longer needed.
    Approval,
    /// The operation sets `tenant` or `second_approval`, and is not new.
    Route,
    /// The operation sets `tenant` or `second_approval`.
    Alias,
    /// The records of a former name gain or lose the operation's second approval.
    FormerName,
}

/// Whether the audit log lists the setting's value. A hidden one may hold a secret or its digest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audit {
    Shown,
    Hidden,
}

/// A setting, the first feature version whose members read it, and the other two facts. A new
/// *value* of an old setting is listed in `upgrade.rs`. `[defaults]` has the rows of an operation.
type Row = (&'static str, u16, Access, Audit);

/// Sorted by setting.
const ROWS: &[Row] = &[
    ("admin", 5, Table, Hidden),
    ("admin.group", 7, Admits(Gained), Shown),
    ("admin.name", 5, Neutral, Shown),
    ("admin.role", 5, Admits(Role), Shown),
    ("admin.tenants", 7, Admits(Limit), Shown),
    ("admin.token_sha256", 5, Admits(Gained), Hidden),
    ("audit", 7, Widens(Always), Hidden),
    ("audit.retention", 7, Neutral, Shown),
    ("auth", 5, Table, Hidden),
    ("auth.api_key_header", 6, Widens(Always), Hidden),
    ("auth.forward", 6, Admits(Always), Hidden),
    ("auth.forward.ca_file", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.forward.cache", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.forward.caller", 11, Admits(UnlessTableRemoved), Hidden),
    ("auth.forward.caller_header", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.forward.from", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.forward.tenant", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.forward.tenant_header", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.forward.timeout", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.forward.url", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt", 5, Admits(Always), Hidden),
    ("auth.jwt.accept_id_tokens", 7, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.audience", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.ca_file", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.jwt.issuer", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.jwks_file", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.jwks_url", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.tenant", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.jwt.tenant_claim", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.passthrough", 6, Admits(Always), Hidden),
    ("auth.passthrough.credentials", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.passthrough.from", 6, Widens(UnlessTableRemoved), Hidden),
    ("auth.passthrough.tenant", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.trusted_header", 5, Admits(Always), Hidden),
    ("auth.trusted_header.caller_header", 6, Admits(UnlessTableRemoved), Hidden),
    ("auth.trusted_header.client_names", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.trusted_header.name", 5, Admits(UnlessTableRemoved), Shown),
    ("auth.trusted_header.secret_header", 5, Widens(UnlessTableRemoved), Hidden),
    ("auth.trusted_header.secret_sha256", 5, Admits(UnlessTableRemoved), Hidden),
    ("auth.unlisted_tenants", 6, Admits(UnlessRejecting), Hidden),
    ("cors", 5, Widens(Always), Hidden),
    ("cors.origins", 5, Widens(Gained), Hidden),
    ("encryption", 6, Widens(Always), Hidden),
    ("encryption.digest_key", 6, Neutral, Hidden),
    ("encryption.required_key", 6, Neutral, Hidden),
    ("homes", 5, Table, Hidden),
    ("homes.name", 5, Neutral, Shown),
    ("homes.prefer", 5, Neutral, Hidden),
    ("homes.shards", 5, Neutral, Hidden),
    ("homes.survive", 7, Neutral, Hidden),
    ("operation", 5, Table, Hidden),
    ("operation.aliases", 9, Admits(Alias), Hidden),
    ("operation.answer_within", 5, Neutral, Hidden),
    ("operation.compress", 6, Neutral, Hidden),
    ("operation.downstream", 5, Neutral, Hidden),
    ("operation.downstream.idempotent", 5, Neutral, Hidden),
    ("operation.downstream.key_max", 5, Neutral, Hidden),
    ("operation.downstream.retention", 5, Neutral, Shown),
    ("operation.echo_headers", 8, Neutral, Hidden),
    ("operation.error_body", 5, Neutral, Hidden),
    ("operation.fingerprint", 5, Neutral, Hidden),
    ("operation.fingerprint.headers", 5, Neutral, Hidden),
    ("operation.fingerprint.ignore", 5, Neutral, Hidden),
    ("operation.fingerprint.only", 5, Neutral, Hidden),
    ("operation.former_names", 15, Admits(FormerName), Shown),
    ("operation.forward", 5, Widens(Always), Hidden),
    ("operation.forward.authorization", 5, Widens(Always), Hidden),
    ("operation.forward.key", 5, Neutral, Hidden),
    ("operation.forward.tenant_header", 5, Widens(Always), Hidden),
    ("operation.headers", 5, Neutral, Hidden),
    ("operation.indeterminate_status", 5, Neutral, Hidden),
    ("operation.isolate", 5, Neutral, Hidden),
    ("operation.journal", 10, Widens(Always), Shown),
    ("operation.key_from", 6, Neutral, Hidden),
    ("operation.key_max", 5, Neutral, Hidden),
    ("operation.lease", 5, Neutral, Hidden),
    ("operation.match", 5, Admits(Route), Shown),
    ("operation.max_execution", 5, Neutral, Hidden),
    ("operation.max_snapshot", 5, Neutral, Hidden),
    ("operation.mismatch_status", 5, Neutral, Hidden),
    ("operation.mode", 5, Neutral, Shown),
    ("operation.money", 5, Neutral, Shown),
    ("operation.name", 5, Neutral, Shown),
    ("operation.natural_key", 5, Neutral, Hidden),
    ("operation.on_unknown", 5, Neutral, Shown),
    ("operation.profile", 5, Neutral, Hidden),
    ("operation.protect", 7, Neutral, Shown),
    ("operation.reconcile", 6, Neutral, Hidden),
    ("operation.reconcile.body", 6, Neutral, Hidden),
    ("operation.reconcile.confirmations", 6, Neutral, Hidden),
    ("operation.reconcile.found", 6, Neutral, Hidden),
    ("operation.reconcile.headers", 6, Neutral, Hidden),
    ("operation.reconcile.max_age", 6, Neutral, Hidden),
    ("operation.reconcile.method", 6, Neutral, Hidden),
    ("operation.reconcile.not_found", 6, Neutral, Hidden),
    ("operation.reconcile.not_found_status", 6, Neutral, Hidden),
    ("operation.reconcile.rate", 6, Neutral, Hidden),
    ("operation.reconcile.release_after", 6, Neutral, Hidden),
    ("operation.reconcile.response", 6, Neutral, Hidden),
    ("operation.reconcile.response.body", 6, Neutral, Hidden),
    ("operation.reconcile.response.headers", 6, Neutral, Hidden),
    ("operation.reconcile.response.status", 6, Neutral, Hidden),
    ("operation.reconcile.timeout", 6, Neutral, Hidden),
    ("operation.reconcile.unique", 20, Neutral, Hidden),
    ("operation.reconcile.url", 6, Neutral, Hidden),
    ("operation.references", 6, Neutral, Hidden),
    ("operation.replay", 5, Neutral, Hidden),
    ("operation.required", 5, Neutral, Shown),
    ("operation.respond", 7, Neutral, Hidden),
    ("operation.resume_auth", 9, Widens(Always), Shown),
    ("operation.resume_for", 9, Widens(Always), Shown),
    ("operation.retention", 5, Neutral, Shown),
    ("operation.retry_budget", 5, Neutral, Hidden),
    ("operation.retry_budget.attempts", 5, Neutral, Hidden),
    ("operation.retry_budget.max_backoff", 5, Neutral, Hidden),
    ("operation.scope", 5, Neutral, Hidden),
    ("operation.scope_by", 5, Neutral, Hidden),
    ("operation.second_approval", 6, Admits(Approval), Shown),
    ("operation.service", 6, Neutral, Hidden),
    ("operation.short_retention", 5, Neutral, Hidden),
    ("operation.store", 5, Neutral, Hidden),
    ("operation.store_headers", 5, Neutral, Hidden),
    ("operation.stream", 6, Neutral, Hidden),
    ("operation.tenant", 6, Admits(Gained), Hidden),
    ("operation.wait", 7, Neutral, Hidden),
    ("protect", 5, Neutral, Shown),
    ("rate_limit", 5, Widens(Always), Hidden),
    ("rate_limit.burst", 5, Neutral, Hidden),
    ("rate_limit.per_second", 5, Neutral, Hidden),
    ("service", 6, Table, Hidden),
    ("service.hosts", 6, Neutral, Hidden),
    ("service.name", 6, Neutral, Shown),
    ("service.path", 6, Neutral, Hidden),
    ("sso", 7, Admits(Always), Hidden),
    ("sso.audience", 7, Admits(UnlessRemoved), Hidden),
    ("sso.ca_file", 7, Widens(UnlessTableRemoved), Hidden),
    ("sso.client_id", 7, Admits(UnlessTableRemoved), Hidden),
    ("sso.groups_claim", 7, Admits(UnlessTableRemoved), Hidden),
    ("sso.issuer", 7, Admits(UnlessTableRemoved), Hidden),
    ("sso.scopes", 8, Admits(UnlessTableRemoved), Hidden),
    ("tenant", 5, Table, Hidden),
    ("tenant.credentials", 5, Table, Hidden),
    ("tenant.credentials.api_key_sha256", 5, Admits(Gained), Hidden),
    ("tenant.credentials.name", 5, Neutral, Shown),
    ("tenant.credentials.use", 5, Admits(Limit), Shown),
    ("tenant.home", 5, Neutral, Shown),
    ("tenant.name", 5, Admits(Gained), Shown),
    ("tenant.quota", 5, Neutral, Hidden),
    ("tenant.quota.bytes", 5, Neutral, Hidden),
    ("tenant.quota.keys", 5, Neutral, Hidden),
];

fn row(keys: &[&str]) -> Option<&'static Row> {
    let mut keys = keys.to_vec();
    if let Some(table @ &mut "defaults") = keys.first_mut() {
        *table = "operation";
    }
    let path = keys.join(".");
    ROWS.binary_search_by_key(&path.as_str(), |(setting, ..)| *setting).ok().map(|at| &ROWS[at])
}

/// The row of a setting also covers the names that operators choose within it, as in `store.404`.
pub(super) fn access(keys: &[&str]) -> Access {
    let nearest = (1..=keys.len()).rev().find_map(|depth| Some((depth, row(&keys[..depth])?.2)));
    match nearest {
        Some((depth, Table)) if depth < keys.len() => Widens(Always),
        Some((_, access)) => access,
        None => Widens(Always),
    }
}

pub(super) fn audit(keys: &[&str]) -> Audit {
    row(keys).map_or(Hidden, |(.., audit)| *audit)
}

/// The setting of a valid policy that needs the highest feature version, and that version.
pub(super) fn newest(text: &str) -> Option<(&'static str, u16)> {
    let root = DeTable::parse_recoverable(text).0.into_inner();
    newest_within(&[], &DeValue::Table(root))
}

fn newest_within(keys: &[&str], value: &DeValue<'_>) -> Option<(&'static str, u16)> {
    let version = |(_, since): &(&'static str, u16)| *since;
    if let DeValue::Array(items) = value {
        let found = items.iter().filter_map(|item| newest_within(keys, item.get_ref()));
        return found.max_by_key(version);
    }

    let found = value.as_table()?.iter().filter_map(|(key, value)| {
        let key: &str = key.get_ref();
        let keys = [keys, &[key]].concat();
        let (setting, since, ..) = row(&keys)?;
        let within = newest_within(&keys, value.get_ref());
        within.into_iter().chain([(*setting, *since)]).max_by_key(version)
    });
    found.max_by_key(version)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cluster::features::{BASELINE, SUPPORTED};
    use serde_json::Value;

    use super::*;
    use crate::config::Kind;

    fn add_settings(schema: &Value, prefix: &str, all: &mut BTreeSet<String>) {
        let table = if schema["type"] == "array" { &schema["items"] } else { schema };
        for (name, property) in table["properties"].as_object().into_iter().flatten() {
            add_settings(property, &format!("{prefix}{name}."), all);
            all.insert(format!("{prefix}{name}").replacen("defaults", "operation", 1));
        }
    }

    #[test]
    fn every_setting_that_the_parser_reads_has_one_row() {
        let mut settings = BTreeSet::new();
        add_settings(&Kind::Policy.schema(), "", &mut settings);
        let rows = BTreeSet::from_iter(ROWS.iter().map(|(setting, ..)| (*setting).to_owned()));

        let different = Vec::from_iter(settings.symmetric_difference(&rows));
        assert!(different.is_empty(), "add or remove these in {}: {different:?}", file!());
        assert!(ROWS.is_sorted_by(|one, next| one.0 < next.0), "keep the rows sorted");
        assert!(ROWS.iter().all(|(_, since, ..)| (BASELINE..=SUPPORTED).contains(since)));
    }

    #[test]
    fn newest_setting_is_found_wherever_it_is() {
        for (text, expected) in [
            ("protect = 'keyed'", ("protect", 5)),
            ("defaults.echo_headers = ['a']", ("operation.echo_headers", 8)),
            ("[[operation]]\n[[operation]]\nformer_names = []", ("operation.former_names", 15)),
            ("auth.forward = { url = 'u', caller = '/id' }", ("auth.forward.caller", 11)),
            // The operator has chosen this name.
            ("[[operation]]\nreconcile.headers.journal = 'a'", ("operation.reconcile", 6)),
        ] {
            assert_eq!(newest(text), Some(expected));
        }
    }
}
