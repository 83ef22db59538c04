//! A human-readable policy diff, with one line per setting.

use std::collections::{BTreeMap, HashSet};

use toml::{Table, Value};

use crate::config::TenantBlocks;

/// The most differences that are listed.
const LINES_MAX: usize = 50_000;

/// The sorted differences: `+` added, `-` removed, `~` changed.
pub(crate) fn difference(before: &str, after: &str) -> Vec<String> {
    let (before, after) = changed_settings(before, after);
    let mut lines = BTreeMap::new();
    for (path, value) in &before {
        match after.get(path) {
            None => lines.insert(path, format!("- {path} = {value}")),
            Some(other) if other != value => {
                lines.insert(path, format!("~ {path}: {value} -> {other}"))
            }
            Some(_) => None,
        };
    }
    for (path, value) in after.iter().filter(|(path, _)| !before.contains_key(*path)) {
        lines.insert(path, format!("+ {path} = {value}"));
    }
    let omitted = lines.len().saturating_sub(LINES_MAX);
    let note = (omitted > 0).then(|| format!("{omitted} more differences are not listed"));
    lines.into_values().take(LINES_MAX).chain(note).collect()
}

/// The settings in a [`difference`] that may give an admin or a group access that it lacked.
pub(crate) fn widened_access(changes: &[String]) -> Vec<&str> {
    fn setting(line: &str) -> Option<(&str, &str)> {
        let (sign, rest) = line.split_once(' ')?;
        // The name of an admin may contain a separator.
        let name_end = rest.strip_prefix("admin[").and(rest.find("\"].")).unwrap_or(0);
        Some((sign, &rest[..name_end + rest[name_end..].find([' ', ':'])?]))
    }
    let settings: Vec<_> = changes.iter().filter_map(|line| setting(line)).collect();
    let widens = |sign: &str, path: &str| match path.rsplit_once('.') {
        Some(("sso", name)) => sign != "-" && name != "ca_file",
        Some((admin, name)) if admin.starts_with("admin[") => match (sign, name) {
            // Without its limit, an admin that stays has access to all tenants.
            ("-", "tenants") => !settings.contains(&("-", &format!("{admin}.role"))),
            // A token that moves to another admin gets that one's role.
            ("+" | "~", "group" | "token_sha256") | ("~", "tenants" | "role") => true,
            _ => false,
        },
        _ => false,
    };
    settings.iter().filter(|(sign, path)| widens(sign, path)).map(|(_, path)| *path).collect()
}

type Settings = BTreeMap<String, String>;

/// The settings of both texts, without the tenants whose text is identical.
fn changed_settings(before: &str, after: &str) -> (Settings, Settings) {
    let changed = |own: &TenantBlocks<'_>, other: &TenantBlocks<'_>| {
        if !own.tenants.is_empty() && own.rest.parse::<Table>().ok()?.contains_key("tenant") {
            return None;
        }
        let unchanged: HashSet<_> = other.tenants.iter().collect();
        let tenants = own.tenants.iter().filter(|block| !unchanged.contains(block));
        settings(tenants.copied().chain([own.rest.as_str()]))
    };
    // A text that is not TOML is shown as empty.
    let whole = |text| settings([text]).unwrap_or_default();
    let (old, new) = (TenantBlocks::of(before), TenantBlocks::of(after));
    changed(&old, &new).zip(changed(&new, &old)).unwrap_or_else(|| (whole(before), whole(after)))
}

/// Flattens settings by path. Tables in a list are keyed by name, so their order is ignored.
fn settings<'a>(documents: impl IntoIterator<Item = &'a str>) -> Option<Settings> {
    let mut found = Settings::new();
    for document in documents {
        gather("", &Value::Table(document.parse().ok()?), &mut found);
    }
    Some(found)
}

fn gather(path: &str, value: &Value, found: &mut BTreeMap<String, String>) {
    match value {
        // An empty table is a value: it overrides the one in `[defaults]`.
        Value::Table(table) if !table.is_empty() || path.is_empty() => {
            for (name, value) in table {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                gather(&path, value, found);
            }
        }
        Value::Array(items) if items.iter().all(Value::is_table) && !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                let name = ["name", "match"].iter().find_map(|name| item.get(name)?.as_str());
                let name = name.map_or_else(|| index.to_string(), |name| format!("{name:?}"));
                // Operations of different services may share a name.
                let service = item.get("service").and_then(Value::as_str);
                let service = service.map(|it| format!(" of {it:?}")).unwrap_or_default();
                gather(&format!("{path}[{name}{service}]"), item, found);
            }
        }
        other => {
            // Serializing a parsed value cannot fail.
            let text = serde_json::to_string(other).unwrap_or_default();
            found.insert(path.to_owned(), text);
        }
    }
}
