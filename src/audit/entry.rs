//! An entry of the audit log and its stored form, which is JSON.

use std::fmt::Display;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster::meta::{ShardSet, Survive};
use cluster::{Certainty, Client, SubmitError};
use protocol::RecordName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::problem::Code;

/// The version of the stored form. Adding a field does not change it.
const VERSION: u32 = 1;

/// The maximum length of a reason in characters. Reasons are also stored in a record's history.
const REASON_MAX: usize = 500;

/// Other text is cut at this many bytes, and a longer record name is omitted.
const TEXT_MAX: usize = 500;
const NAME_MAX: usize = 2048;

/// An action of an admin or of the reconciler.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = AuditAction)]
pub(crate) struct Entry {
    /// Who acted.
    pub(crate) by: String,
    /// Such as `record.resolve`.
    pub(crate) action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<String>,
    /// The record's ID, unless the record must stay in its region.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) record: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log_id: Option<String>,
    /// Depends on the action.
    #[schema(value_type = Object)]
    pub(crate) details: Map<String, Value>,
    pub(crate) outcome: AuditOutcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

/// Whether an action took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuditOutcome {
    Succeeded,
    Failed,
    #[default]
    Unknown,
}

/// How an action ended.
#[derive(Debug)]
pub(crate) struct Ending {
    outcome: AuditOutcome,
    error: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored<E> {
    version: u32,
    #[serde(flatten)]
    entry: E,
}

impl AuditOutcome {
    /// The outcome of an admin request that got this error.
    pub(crate) fn of(code: Code) -> Self {
        let is_refusal = code.status().is_client_error() || code == Code::ConfigMismatch;
        if is_refusal { Self::Failed } else { Self::Unknown }
    }
}

impl Ending {
    pub(crate) const SUCCEEDED: Self = Self { outcome: AuditOutcome::Succeeded, error: None };

    /// The action did not and will not take effect.
    pub(crate) fn failed(error: impl Display) -> Self {
        Self { outcome: AuditOutcome::Failed, error: Some(error.to_string()) }
    }

    /// The action may have taken effect, in whole or in part.
    pub(crate) fn unknown(error: impl Display) -> Self {
        Self { outcome: AuditOutcome::Unknown, error: Some(error.to_string()) }
    }

    /// The ending of an action that is a single submission.
    pub(crate) fn of_error(error: &SubmitError) -> Self {
        match error.certainty() {
            Certainty::Definite => Self::failed(error),
            Certainty::Indefinite => Self::unknown(error),
        }
    }

    /// The ending that an error response of the admin API stands for.
    pub(crate) fn of_problem(code: Code, detail: &str) -> Self {
        Self { outcome: AuditOutcome::of(code), error: Some(detail.to_owned()) }
    }
}

/// Trims and validates a reason. The error is the rule, in words that follow the field's name.
pub(crate) fn check_reason(reason: &str) -> Result<&str, String> {
    let reason = reason.trim();
    if !(1..=REASON_MAX).contains(&reason.chars().count()) || reason.contains(char::is_control) {
        return Err(format!("must be 1 to {REASON_MAX} characters of text in one line"));
    }
    Ok(reason)
}

impl Entry {
    /// `reason` must have been [checked](check_reason).
    pub(crate) fn new(action: &str, by: &str, reason: Option<&str>) -> Self {
        let (action, reason) = (action.to_owned(), reason.map(str::to_owned));
        Self { action, by: clip(by), reason, ..Self::default() }
    }

    /// Identifies a user of the identity provider, whose name may be shared or change.
    pub(crate) fn user_id(self, id: Option<&str>) -> Self {
        self.detail("user_id", id)
    }

    pub(crate) fn tenant(self, tenant: &str) -> Self {
        Self { tenant: Some(clip(tenant)), ..self }
    }

    /// Names a record by its stored name, which has no plaintext key if key digests are on.
    pub(crate) fn record(
        self,
        client: Option<&Client>,
        stored: &RecordName,
        operation: &str,
    ) -> Self {
        // The metadata group spans regions.
        let confines =
            |set: &ShardSet| set.survive == Survive::Zone && set.name.as_deref() == stored.home();
        let is_confined = client.is_some_and(|client| client.shard_sets().iter().any(confines));
        let name = Some(stored.as_bytes()).filter(|name| !is_confined && name.len() <= NAME_MAX);
        Self {
            tenant: stored.tenant().map(clip),
            operation: (!operation.is_empty()).then(|| clip(operation)),
            record: name.map(|name| URL_SAFE_NO_PAD.encode(name)),
            log_id: Some(stored.log_id()),
            ..self
        }
    }

    /// Adds a detail unless it is null. It must hold no response, reference or credential.
    pub(crate) fn detail(mut self, name: &str, value: impl Into<Value>) -> Self {
        let value = match value.into() {
            Value::Null => return self,
            Value::String(text) => clip(&text).into(),
            value => value,
        };
        self.details.insert(name.to_owned(), value);
        self
    }

    pub(super) fn end(&mut self, ending: Ending) {
        (self.outcome, self.error) = (ending.outcome, ending.error.as_deref().map(clip));
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Stored { version: VERSION, entry: self })
            .expect("JSON values serialize")
    }

    /// An entry that this release cannot read is still listed.
    pub(crate) fn decode(stored: &[u8]) -> Self {
        match serde_json::from_slice(stored) {
            Ok(Stored { version: VERSION, entry }) => entry,
            _ => Self::new("unreadable", "", None),
        }
    }
}

fn clip(text: &str) -> String {
    let end = text.floor_char_boundary(TEXT_MAX);
    if end == text.len() { text.to_owned() } else { format!("{}…", &text[..end]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let mut entry = Entry::new("record.erase", "ops", Some("request 17")).tenant("a");
        entry = entry.detail("records", 2).detail("absent", None::<u64>);
        entry.end(Ending::failed("no"));
        let stored = concat!(
            r#"{"version":1,"by":"ops","action":"record.erase","reason":"request 17","#,
            r#""tenant":"a","details":{"records":2},"outcome":"failed","error":"no"}"#
        );
        assert_eq!(entry.encode(), stored.as_bytes());
        let extended = stored.replace("\"by\"", "\"new\":1,\"by\"");
        assert_eq!(Entry::decode(extended.as_bytes()).encode(), stored.as_bytes());
        assert_eq!(Entry::decode(stored.replace(":1,", ":2,").as_bytes()).action, "unreadable");
    }

    #[test]
    fn long_text_is_cut() {
        let long = "€".repeat(100_000);
        let mut entry = Entry::new("a", &long, None).tenant(&long).detail("home", long.as_str());
        entry.end(Ending::unknown(&long));
        assert!(entry.encode().len() < 5 * TEXT_MAX);
    }
}
