//! Reads `on_unknown = "resume"`, and rejects the settings that it cannot be combined with.

use std::collections::BTreeSet;

use protocol::Millis;

use super::{DOWNSTREAM_RETENTION, downstream};
use crate::config::syntax::duration::duration_text;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Policy};

/// The settings of an operation whose handler keeps a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resume {
    /// How long the handler's providers remember their keys.
    pub(crate) provider: Millis,
}

impl Policy {
    /// Says for each operation that resumes how long its providers must remember their keys.
    pub(crate) fn assumed_provider_periods(&self) -> Vec<String> {
        let note = |operation: &OperationSettings| {
            let period = match operation.resume?.provider {
                DOWNSTREAM_RETENTION => "24h".to_owned(),
                period => duration_text(period),
            };
            Some(format!(
                "{:?} assumes that its providers remember idempotency keys for {period}; if one \
                 forgets sooner, set its period, as in downstream = [{{ retention = \"6h\" }}] for \
                 PayPal Orders",
                operation.name
            ))
        };
        self.listed().filter_map(note).collect()
    }

    /// The names of the enforced operations that resume.
    pub(crate) fn resuming(&self) -> BTreeSet<String> {
        let resuming = self.listed().filter(|it| it.resume.is_some() && it.is_enforced());
        resuming.map(|it| it.name.clone()).collect()
    }
}

/// Returns `None` unless the operation resumes. `operation` has all its other settings.
pub(super) fn read(section: &Section<'_>, operation: &OperationSettings) -> Option<Resume> {
    if !section.is_text("on_unknown", "resume") {
        return None;
    }
    let refuse = |rule, reason: &str| {
        let message = format!("{}: \"on_unknown\" = \"resume\" {reason}", section.label);
        section.findings.error(&section.place("on_unknown"), rule, message);
    };
    if operation.route.is_none() {
        refuse(
            "resume-in-defaults",
            "would run every handler without a journal twice; set it in each [[operation]] whose \
             handler keeps one",
        );
    }
    if operation.stream {
        refuse(
            "resume-stream",
            "cannot send a request again once its client has part of a response; set \"stream\" = \
             false",
        );
    }
    let shortest = downstream(section)?.iter().map(|it| it.retention).min();
    Some(Resume { provider: shortest.unwrap_or(DOWNSTREAM_RETENTION) })
}
