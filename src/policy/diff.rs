//! The difference between two policies, setting by setting.
//!
//! Decisions use the typed [`Change`]s. Lines are only for people, and a long list of them is cut.

use std::collections::{BTreeMap, HashSet};
use std::fmt;

use serde::Deserialize;
use toml::de::{DeTable, Deserializer};
use toml::{Table, Value};

use crate::config::TenantBlocks;
use crate::config::policy::route_lists;

/// The most differences that are listed.
const LINES_MAX: usize = 50_000;

/// The place of a setting, such as `admin["ops"].role`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SettingPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Key(String),
    /// A table in a list, as it is shown between brackets.
    Item(String),
}

/// A setting that has two different values. `None` stands for an absent one.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) path: SettingPath,
    pub(super) before: Option<Value>,
    pub(super) after: Option<Value>,
}

/// What replacing one policy with another changes.
pub(super) struct Difference {
    pub(super) changes: Vec<Change>,
    /// The settings of the second policy, without the tenants that both have.
    after: Settings,
}

type Settings = BTreeMap<SettingPath, Value>;

/// The lines of the [`Difference`] between two texts.
pub(crate) fn difference(before: &str, after: &str) -> Vec<String> {
    Difference::between(before, after).lines()
}

impl Difference {
    pub(super) fn between(before: &str, after: &str) -> Self {
        let (mut before, after) = changed_settings(before, after);
        let mut changes = Vec::new();
        for (path, value) in &after {
            let before = before.remove(path);
            if before.as_ref() != Some(value) {
                changes.push(Change { path: path.clone(), before, after: Some(value.clone()) });
            }
        }
        let removal = |(path, value)| Change { path, before: Some(value), after: None };
        changes.extend(before.into_iter().map(removal));
        changes.sort_by_cached_key(|it| it.path.to_string());
        Self { changes, after }
    }

    /// Adds a change of meaning that the texts do not show.
    pub(super) fn note(&mut self, keys: &[&str], before: &str, after: &str) {
        let path = SettingPath(keys.iter().map(|it| Step::Key((*it).to_owned())).collect());
        self.changes.push(Change { path, before: Some(before.into()), after: Some(after.into()) });
    }

    /// Whether the second policy lacks the whole table that holds this setting.
    pub(super) fn removes_table_of(&self, path: &SettingPath) -> bool {
        let table = path.table();
        self.after.range(&table..).next().is_none_or(|(next, _)| !next.0.starts_with(&table.0))
    }

    /// Whether the second policy sets `key` in the table that holds this setting.
    pub(super) fn sets_beside(&self, path: &SettingPath, key: &str) -> bool {
        self.after.contains_key(&path.table().join(Step::Key(key.to_owned())))
    }

    /// One line per change: `+` added, `-` removed, `~` changed.
    pub(super) fn lines(&self) -> Vec<String> {
        let omitted = self.changes.len().saturating_sub(LINES_MAX);
        let note = (omitted > 0).then(|| format!("{omitted} more differences are not listed"));
        self.changes.iter().take(LINES_MAX).map(Change::to_string).chain(note).collect()
    }
}

impl Change {
    pub(super) fn sign(&self) -> char {
        match (&self.before, &self.after) {
            (None, _) => '+',
            (_, None) => '-',
            _ => '~',
        }
    }

    /// Whether it concerns one of these top-level settings.
    pub(super) fn is_within(&self, settings: &[&str]) -> bool {
        self.path.keys().first().is_some_and(|it| settings.contains(it))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Serializing a parsed value cannot fail.
        let text = |value: &Value| serde_json::to_string(value).unwrap_or_default();
        write!(f, "{} {}", self.sign(), self.path)?;
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => write!(f, ": {} -> {}", text(before), text(after)),
            (Some(value), None) | (None, Some(value)) => write!(f, " = {}", text(value)),
            (None, None) => Ok(()),
        }
    }
}

impl SettingPath {
    /// The path without the names of list items, such as `["admin", "role"]`.
    pub(super) fn keys(&self) -> Vec<&str> {
        let keys = self.0.iter().filter_map(|step| match step {
            Step::Key(key) => Some(key.as_str()),
            Step::Item(_) => None,
        });
        keys.collect()
    }

    fn join(&self, step: Step) -> Self {
        Self(self.0.iter().cloned().chain([step]).collect())
    }

    fn table(&self) -> Self {
        Self(self.0[..self.0.len().saturating_sub(1)].to_vec())
    }
}

impl fmt::Display for SettingPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(index, step)| match step {
            Step::Key(key) if index == 0 => f.write_str(key),
            Step::Key(key) => write!(f, ".{key}"),
            Step::Item(name) => write!(f, "[{name}]"),
        })
    }
}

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
        let mut root = DeTable::parse(document).ok()?;
        route_lists::expand(root.get_mut());
        let root = Table::deserialize(Deserializer::from(root)).ok()?;
        gather(SettingPath::default(), Value::Table(root), &mut found);
    }
    Some(found)
}

fn gather(path: SettingPath, value: Value, found: &mut Settings) {
    match value {
        // An empty table is a value: it overrides the one in `[defaults]`.
        Value::Table(table) if !table.is_empty() || path.0.is_empty() => {
            for (name, value) in table {
                gather(path.join(Step::Key(name)), value, found);
            }
        }
        Value::Array(items) if items.iter().all(Value::is_table) && !items.is_empty() => {
            let mut labels = HashSet::new();
            for (index, item) in items.into_iter().enumerate() {
                let name = ["name", "match"].iter().find_map(|name| item.get(name)?.as_str());
                let name = name.map_or_else(|| index.to_string(), |name| format!("{name:?}"));
                // Operations of different services may share a name.
                let service = item.get("service").and_then(Value::as_str);
                let service = service.map(|it| format!(" of {it:?}")).unwrap_or_default();
                let mut label = name + &service;
                // Two tables with one name must not hide each other's settings.
                if !labels.insert(label.clone()) {
                    label = format!("{label} at {index}");
                }
                gather(path.join(Step::Item(label)), item, found);
            }
        }
        other => drop(found.insert(path, other)),
    }
}
