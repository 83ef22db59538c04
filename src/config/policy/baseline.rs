//! Detects policy settings that an earlier release cannot read.
//!
//! Release 0.1.0 ignores such a policy as a whole and keeps the previous one, including its revoked
//! credentials. Release 0.2.0 stops serving the affected routes. The lists below describe those
//! releases, so they never grow.

use toml::de::{DeTable, DeValue};

use crate::config::operation::profile::{GRAPHQL, WEBHOOK};
use crate::config::route::parse_unlisted;
use crate::config::{Policy, TenantBlocks};

const ROOT: &str = "admin auth cors defaults homes operation protect rate_limit tenant";
const AUTH: &str = "jwt trusted_header";
const JWT: &str = "audience issuer jwks_file tenant_claim";
const TRUSTED_HEADER: &str = "client_names name secret_header secret_sha256";
const OPERATION: &str = "answer_within downstream error_body fingerprint forward headers \
    indeterminate_status isolate key_max lease match max_execution max_snapshot mismatch_status \
    mode money name natural_key on_unknown profile replay required retention retry_budget scope \
    scope_by short_retention store store_headers";

/// The settings that 0.2.0 added, by table. `[defaults]` counts as an operation.
const ADDED_IN_0_2: [(&str, &str); 12] = [
    ("", "encryption service"),
    ("admin", ""),
    ("auth", "api_key_header forward passthrough unlisted_tenants"),
    ("auth.forward", "ca_file cache caller_header from tenant tenant_header timeout url"),
    ("auth.jwt", "ca_file jwks_url tenant"),
    ("auth.passthrough", "credentials from tenant"),
    ("auth.trusted_header", "caller_header"),
    ("encryption", "digest_key required_key"),
    ("homes", ""),
    ("operation", "compress key_from reconcile references second_approval service stream tenant"),
    (
        "operation.reconcile",
        "body confirmations found headers max_age method not_found not_found_status rate \
         release_after response timeout url",
    ),
    ("service", "hosts name path"),
];

/// The settings of a table in 0.1.0. `None` if the table is new or has not changed since.
fn original_settings(path: &str) -> Option<&'static str> {
    match path {
        "" => Some(ROOT),
        "admin" => Some("name role token_sha256"),
        "auth" => Some(AUTH),
        "auth.jwt" => Some(JWT),
        "auth.trusted_header" => Some(TRUSTED_HEADER),
        "homes" => Some("name prefer shards"),
        "defaults" | "operation" => Some(OPERATION),
        _ => None,
    }
}

/// Names one setting of a valid policy that 0.2.0 does not know, if there is any.
pub(crate) fn setting_after_0_2(text: &str) -> Option<String> {
    let rest = TenantBlocks::of(text).rest;
    let root = DeTable::parse_recoverable(&rest).0.into_inner();
    find_after_0_2("", &DeValue::Table(root))
}

impl Policy {
    /// Names one value of a released setting that 0.2.0 would reject, if there is any.
    pub(crate) fn value_after_0_2(&self) -> Option<String> {
        let mut sources =
            self.with_unlisted().flat_map(|it| it.scope_by.iter().chain(&it.keys.natural));
        let mut pairs = self.tenants.iter().flat_map(|tenant| tenant.credentials.windows(2));
        let has_list = pairs.any(|pair| pair[0].name == pair[1].name);
        let source = sources.find(|it| it.is_after_0_2()).map(|it| format!("\"{it}\""));
        source.or_else(|| has_list.then(|| "api_key_sha256 = [...]".to_owned()))
    }
}

fn find_after_0_2(path: &str, value: &DeValue<'_>) -> Option<String> {
    if let DeValue::Array(items) = value {
        return items.iter().find_map(|item| find_after_0_2(path, item.get_ref()));
    }
    if path == "auth.passthrough.credentials" && value.as_str() == Some("mixed") {
        return Some(format!("{path} = \"mixed\""));
    }
    if path.ends_with(".profile") && value.as_str() == Some(GRAPHQL) {
        return Some(format!("{path} = {GRAPHQL:?}"));
    }
    let kind = if path == "defaults" { "operation" } else { path };
    let added = ADDED_IN_0_2.iter().find(|(table, _)| *table == kind)?.1;
    let known = || added.split(' ').chain(original_settings(path).unwrap_or_default().split(' '));
    value.as_table()?.iter().find_map(|(key, value)| {
        let key: &str = key.get_ref();
        let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
        match known().any(|it| it == key) {
            true => find_after_0_2(&path, value.get_ref()),
            false => Some(path),
        }
    })
}

