//! Compares an edited policy file with what the cluster has applied meanwhile.

use std::collections::BTreeSet;

use serde_json::json;
use toml::Value;

use super::access::items;
use super::diff::{Difference, SettingPath};

/// The first line of the output of `policy show`.
pub(crate) fn heading(version: u64, author: &str) -> String {
    format!("# version {version}, by {}", json!(author))
}

/// The version that `text` was exported from, if it starts with a [`heading`].
pub(crate) fn shown_version(text: &str) -> Option<u64> {
    text.strip_prefix("# version ")?.split_once(", by ")?.0.parse().ok()
}

/// The settings that changed from `base` to `active`, and have yet another value in `edited`.
///
/// A node that was down for one deployment starts with the file of the next, and both may have
/// changed one setting. So if every version since `base` was `deployed` from a file too, the edit's
/// own value wins, unless it gives more access.
pub(crate) fn undone(base: &str, active: &str, edited: &str, deployed: bool) -> Vec<String> {
    let changed_since = changed_paths(base, active);
    let superseding = if deployed { changed_paths(base, edited) } else { BTreeSet::new() };
    let difference = Difference::between(active, edited);
    let undoing = difference.changes.iter().filter(|change| {
        let supersedes = superseding.contains(&change.path) && !difference.may_widen(change);
        changed_since.contains(&change.path) && !supersedes
    });
    undoing.map(|change| change.path.to_string()).collect()
}

/// Whether `active` has every change from `base` to `edited`, whatever else it has.
pub(crate) fn is_included(base: &str, active: &str, edited: &str) -> bool {
    changed_paths(base, edited).is_disjoint(&changed_paths(active, edited))
}

fn changed_paths(before: &str, after: &str) -> BTreeSet<SettingPath> {
    Difference::between(before, after).changes.into_iter().map(|change| change.path).collect()
}

/// The credentials that `after` has and `before` lacks.
pub(super) fn gained_credentials(before: &str, after: &str) -> BTreeSet<String> {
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
