//! Text output about the previous key schemes that are draining.

use protocol::Timestamp;

use crate::api::record_view::time;
use crate::policy::{DrainingNaming, NamingProgress};
use crate::telemetry::text::printable;

/// One line per former naming; empty if there is none.
pub(super) fn lines(progress: &NamingProgress) -> String {
    let mut lines: String = progress.namings.iter().map(line).collect();
    let others = progress.count.saturating_sub(progress.namings.len());
    if others > 0 {
        lines += &format!("{others} older former namings of API keys and homes are draining\n");
    }
    lines
}

fn line(naming: &DrainingNaming) -> String {
    let names = |names: &[String], all: &str, label: &str| -> Vec<String> {
        let shown =
            |name| if name == "*" { all.to_owned() } else { format!("{label}{}", printable(name)) };
        names.iter().map(String::as_str).map(shown).collect()
    };
    let mut subjects = names(&naming.operations, "unlisted routes", "");
    subjects.extend(names(&naming.tenants, "all tenants", "tenant "));
    subjects.extend(naming.raises_retention.then(|| "raised retention".to_owned()));
    let left = match naming.records {
        _ if naming.awaits_shards => {
            "its API keys are refused until every shard is available".to_owned()
        }
        Some(records) => remaining(records, naming.permanent_records, naming.expires_at_ms),
        None => "drains when its records have expired; see `oncegate cluster status`".to_owned(),
    };
    format!("former naming {} ({}): {left}\n", naming.id, subjects.join(", "))
}

/// The records that a former naming or a shard set still has.
pub(super) fn remaining(records: u64, permanent: u64, expires_at_ms: Option<u64>) -> String {
    let until = expires_at_ms.map(Timestamp::from_millis).map(time);
    let until = until.map_or_else(String::new, |until| format!(", draining until {until}"));
    let plural = if records == 1 { "" } else { "s" };
    match permanent {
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
            lines(&serde_json::from_value(progress).unwrap()),
            "former naming 3 (unlisted routes, pay\\nx): 2 records, draining until \
             1970-01-02T00:00:00.000Z; 1 indeterminate or kept forever\n\
             former naming 4 (tenant acme): drains when its records have expired; see `oncegate \
             cluster status`\n3 older former namings of API keys and homes are draining\n"
        );
        assert_eq!(lines(&NamingProgress::default()), "");
    }
}
