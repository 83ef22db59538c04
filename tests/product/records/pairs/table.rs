//! Reads the files of the table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::answer::{Expected, ExpectedError};
use super::api::Reply;
use super::entry_point::EntryPoint;
use super::request::Draft;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    policy: BTreeMap<String, String>,
    #[serde(default)]
    request: Draft,
    pair: Vec<toml::Table>,
}

/// One pair of requests. [`read`] completes the fields that the file abbreviates.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    /// Includes the file, and the chosen value of each list.
    pub(super) name: String,
    /// The text of the policy.
    pub(super) policy: String,
    #[serde(default)]
    pub(super) first: Draft,
    pub(super) response: Option<Reply>,
    pub(super) became: Became,
    /// The members of the import, apart from the key and the response.
    pub(super) import: Option<Map<String, Value>>,
    /// The text of the policy that is applied before the second request.
    pub(super) policy_between: Option<String>,
    #[serde(default)]
    pub(super) abandon_old_names: bool,
    #[serde(default)]
    pub(super) second: Draft,
    answer: String,
    error: Option<ExpectedError>,
    executions: usize,
    pub(super) upstream_key: Option<UpstreamKey>,
    /// The answer to the first request, if it is sent again at the end.
    pub(super) first_again: Option<String>,
    middleware: Option<Exception>,
    shadow: Option<Exception>,
    #[serde(default)]
    pub(super) skip: Vec<EntryPoint>,
    /// Words of the entry that explains why the previous release answers otherwise.
    pub(super) changelog: Option<String>,
    /// Whether it has a later value than the first of its list in `policy` or `each`.
    #[serde(skip)]
    pub(super) is_variation: bool,
}

/// What has become of the first request when the second one arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Became {
    Running,
    Completed,
    Blocked,
    Released,
    #[serde(rename = "released with --new-key")]
    ReleasedWithNewKey,
    #[serde(rename = "released by its response")]
    ReleasedByResponse,
    Unprotected,
    Imported,
}

/// Whether both executions have the same `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum UpstreamKey {
    Same,
    New,
}

/// The answer of an entry point that rightly differs from the gateway.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Exception {
    answer: String,
    error: Option<ExpectedError>,
}

impl Row {
    fn exception(&self, entry_point: EntryPoint) -> Option<&Exception> {
        match entry_point {
            EntryPoint::Middleware => self.middleware.as_ref(),
            EntryPoint::Shadow => self.shadow.as_ref(),
            EntryPoint::Gateway | EntryPoint::Explain => None,
        }
    }

    pub(super) fn has_exception(&self, entry_point: EntryPoint) -> bool {
        self.exception(entry_point).is_some()
    }

    pub(super) fn expected(&self, entry_point: EntryPoint) -> Expected<'_> {
        match self.exception(entry_point) {
            Some(Exception { answer, error }) => Expected { answer, error: error.as_ref() },
            None => Expected { answer: &self.answer, error: self.error.as_ref() },
        }
    }

    /// An exception changes the number by what its answer implies.
    pub(super) fn executions(&self, entry_point: EntryPoint) -> usize {
        let of_second = |it| usize::from(self.expected(it).executes());
        (self.executions + of_second(entry_point)).saturating_sub(of_second(EntryPoint::Gateway))
    }
}

/// The rows of every TOML file in `folder`.
pub(super) fn read(folder: &Path) -> Vec<Row> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths = BTreeSet::from_iter(paths.filter(|it| it.extension() == Some("toml".as_ref())));
    let rows = Vec::from_iter(paths.iter().flat_map(|path| read_file(path)));

    let mut names = BTreeSet::new();
    for row in &rows {
        assert!(names.insert(&row.name), "{}: two rows have this name", row.name);
    }
    rows
}

fn read_file(path: &Path) -> Vec<Row> {
    let file_name = path.file_name().unwrap().display();
    let file: File = toml::from_str(&fs::read_to_string(path).unwrap())
        .unwrap_or_else(|error| panic!("{file_name}: {error}"));

    let mut rows = Vec::new();
    for table in file.pair.iter().flat_map(|table| expand(table.clone(), "became")) {
        let variations = expand(table, "policy").into_iter().flat_map(|it| expand(it, "each"));
        for (index, table) in variations.enumerate() {
            let name = table.get("name").and_then(toml::Value::as_str).unwrap_or_default();
            let name = format!("{file_name}: {name}");
            let row = file.row(table).unwrap_or_else(|error| panic!("{name}: {error}"));
            rows.push(Row { name, is_variation: index > 0, ..row });
        }
    }
    rows
}

/// If `field` is a list, makes a row for each of its values.
fn expand(table: toml::Table, field: &str) -> Vec<toml::Table> {
    let Some(toml::Value::Array(values)) = table.get(field) else { return vec![table] };
    assert!(!values.is_empty(), "{field} is empty in {table:?}");
    let rows = values.iter().map(|value| {
        let mut row = table.clone();
        if let Some(toml::Value::String(name)) = row.get_mut("name") {
            *name = format!("{name} [{}]", value.as_str().unwrap_or_default());
        }
        row.insert(field.to_owned(), value.clone());
        row
    });
    rows.collect()
}

fn replace_each(value: &mut toml::Value, each: &str) {
    match value {
        toml::Value::String(text) => *text = text.replace("$EACH", each),
        toml::Value::Array(values) => values.iter_mut().for_each(|it| replace_each(it, each)),
        toml::Value::Table(table) => table.iter_mut().for_each(|(_, it)| replace_each(it, each)),
        _ => {}
    }
}

impl File {
    fn row(&self, mut table: toml::Table) -> Result<Row, String> {
        let each = table.remove("each");
        let mut value = toml::Value::Table(table);
        if let Some(each) = each {
            replace_each(&mut value, each.as_str().ok_or("each is a list of strings")?);
        }

        let mut row = Row::deserialize(value).map_err(|error| error.to_string())?;
        row.policy = self.policy(&row.policy)?;
        row.policy_between = row.policy_between.map(|name| self.policy(&name)).transpose()?;
        row.first = self.request.changed_by(&row.first)?;
        row.second = row.first.changed_by(&row.second)?;
        if row.import.is_some() != (row.became == Became::Imported) {
            return Err("import and became = \"imported\" need each other".to_owned());
        }
        Ok(row)
    }

    fn policy(&self, name: &str) -> Result<String, String> {
        self.policy.get(name).cloned().ok_or_else(|| format!("the file has no policy {name:?}"))
    }
}
