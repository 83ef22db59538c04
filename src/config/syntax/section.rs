//! Reads one TOML table and collects diagnostics.
//!
//! Each getter reports its own error and returns `None`. Parsing continues, so the operator sees
//! all errors in one run.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::diagnostic::Diagnostics;
use super::misplaced;
use super::reads::Read;

mod values;

/// A value and its source span.
#[derive(Clone, Debug)]
pub(crate) struct Located<T> {
    pub(crate) value: T,
    pub(crate) at: Range<usize>,
    /// Whether the value is set in this table rather than inherited.
    pub(crate) own: bool,
}

impl<T> Located<T> {
    pub(crate) fn map<U>(self, f: impl FnOnce(T) -> U) -> Located<U> {
        Located { value: f(self.value), at: self.at, own: self.own }
    }
}

/// A TOML table with optional defaults.
pub(crate) struct Section<'a> {
    pub(crate) findings: &'a Diagnostics<'a>,
    /// The table's name in diagnostics.
    pub(crate) label: String,
    /// The table's source span.
    pub(crate) at: Range<usize>,
    own: &'a DeTable<'a>,
    defaults: Option<&'a DeTable<'a>>,
    /// The names read so far. Any others are unknown settings.
    known_keys: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Section<'a> {
    pub(crate) fn new(
        findings: &'a Diagnostics<'a>,
        label: impl Into<String>,
        at: Range<usize>,
        own: &'a DeTable<'a>,
        defaults: Option<&'a DeTable<'a>>,
    ) -> Self {
        Self { findings, label: label.into(), at, own, defaults, known_keys: RefCell::default() }
    }

    /// The underlying table, for use as another section's defaults.
    pub(crate) fn table_itself(&self) -> &'a DeTable<'a> {
        self.own
    }

    /// Whether the setting is present, even if invalid.
    pub(crate) fn has(&self, name: &'static str) -> bool {
        self.raw(name).is_some()
    }

    /// Reports an error if the setting is missing.
    pub(crate) fn require<T>(&self, name: &'static str, found: Option<T>) -> Option<T> {
        self.record(name, || Read::Required);
        if found.is_none() && lookup(self.own, name).is_none() {
            let message = format!("{} needs \"{name}\"", self.label);
            self.findings.error(&self.at, "missing", message);
        }
        found
    }

    /// Reads a string.
    pub(crate) fn text(&self, name: &'static str) -> Option<Located<&'a str>> {
        self.record(name, || Read::Text);
        let found = self.raw(name)?;
        match found.value {
            // An error about such a path would quote the key.
            DeValue::String(text) if name.ends_with("_file") && text.contains("-----BEGIN ") => {
                self.wrong_value(name, "must be the path of a file, not its contents");
                None
            }
            DeValue::String(text) => Some(found.map(|_| &**text)),
            _ => self.wrong_type(name, &found, "a string"),
        }
    }

    /// Reads a string, ignoring defaults.
    pub(crate) fn own_text(&self, name: &'static str) -> Option<Located<&'a str>> {
        self.text(name).filter(|text| text.own)
    }

    /// Reads a boolean.
    pub(crate) fn flag(&self, name: &'static str) -> Option<Located<bool>> {
        self.record(name, || Read::Flag);
        let found = self.raw(name)?;
        match found.value {
            DeValue::Boolean(flag) => Some(found.map(|_| *flag)),
            _ => match self.expanded(&found).and_then(|text| text.parse::<bool>().ok()) {
                Some(flag) => Some(found.map(|_| flag)),
                None => self.wrong_type(name, &found, "true or false"),
            },
        }
    }

    /// The value of a string that was expanded from an environment variable. TOML cannot express a
    /// variable otherwise, so such a string is accepted as a number or a boolean.
    fn expanded<'v>(&self, found: &Located<&'v DeValue<'_>>) -> Option<&'v str> {
        let text = found.value.as_str()?;
        (self.findings.source(&found.at).contains("${") && !text.contains("${")).then_some(text)
    }

    /// A table within this one. Its settings have no defaults.
    pub(crate) fn table(&self, name: &'static str) -> Option<Section<'a>> {
        self.record(name, || Read::Table);
        let found = self.raw(name)?;
        let DeValue::Table(table) = found.value else {
            return self.wrong_type(name, &found, "a table");
        };
        let label = format!("[{name}]");
        Some(Section::new(self.findings, label, found.at, table, None))
    }

    /// The tables of a list, `[[name]]` or `name = [{ … }]`, each called `label`.
    pub(crate) fn tables(
        &self,
        name: &'static str,
        label: &str,
        defaults: Option<&'a DeTable<'a>>,
    ) -> Option<Vec<Section<'a>>> {
        self.record(name, || Read::Tables);
        let found = self.raw(name)?;
        let DeValue::Array(items) = found.value else {
            return self.wrong_type(name, &found, "a list of tables");
        };
        let mut tables = Vec::with_capacity(items.len());
        for item in items {
            let located = Located { value: item.get_ref(), at: item.span(), own: found.own };
            let DeValue::Table(table) = item.get_ref() else {
                return self.wrong_type(name, &located, "a list of tables");
            };
            tables.push(Section::new(self.findings, label, located.at, table, defaults));
        }
        Some(tables)
    }

    /// Iterates over a table with arbitrary keys.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'a str, Range<usize>, Option<&'a str>)> {
        self.own.iter().map(|(key, value)| {
            let text = match value.get_ref() {
                DeValue::String(text) => Some(&**text),
                _ => None,
            };
            (&**key.get_ref(), key.span().start..value.span().end, text)
        })
    }

    /// Applies `default` if the setting is absent. Returns `None` if it is invalid.
    pub(crate) fn effective<T>(
        &self,
        name: &'static str,
        found: Option<Located<T>>,
        default: T,
    ) -> Option<Located<T>> {
        if found.is_none() && !self.has(name) {
            return Some(Located { value: default, at: self.at.clone(), own: false });
        }
        found
    }

    /// Whether the setting equals this string.
    pub(crate) fn is_text(&self, name: &'static str, wanted: &str) -> bool {
        self.record(name, || Read::Word(wanted.to_owned()));
        self.raw(name)
            .is_some_and(|found| matches!(found.value, DeValue::String(text) if &**text == wanted))
    }

    /// Reports an invalid value. `message` follows the setting's name.
    pub(crate) fn wrong_value(&self, name: &'static str, message: &str) {
        self.findings.error(&self.place(name), "wrong-value", format!("\"{name}\" {message}"));
    }

    /// The span of the setting, or of its table if it is absent.
    pub(crate) fn place(&self, name: &'static str) -> Range<usize> {
        self.raw(name).map_or_else(|| self.at.clone(), |found| found.at)
    }

    /// Reports every unread setting as unknown.
    pub(crate) fn finish(&self) {
        let known_keys = self.known_keys.borrow();
        for key in self.own.keys() {
            let name = &**key.get_ref();
            if known_keys.contains(name) {
                continue;
            }
            let other_file = self.findings.kind.and_then(|kind| misplaced::hint(name, kind));
            let typo = nearest(name, &known_keys).map(|it| format!("; did you mean \"{it}\"?"));
            let hint = other_file.or(typo).unwrap_or_default();
            let message = format!("{} has no setting \"{name}\"{hint}", self.label);
            self.findings.error(&key.span(), "unknown-name", message);
        }
    }

    fn record(&self, name: &'static str, read: impl FnOnce() -> Read) {
        if let Some(recorder) = self.findings.recorder {
            recorder.record(self.own, name, read());
        }
    }

    fn raw(&self, name: &'static str) -> Option<Located<&'a DeValue<'a>>> {
        self.record(name, || Read::Any);
        self.known_keys.borrow_mut().insert(name);
        let (value, own) = match (lookup(self.own, name), self.defaults) {
            (Some(value), _) => (value, true),
            (None, Some(defaults)) => (lookup(defaults, name)?, false),
            (None, None) => return None,
        };
        Some(Located { value: value.get_ref(), at: value.span(), own })
    }

    fn wrong_type<T>(
        &self,
        name: &'static str,
        found: &Located<&DeValue<'_>>,
        wanted: &str,
    ) -> Option<T> {
        let actual = match self.expanded(found) {
            Some(text) => format!("{text:?}"),
            None => kind(found.value).to_owned(),
        };
        let message = format!("\"{name}\" must be {wanted}, not {actual}");
        self.findings.error(&found.at, "wrong-type", message);
        None
    }
}

fn lookup<'a>(table: &'a DeTable<'a>, name: &str) -> Option<&'a Spanned<DeValue<'a>>> {
    table.iter().find(|(key, _)| key.get_ref() == name).map(|(_, value)| value)
}

fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) | DeValue::Float(_) => "a number",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}

/// The closest known name, if any is similar enough.
fn nearest<'n>(name: &str, known: &BTreeSet<&'n str>) -> Option<&'n str> {
    known
        .iter()
        .map(|candidate| (strsim::levenshtein(name, candidate), *candidate))
        .filter(|(distance, candidate)| *distance <= 2 && *distance < candidate.len())
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_name_suggests_nearest_known_name() {
        let known = BTreeSet::from(["lease", "retention", "key_max"]);
        assert_eq!(nearest("retentoin", &known), Some("retention"));
        assert_eq!(nearest("keymax", &known), Some("key_max"));
        assert_eq!(nearest("colour", &known), None);
    }
}
