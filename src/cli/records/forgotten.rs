//! Tells a row whose record an earlier run has forgotten from one that never matched a record.
//!
//! A forgotten record leaves no history, so only the audit log shows the difference.

use std::collections::HashSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::RecordName;
use serde_json::Value;

use super::decisions::Decision;
use super::session::Session;
use crate::api::responses::AuditEntry;
use crate::audit::{AuditOutcome, Entry};
use crate::cli::response::{Page, Refusal, decode};

/// The ways in which a row and an audit entry can name the same record.
#[derive(PartialEq, Eq, Hash)]
enum Name {
    Record(String),
    LogId(String),
    Key { tenant: String, operation: String, key: String },
}

/// The records that operators have forgotten, each with its fence.
pub(super) struct ForgottenRecords(HashSet<(Name, Option<u64>)>);

impl ForgottenRecords {
    pub(super) async fn read(mut session: Session<'_>) -> Result<Self, String> {
        let mut forgotten = Self(HashSet::new());
        let mut after = None;
        loop {
            let mut query = vec![("action", "record.forget".into()), ("limit", "1000".into())];
            query.extend(after.map(|cursor| ("after", cursor)));
            let (_, response) = session.get("/v1/admin/audit", &query).await?;
            let Ok(Page { entries, next }) = decode(&response) else {
                return Err(format!(
                    "cannot read the audit log: {}",
                    Refusal::of(&response).detail
                ));
            };

            for AuditEntry { entry, .. } in entries.iter().flat_map(decode) {
                forgotten.add(entry);
            }
            after = next;
            if after.is_none() {
                return Ok(forgotten);
            }
        }
    }

    fn add(&mut self, entry: Entry) {
        if entry.outcome != AuditOutcome::Succeeded {
            return;
        }
        let fence = entry.details.get("fence").and_then(Value::as_u64);
        let parts = entry.record.as_deref().and_then(|id| record_name(id)?.parts());
        let by_key = parts.zip(entry.operation).map(|((scope, key), operation)| Name::Key {
            tenant: scope.tenant,
            operation,
            key,
        });
        let names = [entry.record.map(Name::Record), entry.log_id.map(Name::LogId), by_key];
        self.0.extend(names.into_iter().flatten().map(|name| (name, fence)));
    }

    pub(super) fn contains(&self, row: &Decision) -> bool {
        let has = |name| self.0.contains(&(name, row.fence));
        match &row.record {
            Some(id) => {
                has(Name::Record(id.clone()))
                    || record_name(id).is_some_and(|name| has(Name::LogId(name.log_id())))
            }
            None => has(Name::Key {
                tenant: row.tenant.clone().unwrap_or_default(),
                operation: row.operation.clone().unwrap_or_default(),
                key: row.key.clone().unwrap_or_default(),
            }),
        }
    }
}

fn record_name(id: &str) -> Option<RecordName> {
    URL_SAFE_NO_PAD.decode(id).ok().map(RecordName::from_bytes)
}
