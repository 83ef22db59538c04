//! Compares an edited policy file with what the cluster has applied meanwhile.

use std::collections::BTreeSet;

use super::diff::Difference;

/// The settings that changed from `base` to `active`, and have yet another value in `edited`.
pub(crate) fn undone(base: &str, active: &str, edited: &str) -> Vec<String> {
    let paths = |from, to| {
        BTreeSet::from_iter(Difference::between(from, to).changes.into_iter().map(|it| it.path))
    };
    paths(base, active).intersection(&paths(active, edited)).map(ToString::to_string).collect()
}

/// The digests of a policy's API keys, tokens and shared secrets, whatever their names.
pub(crate) fn digests(text: &str) -> BTreeSet<String> {
    let settings = Difference::between("", text).changes.into_iter();
    let secrets =
        settings.filter(|it| it.path.keys().last().is_some_and(|it| it.ends_with("_sha256")));
    let values = secrets.filter_map(|it| it.after);
    let items = values.flat_map(|it| it.as_array().cloned().unwrap_or_else(|| vec![it]));
    items.filter_map(|it| Some(it.as_str()?.to_lowercase())).collect()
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
