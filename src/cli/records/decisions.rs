//! Parses the file of `records resolve --file`: NDJSON or CSV, one record per row.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::net::json;

/// The verdict of a row that deletes a completed record.
pub(super) const FORGOTTEN: &str = "forgotten";

/// Marks the end of a table. No text file contains it.
const LAST_ROW: &str = "\0";

/// One row. Other fields, such as those of an export, are ignored.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Decision {
    #[serde(skip)]
    pub(super) line: usize,
    pub(super) record: Option<String>,
    pub(super) tenant: Option<String>,
    pub(super) operation: Option<String>,
    pub(super) key: Option<String>,
    credential: Option<String>,
    /// A list of strings, or its JSON text.
    sub_account: Option<Value>,
    pub(super) fence: Option<u64>,
    pub(super) verdict: Option<String>,
    response: Option<Box<RawValue>>,
    pub(super) reason: Option<String>,
    /// The ID of the other operator's request that this row approves.
    #[serde(skip_serializing_if = "Option::is_none")]
    approves: Option<String>,
    #[serde(default)]
    force: bool,
    #[serde(skip_deserializing, skip_serializing_if = "std::ops::Not::not")]
    new_key: bool,
    #[serde(skip_deserializing, skip_serializing_if = "std::ops::Not::not")]
    abandon: bool,
    #[serde(skip_deserializing, skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// The flags that apply to every row.
#[derive(Default)]
pub(super) struct Defaults<'a> {
    pub(super) released: bool,
    pub(super) reason: Option<&'a str>,
    pub(super) force: bool,
    pub(super) new_key: bool,
    pub(super) abandon: bool,
    pub(super) dry_run: bool,
}

/// A line number and its parsed row.
type Row = (usize, Result<Decision, String>);

/// Returns all rows, including those without a verdict, or an error for each invalid one.
pub(super) fn parse(text: &str, defaults: &Defaults<'_>) -> Result<Vec<Decision>, Vec<String>> {
    // After CRLF the CSV reader reports a row's line one too low, and it counts no lone CR.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let rows = match text.trim_start().chars().next() {
        None | Some('{') => ndjson_rows(&text),
        Some('[') => return Err(vec!["expected one JSON object per line, not an array".into()]),
        Some(_) => csv_rows(&text).map_err(|error| vec![error])?,
    };
    let (mut decisions, mut errors, mut seen) = (Vec::new(), Vec::new(), HashMap::new());
    for (line, row) in rows {
        match row.and_then(|row| row.complete(defaults)) {
            Err(error) => errors.push(format!("line {line}: {error}")),
            Ok(row) => match seen.insert(row.selector(), line) {
                Some(other) => errors.push(format!("line {line}: same record as line {other}")),
                None => decisions.push(Decision { line, ..row }),
            },
        }
    }
    if errors.is_empty() { Ok(decisions) } else { Err(errors) }
}

fn ndjson_rows(text: &str) -> Vec<Row> {
    let invalid = |error: String| error.replace("at line 1 ", "at ");
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    lines.map(|(number, line)| (number, json::parse(line.as_bytes()).map_err(invalid))).collect()
}