/// Names one setting of a valid policy that 0.1.0 would reject, if there is any.
pub(crate) fn newer_setting(text: &str) -> Option<String> {
    let root = DeTable::parse_recoverable(text).0.into_inner();
    find("", &DeValue::Table(root))
}

fn find(path: &str, value: &DeValue<'_>) -> Option<String> {
    let table = match value {
        DeValue::Table(table) => table,
        DeValue::Array(items) => return items.iter().find_map(|item| find(path, item.get_ref())),
        DeValue::String(text) if is_newer_value(path, text) => {
            return Some(format!("{path} = {text:?}"));
        }
        _ => return None,
    };
    let known = original_settings(path)?;
    // A name in the form of a route had to equal `match`.
    let text = |key: &str| value.get(key).and_then(|it| it.get_ref().as_str());
    if let Some((name, route)) = text("name").zip(text("match"))
        && name != route
        && parse_unlisted(name).is_some()
    {
        return Some(format!("{path}.name = {name:?}"));
    }
    table.iter().find_map(|(key, value)| {
        let key: &str = key.get_ref();
        let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
        if known.split(' ').any(|it| it == key) { find(&path, value.get_ref()) } else { Some(path) }
    })
}

fn is_newer_value(path: &str, text: &str) -> bool {
    match path {
        "defaults.profile" | "operation.profile" => text == WEBHOOK,
        "defaults.natural_key" | "operation.natural_key" => !text.starts_with('/'),
        "operation.match" => text.split('/').any(|it| it.starts_with('{') && !it.ends_with('}')),
        "auth.trusted_header.name" | "auth.trusted_header.secret_header" => {
            text.eq_ignore_ascii_case("x-forwarded-user")
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_names_and_values_are_found() {
        for (text, setting) in [
            ("[[service]]\nname = 'a'", "service"),
            ("[auth.passthrough]", "auth.passthrough"),
            ("auth.jwt = { jwks_url = 'https://id.test' }", "auth.jwt.jwks_url"),
            ("auth.trusted_header.name = 'X-Forwarded-User'", "auth.trusted_header.name"),
            ("[defaults]\nstream = false", "defaults.stream"),
            ("[defaults]\nprofile = 'webhook'", "defaults.profile"),
            ("[[operation]]\n[[operation]]\ntenant = 'a'", "operation.tenant"),
            ("[[operation]]\nnatural_key = ['/a', 'json:/b']", "operation.natural_key"),
            ("[[operation]]\nmatch = 'POST /{id}:cancel'", "operation.match"),
            ("[[operation]]\nmatch = 'POST /{a}'\nname = 'POST /{*a}'", "operation.name"),
        ] {
            assert_eq!(newer_setting(text).unwrap().split(' ').next(), Some(setting));
        }
    }

    #[test]
    fn only_settings_after_0_2_wait_for_the_next_version() {
        let released = "auth.passthrough.from = []\nencryption.digest_key = 'a'\n[defaults]\n\
                        stream = true\nstore = { 404 = 'release' }\n[[tenant]]\nname = 'a'\n\
                        [[operation]]\nreconcile = { url = 'a', found = { '/id' = 1 } }\n";
        assert_eq!(setting_after_0_2(released), None);
        for (text, setting) in [
            ("new = 1", "new"),
            ("[sso]", "sso"),
            ("audit.retention = 'forever'", "audit"),
            ("[[admin]]\nname = 'a'\nrole = 'viewer'\ntenants = ['a']", "admin.tenants"),
            ("[[admin]]\ntoken_sha256 = 'a'\n[[admin]]\ngroup = 'a'", "admin.group"),
            ("auth.forward.new = 1", "auth.forward.new"),
            ("auth.passthrough.credentials = 'mixed'", "auth.passthrough.credentials = \"mixed\""),
            ("[[operation]]\nprofile = 'graphql'", "operation.profile = \"graphql\""),
            ("[defaults]\nrespond = 'early'", "defaults.respond"),
            ("[defaults]\nnew = 1", "defaults.new"),
            ("[[operation]]\n[[operation]]\nreconcile.new = 1", "operation.reconcile.new"),
        ] {
            assert_eq!(setting_after_0_2(text).as_deref(), Some(setting));
        }
    }

    #[test]
    fn released_settings_are_not_reported() {
        let text = "auth.jwt.issuer = 'a'\n[[tenant]]\nname = 'webhook'\n[[operation]]\n\
                    match = 'POST /{a}/b:c'\nname = 'POST /{a}/b:c'\nnatural_key = ['/a']\n\
                    profile = 'stripe'\nstore = { 404 = 'release' }";
        assert_eq!(newer_setting(text), None);
    }
}
