//! JSON Schemas of the configuration files, for editors.
//!
//! The parser is their source. It runs on small trial documents, and its getters record the name,
//! type and range of each setting, so a schema cannot omit one. The annotation files add the
//! descriptions, and the types of the few values that are parsed without a typed getter.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

use serde_json::{Map, Value, json};
use toml::de::DeValue;

use super::syntax::diagnostic::Diagnostics;
use super::syntax::reads::{Read, Recorder};
use super::syntax::section::Section;
use super::{Kind, policy, process};

#[cfg(test)]
mod tests;

/// A duration or a size: a number with a unit.
const WITH_UNIT: &str = "[0-9].*[A-Za-z]$";

impl Kind {
    /// The name under which generated files expect the schema beside them.
    pub(crate) fn schema_file(self) -> &'static str {
        match self {
            Self::Policy => "policy.schema.json",
            Self::Process => "process.schema.json",
        }
    }

    /// The first line of a generated file, which tells TOML editors where its schema is.
    pub(crate) fn schema_directive(self) -> String {
        format!("#:schema ./{}\n", self.schema_file())
    }

    /// The JSON Schema of this kind of file. It uses draft 7, which editors support best.
    pub(crate) fn schema(self) -> Value {
        let (before, after) = (String::new(), String::new());
        let root = Trial { kind: self, path: Vec::new(), before, after };
        let mut schema = root.table(&self.annotations());
        schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
        schema["title"] = match self {
            Self::Policy => "oncegate policy".into(),
            Self::Process => "oncegate process file".into(),
        };
        schema
    }

    fn annotations(self) -> Value {
        let text = self.annotation_text();
        json!(text.parse::<toml::Table>().expect("the annotations are valid TOML"))
    }
}

/// A trial document with a gap for the table at `path`.
struct Trial {
    kind: Kind,
    path: Vec<&'static str>,
    before: String,
    after: String,
}

/// How the parser reads each setting of a table.
type Settings = BTreeMap<&'static str, BTreeSet<Read>>;

impl Trial {
    /// Runs the parser with these assignments in the table.
    fn run(&self, assignments: &str) -> Option<Settings> {
        let text = format!("{}{{{assignments}}}{}", self.before, self.after);
        let root = DeValue::parse(&text).ok()?.into_inner();
        let table = self.path.iter().try_fold(&root, |table, name| {
            let value = table.get(*name)?;
            Some(value.get_ref().get(0).unwrap_or(value).get_ref())
        });
        let recorder = Recorder::new(table?.as_table()?);
        let diagnostics = Diagnostics::new(Path::new(""), &text).recording(&recorder);
        let section = Section::new(&diagnostics, "", 0..0, root.as_table()?, None);
        match self.kind {
            Kind::Policy => drop(policy::read(&section, &[])),
            Kind::Process => drop(process::read(&section)),
        }
        let mut settings = Settings::new();
        for (name, read) in recorder.take() {
            settings.entry(name).or_default().insert(read);
        }
        Some(settings)
    }

    /// The settings of the table, and the names of those that are always required. Some are read
    /// or required only beside another one, so each is tried in turn.
    fn settings(&self) -> (Settings, Vec<&'static str>) {
        let (mut settings, mut required) = (Settings::new(), None::<Vec<_>>);
        let mut pending = VecDeque::from([String::new()]);
        while let Some(assignments) = pending.pop_front() {
            let found = self.run(&assignments).expect("a trial document is valid TOML");
            required
                .get_or_insert_with(|| found.keys().copied().collect())
                .retain(|name| found.get(name).is_some_and(|it| it.contains(&Read::Required)));
            for (name, reads) in found {
                if !settings.contains_key(name) {
                    pending.push_back(assignments.clone() + &assignment(name, &reads));
                }
                settings.entry(name).or_default().extend(reads);
            }
        }
        (settings, required.unwrap_or_default())
    }

    /// The schema of the table. If the parser asks for no name, the user chooses its keys.
    fn table(&self, annotations: &Value) -> Value {
        let (settings, required) = self.settings();
        let mut schema = json!({ "type": "object" });
        for (name, reads) in &settings {
            let annotation = annotation(annotations, &self.path.join("."), name);
            if annotation == false {
                continue;
            }
            let others = required.iter().filter(|it| *it != name);
            let others: String = others.map(|it| assignment(it, &settings[it])).collect();
            let inner = |open: &str, close: &str| Self {
                kind: self.kind,
                path: self.path.iter().copied().chain([*name]).collect(),
                before: format!("{}{{{others}{name} = {open}", self.before),
                after: format!("{close}}}{}", self.after),
            };
            let mut property = match reads.first() {
                Some(Read::Table) => inner("", "").table(annotations),
                Some(Read::Tables) => {
                    json!({ "type": "array", "items": inner("[", "]").table(annotations) })
                }
                _ => value_schema(self.kind, reads),
            };
            for (keyword, value) in keywords(annotation) {
                property[keyword] = value;
            }
            schema["properties"][*name] = property;
            schema["additionalProperties"] = false.into();
        }
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        schema
    }
}

/// Makes a setting present. No getter accepts a date, so a trial never names a file to open.
fn assignment(name: &str, reads: &BTreeSet<Read>) -> String {
    let value = if reads.contains(&Read::Tables) { "[{}]" } else { "1970-01-01" };
    format!("{name} = {value}, ")
}

/// The schema of a setting that is not a table.
fn value_schema(kind: Kind, reads: &BTreeSet<Read>) -> Value {
    let text = json!({ "type": "string" });
    let schema = match reads.first() {
        Some(Read::Choice(words)) => json!({ "type": "string", "enum": words }),
        Some(Read::Duration | Read::Size) => {
            let pattern = reads.iter().fold(WITH_UNIT.to_owned(), |pattern, read| match read {
                Read::Word(word) => format!("{pattern}|^{word}$"),
                _ => pattern,
            });
            json!({ "type": "string", "pattern": pattern })
        }
        Some(Read::Number { min, max }) => {
            json!({ "type": "integer", "minimum": min, "maximum": max })
        }
        Some(Read::Flag) => json!({ "type": "boolean" }),
        Some(Read::TextOrTexts) => return json!({ "type": ["string", "array"], "items": text }),
        Some(Read::Texts) => return json!({ "type": "array", "items": text }),
        Some(Read::Text) => return text,
        _ => return json!({}),
    };
    match kind {
        Kind::Policy => schema,
        // Any value may come from an environment variable.
        Kind::Process => json!({ "anyOf": [schema, { "type": "string", "pattern": "\\$\\{" }] }),
    }
}

/// The annotation of a setting. A table that repeats the settings of another one shares its notes.
fn annotation<'a>(annotations: &'a Value, table: &str, name: &str) -> &'a Value {
    let twins = [("defaults", "operation"), ("gateway.service", "gateway"), ("api", "gateway")];
    let twin = twins.iter().fold(table.to_owned(), |it, (own, twin)| it.replacen(own, twin, 1));
    annotations[table].get(name).unwrap_or(&annotations[twin][name])
}

/// An annotation is a description, or a table of JSON Schema keywords.
fn keywords(annotation: &Value) -> Map<String, Value> {
    match annotation {
        Value::String(_) => Map::from_iter([("description".to_owned(), annotation.clone())]),
        other => other.as_object().cloned().unwrap_or_default(),
    }
}