/// Spreadsheets separate fields with commas, semicolons or tabs, depending on the locale.
fn csv_rows(text: &str) -> Result<Vec<Row>, String> {
    let delimiter = text.bytes().find(|byte| b",;\t".contains(byte)).unwrap_or(b',');
    // Drop Excel's delimiter hint, but not its line.
    let text = text.strip_prefix(&format!("sep={}", char::from(delimiter))).unwrap_or(text);
    // The reader lets an open quote swallow all later rows. It then swallows this one too.
    let text = format!("{text}\n{LAST_ROW}");
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    let header = reader.headers().map_err(|error| error.to_string())?;
    let columns: Vec<_> = header.iter().map(str::to_lowercase).collect();
    let count = |name: &str| columns.iter().filter(|column| *column == name).count();
    if count("fence") == 0 {
        return Err("expected NDJSON, or CSV whose first row has the column \"fence\"".into());
    }
    if let Some(name) = columns.iter().find(|name| !name.is_empty() && count(name) > 1) {
        return Err(format!("the column {name:?} appears twice"));
    }
    let mut rows = Vec::new();
    let mut line = 1;
    for record in reader.records() {
        let record = record.map_err(|error| error.to_string())?;
        if record.iter().eq([LAST_ROW]) {
            return Ok(rows);
        }
        line = record.position().map_or(0, |at| at.line() as usize);
        let cells = columns.iter().map(String::as_str).zip(&record);
        let cells: HashMap<_, _> = cells.filter(|(_, cell)| !cell.is_empty()).collect();
        if !cells.is_empty() {
            let row = match record.len() {
                length if length == columns.len() => csv_row(&cells),
                length => Err(format!("expected {} fields, found {length}", columns.len())),
            };
            rows.push((line, row));
        }
    }
    Err(format!("line {line}: a quote is never closed, so the file is damaged or cut off"))
}

fn csv_row(cells: &HashMap<&str, &str>) -> Result<Decision, String> {
    let text = |name: &str| cells.get(name).map(|cell| (*cell).to_owned());
    let fence = text("fence").map(|it| it.strip_suffix(".0").unwrap_or(&it).parse()).transpose();
    let force = text("force").map_or(Ok(false), |it| it.to_lowercase().parse());
    let response = text("response").map(RawValue::from_string).transpose();
    Ok(Decision {
        line: 0,
        record: text("record"),
        tenant: text("tenant"),
        operation: text("operation"),
        key: text("key"),
        credential: text("credential"),
        sub_account: text("sub_account").map(Value::from),
        fence: fence.map_err(|_| "\"fence\" must be a whole number; format its column as text")?,
        verdict: text("verdict").map(|verdict| verdict.to_lowercase()),
        response: response.map_err(|error| format!("\"response\" is not JSON: {error}"))?,
        reason: text("reason"),
        approves: text("approves"),
        force: force.map_err(|_| "\"force\" must be true or false")?,
        new_key: false,
        abandon: false,
        dry_run: false,
    })
}

impl Decision {
    /// Applies the defaults and checks that the row is a valid body for the resolve route.
    fn complete(mut self, defaults: &Defaults<'_>) -> Result<Self, String> {
        if self.record.is_some() {
            (self.tenant, self.operation, self.key) = (None, None, None);
            (self.credential, self.sub_account) = (None, None);
        } else if self.tenant.is_none() || self.operation.is_none() || self.key.is_none() {
            return Err("set \"record\", or \"tenant\", \"operation\" and \"key\"".into());
        }
        if let Some(list) = self.sub_account.as_mut().filter(|it| !it.is_string()) {
            *list = list.to_string().into();
        }
        self.verdict = self.verdict.or_else(|| defaults.released.then(|| "released".into()));
        self.reason = self.reason.or_else(|| defaults.reason.map(str::to_owned));
        (self.force, self.dry_run) = (self.force || defaults.force, defaults.dry_run);
        self.abandon = defaults.abandon && self.response.is_none();
        self.new_key = defaults.new_key && self.response.is_none();
        let error = match (self.verdict.as_deref(), self.response.is_some()) {
            (None, false) => return Ok(self),
            (None | Some("released" | FORGOTTEN), true) => {
                "a \"response\" needs the verdict \"completed\" or \"corrected\""
            }
            (Some("corrected"), false) => "\"corrected\" needs the \"response\" to store",
            (Some("completed"), false) => "\"completed\" needs the \"response\" to store",
            (Some("completed" | "released" | "corrected" | FORGOTTEN), _) => {
                match (self.fence, &self.reason) {
                    (None, _) => "\"fence\" is missing",
                    (_, None) => "\"reason\" is missing; add it or pass --reason",
                    _ => return Ok(self),
                }
            }
            _ => "\"verdict\" must be \"completed\", \"released\", \"corrected\" or \"forgotten\"",
        };
        Err(error.to_owned())
    }

