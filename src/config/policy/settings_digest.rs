//! Tells whether a route's settings have changed, so that the report can set old requests aside.
//!
//! Processes compare these digests, so they depend only on the policy's values, and not on its
//! layout or on the process. Nothing that handles a request reads them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use toml::de::{DeTable, DeValue};

use crate::config::syntax::section::Section;

/// What applies to every route. Tenants and admins change too often, and say nothing about a route.
const SHARED: [&str; 2] = ["auth", "protect"];

/// Stands for the settings of one operation, or of `[defaults]`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SettingsDigest(u32);

impl SettingsDigest {
    /// The settings were not noted, as in the reports of 0.10.0, so they may be the present ones.
    pub(crate) const UNKNOWN: Self = Self(0);

    /// The settings have been replaced several times since.
    pub(crate) const REPLACED: Self = Self(1);

    /// `tables` are the operation's own, and those that it overrides, with its own last.
    pub(super) fn of(root: &Section<'_>, tables: &[&DeTable<'_>]) -> Self {
        let mut shared = sorted(&[root.table_itself()]);
        shared.retain(|name, _| SHARED.contains(name));

        let mut hasher = Sha256::new();
        add_table(&mut hasher, shared);
        add_table(&mut hasher, sorted(tables));
        let [a, b, c, d, ..] = <[u8; 32]>::from(hasher.finalize());
        Self(u32::from_be_bytes([a, b, c, d]).max(Self::REPLACED.0 + 1))
    }

    pub(crate) fn is_unknown(&self) -> bool {
        *self == Self::UNKNOWN
    }

    /// Whether what was seen under these settings says anything about the `present` ones.
    pub(crate) fn applies_to(self, present: Self) -> bool {
        self == present || self.is_unknown() || present.is_unknown()
    }
}

/// Settings with one meaning print alike, even if only one of them spells out a default.
impl fmt::Debug for SettingsDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SettingsDigest")
    }
}

type Entries<'a> = BTreeMap<&'a str, &'a DeValue<'a>>;

/// A later table's setting replaces an earlier one's.
fn sorted<'a>(tables: &[&'a DeTable<'a>]) -> Entries<'a> {
    let entries = tables.iter().flat_map(|table| table.iter());
    let mut sorted = Entries::new();
    sorted.extend(entries.map(|(name, value)| (&**name.get_ref(), value.get_ref())));
    sorted
}

fn add_table(hasher: &mut Sha256, entries: Entries<'_>) {
    for (name, value) in entries {
        add_text(hasher, name);
        add_value(hasher, value);
    }
    hasher.update("}");
}

fn add_value(hasher: &mut Sha256, value: &DeValue<'_>) {
    match value {
        DeValue::Table(table) => add_table(hasher, sorted(&[table])),
        DeValue::Array(items) => {
            items.iter().for_each(|item| add_value(hasher, item.get_ref()));
            hasher.update("]");
        }
        DeValue::String(text) => add_text(hasher, text),
        DeValue::Integer(number) => add_text(hasher, number.as_str()),
        DeValue::Float(number) => add_text(hasher, number.as_str()),
        DeValue::Boolean(flag) => add_text(hasher, &flag.to_string()),
        DeValue::Datetime(time) => add_text(hasher, &time.to_string()),
    }
}

fn add_text(hasher: &mut Sha256, text: &str) {
    hasher.update((text.len() as u64).to_be_bytes());
    hasher.update(text);
}
