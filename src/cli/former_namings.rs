//! Text output about the former namings that are draining.

use protocol::Timestamp;
use serde_json::Value;

use crate::api::record_view::time;
use crate::telemetry::text::printable;

/// One line per former naming; empty if there is none.
pub(super) fn lines(progress: &Value) -> String {
    let namings = progress["namings"].as_array().map_or(&[][..], Vec::as_slice);
    let mut lines: String = namings.iter().map(line).collect();
    let others =
        progress["count"].as_u64().unwrap_or_default().saturating_sub(namings.len() as u64);
    if others > 0 {
        lines += &format!("{others} older former namings of API keys and homes are draining\n");
    }
    lines
}

fn line(naming: &Value) -> String {
    let names = |member: &str, all: &str, label: &str| -> Vec<String> {
        let names = naming[member].as_array().into_iter().flatten().filter_map(Value::as_str);
        let shown =
            |name| if name == "*" { all.to_owned() } else { format!("{label}{}", printable(name)) };
        names.map(shown).collect()
    };
    let mut subjects = names("operations", "unlisted routes", "");
    subjects.extend(names("tenants", "all tenants", "tenant "));
    subjects.extend((naming["raises_retention"] == true).then(|| "raised retention".to_owned()));
    format!("former naming {} ({}): {}\n", naming["id"], subjects.join(", "), remaining(naming))
}

/// The records that a former naming or a shard set still has.
pub(super) fn remaining(naming: &Value) -> String {
    let Some(records) = naming["records"].as_u64() else {
        return "drains when its records have expired; see `oncegate cluster status`".to_owned();
    };
    let until = naming["expires_at_ms"].as_u64().map(Timestamp::from_millis).map(time);
    let until = until.map_or_else(String::new, |until| format!(", draining until {until}"));
    let plural = if records == 1 { "" } else { "s" };
    match naming["permanent_records"].as_u64().unwrap_or_default() {
        0 => format!("{records} record{plural}{until}"),
        permanent => {
            format!("{records} record{plural}{until}; {permanent} indeterminate or kept forever")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_naming_has_one_line_with_its_records_and_end() {
        let progress = json!({ "count": 5, "namings": [
            { "id": 3, "operations": ["*", "pay\nx"], "records": 2, "permanent_records": 1,
              "expires_at_ms": 86_400_000 },
            { "id": 4, "tenants": ["acme"], "records": null },
        ]});
        assert_eq!(
            lines(&progress),
            "former naming 3 (unlisted routes, pay\\nx): 2 records, draining until \
             1970-01-02T00:00:00.000Z; 1 indeterminate or kept forever\n\
             former naming 4 (tenant acme): drains when its records have expired; see `oncegate \
             cluster status`\n3 older former namings of API keys and homes are draining\n"
        );
        assert_eq!(lines(&Value::Null), "");
    }
}