    /// The route and the body of the call that applies this row.
    pub(super) fn request(&self) -> serde_json::Result<(&'static str, String)> {
        if self.verdict.as_deref() != Some(FORGOTTEN) {
            return Ok(("/v1/admin/records/resolve", serde_json::to_string(self)?));
        }
        let Self { fence, reason, dry_run, .. } = self;
        let mut body = json!({ "fence": fence, "reason": reason, "dry_run": dry_run });
        self.selector().into_iter().for_each(|(name, value)| body[name] = value.into());
        if let Some(id) = &self.approves {
            body["approves"] = id.as_str().into();
        }
        Ok(("/v1/admin/records/forget", body.to_string()))
    }

    /// The line with which another operator approves this row's request, for a reason of their own.
    pub(super) fn approval(&self, request_id: &str) -> serde_json::Result<String> {
        let row = Self { approves: Some(request_id.to_owned()), reason: None, ..self.clone() };
        Ok(serde_json::to_string(&row)? + "\n")
    }

    /// The query that reads this row's record.
    pub(super) fn selector(&self) -> Vec<(&'static str, String)> {
        let fields = [
            ("record", self.record.as_deref()),
            ("tenant", self.tenant.as_deref()),
            ("operation", self.operation.as_deref()),
            ("key", self.key.as_deref()),
            ("credential", self.credential.as_deref()),
            ("sub_account", self.sub_account.as_ref().and_then(Value::as_str)),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?.to_owned()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bodies(text: &str) -> Result<String, String> {
        let decisions = parse(text, &Defaults { reason: Some("checked"), ..Defaults::default() });
        decisions.map(|it| serde_json::to_string(&it).unwrap()).map_err(|it| it.join("\n"))
    }

    #[test]
    fn spreadsheet_dialects_match_ndjson() {
        let line = r#"{"record":"AQ","fence":7,"verdict":"completed","response":{"z":1.50,"a":2}}"#;
        let expected = bodies(line).unwrap();
        assert!(expected.contains(r#"{"z":1.50,"a":2}"#), "{expected}");
        let table =
            r#"Record|key|fence| verdict|response$AQ|k|7.0|Completed |"{""z"":1.50,""a"":2}""#;
        for (delimiter, newline) in [(",", "\n"), (";", "\r\n"), ("\t", "\r")] {
            let text =
                format!("sep=|${table}$||||$  $$").replace('|', delimiter).replace('$', newline);
            assert_eq!(bodies(&text).unwrap(), expected);
        }
    }

    #[test]
    fn ndjson_type_errors_name_the_field() {
        for (field, value) in [("fence", "\"7\""), ("fence", "7.5"), ("key", "7"), ("force", "1")] {
            let error = bodies(&format!("{{\"record\":\"AQ\",\"{field}\":{value}}}")).unwrap_err();
            assert!(error.starts_with(&format!("line 1: \"{field}\": invalid")), "{error}");
        }
    }

    #[test]
    fn invalid_rows_are_reported_by_line() {
        for (row, expected) in [
            ("a,1,released,", "line 3: same record as line 2"),
            ("b,3.5E+13,released,", "line 3: \"fence\" must be a whole number"),
            ("b,1", "line 3: expected 4 fields, found 2"),
            ("b,,released,", "line 3: \"fence\" is missing"),
            ("b,1,release,", "line 3: \"verdict\" must be"),
            ("b,1,completed,", "line 3: \"completed\" needs"),
            ("b,1,,{}", "line 3: a \"response\" needs"),
            (",1,released,", "line 3: set \"record\""),
        ] {
            let text = format!("record,fence,verdict,response\r\na,1,released,\r\n{row}");
            let error = bodies(&text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
