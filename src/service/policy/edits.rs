//! Compares an edited policy file with what the cluster has applied meanwhile.

use std::collections::BTreeSet;

use serde_json::json;
use toml::Value;

use super::access::items;
use super::diff::Difference;

/// The first line of the output of `policy show`.
pub(crate) fn heading(version: u64, author: &str) -> String {
    format!("# version {version}, by {}", json!(author))
}

/// The settings that changed from `base` to `active`, and have yet another value in `edited`.
pub(crate) fn undone(base: &str, active: &str, edited: &str) -> Vec<String> {
    let paths = |from, to| {
        BTreeSet::from_iter(Difference::between(from, to).changes.into_iter().map(|it| it.path))
    };
    paths(base, active).intersection(&paths(active, edited)).map(ToString::to_string).collect()
}

/// The credentials that `after` has and `before` lacks.
pub(crate) fn gained_credentials(before: &str, after: &str) -> BTreeSet<String> {
    Difference::between(before, after).gained_credentials()
}

impl Difference {
    /// The digests of API keys, tokens and shared secrets that it adds, and the admins' groups and
    /// proxies' names. One that only moves to another setting does not count.
    pub(super) fn gained_credentials(&self) -> BTreeSet<String> {
        let changes = self.changes.iter().filter(|change| match change.path.keys()[..] {
            ["admin", "group"] | [.., "client_names"] => true,
            [.., name] => name.ends_with("_sha256"),
            [] => false,
        });
        let before = strings(changes.clone().filter_map(|change| change.before.as_ref()));
        let after = strings(changes.filter_map(|change| change.after.as_ref()));
        &after - &before
    }
}

/// The strings of settings that have one or a list of them, in lower case.
fn strings<'a>(values: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
    values.flat_map(items).filter_map(Value::as_str).map(str::to_lowercase).collect()
}

/// The settings that tell `active` where to find a key, and that `edited` lacks.
pub(crate) fn dropped_key_sources(active: &str, edited: &str) -> Vec<String> {
    let dropped = Difference::between(active, edited).changes.into_iter().filter(|change| {
        let is_source = matches!(
            change.path.keys()[..],
            ["operation" | "defaults", "key_from" | "natural_key" | "headers"]
        );
        is_source && change.after.is_none()
    });
    dropped.map(|it| it.path.to_string()).collect()
}

/// Whether `edited` only removes settings of routes, so that skipping it skips no revocation.
pub(crate) fn only_removes_route_settings(active: &str, edited: &str) -> bool {
    let changes = Difference::between(active, edited).changes;
    !may_protect_more(active, edited)
        && changes.iter().all(|it| it.is_within(&["operation", "defaults"]))
}

/// Whether `edited` may protect a request that `active` passes through.
pub(crate) fn may_protect_more(active: &str, edited: &str) -> bool {
    Difference::between(active, edited).changes.iter().any(|change| {
        let is_switch = matches!(change.path.keys()[..], [.., "protect" | "mode"]);
        is_switch
            || (change.after.is_some() && change.is_within(&["operation", "defaults", "service"]))
    })
}
