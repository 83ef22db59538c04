//! Formats JSON values for tables and CSV, so that users' text stays text.

use serde_json::Value;

use crate::telemetry::text::printable;

/// A value as one line of printable text.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => printable(text).into_owned(),
        other => printable(&other.to_string()).into_owned(),
    }
}

/// Prints each value that is not `null` after its label, on one line.
pub(super) fn labelled<'a>(fields: impl IntoIterator<Item = (&'a str, Value)>) -> String {
    let present = fields.into_iter().filter(|(_, value)| !value.is_null());
    Vec::from_iter(present.map(|(label, value)| format!("{label} {}", cell(&value)))).join("  ")
}

/// Quotes a value, and marks as text anything that a spreadsheet would evaluate as a formula.
pub(super) fn csv_field(value: &Value) -> String {
    let text = cell(value).replace('"', "\"\"");
    match text.trim_start().chars().next() {
        None => text,
        Some('=' | '+' | '-' | '@') => format!("\"'{text}\""),
        Some(_) => format!("\"{text}\""),
    }
}
