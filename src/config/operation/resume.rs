//! Reads `on_unknown = "resume"`, and rejects the settings that it cannot be combined with.

use std::collections::BTreeSet;

use protocol::Millis;
use protocol::record::Retention;

use super::{DOWNSTREAM_RETENTION, RETENTION_MAX, downstream};
use crate::config::syntax::duration::duration_text;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Policy};

/// The largest body of a request that is stored. Each renewal of its lease rewrites its record.
pub(crate) const STORED_BODY_MAX: usize = 256 << 10;

/// The settings of an operation whose handler keeps a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resume {
    /// How long the handler's providers remember their keys.
    pub(crate) provider: Millis,
    resume_for: Option<Millis>,
    /// Whether a stored request may finish after its token has expired.
    pub(crate) keeps_identity: bool,
}

impl OperationSettings {
    /// For how long the cluster resends a request by itself, if it stores them.
    pub(crate) fn resume_for(&self) -> Option<Millis> {
        self.resume?.resume_for.filter(|_| self.is_enforced())
    }
}

impl Policy {
    /// Whether any operation sets `resume_for`.
    pub(crate) fn stores_requests(&self) -> bool {
        self.listed().any(|it| it.resume.is_some_and(|it| it.resume_for.is_some()))
    }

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

/// Reads `resume_for` and `resume_auth`.
pub(super) fn read_storage(section: &Section<'_>) -> (Option<Millis>, bool) {
    let span = section.duration("resume_for", Millis::from_secs(1)..=RETENTION_MAX);
    let auth = section.choice("resume_auth", &[("each_attempt", false), ("first_attempt", true)]);
    if span.is_some() && !section.is_text("on_unknown", "resume") {
        let message = "belongs in an [[operation]] with on_unknown = \"resume\"";
        section.wrong_value("resume_for", message);
    }
    if auth.is_some() && !section.has("resume_for") {
        section.wrong_value("resume_auth", "has no effect without \"resume_for\"");
    }
    (span.map(|it| it.value), auth.is_some_and(|it| it.value))
}

/// Returns `None` unless the operation resumes. `operation` has all its other settings.
pub(super) fn read(
    section: &Section<'_>,
    operation: &OperationSettings,
    (resume_for, keeps_identity): (Option<Millis>, bool),
) -> Option<Resume> {
    if !section.is_text("on_unknown", "resume") {
        return None;
    }
    match (resume_for, operation.retention) {
        (Some(span), Retention::For(retention)) if span > retention => {
            let message = format!("must not exceed \"retention\" ({})", duration_text(retention));
            section.wrong_value("resume_for", &message);
        }
        _ => {}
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
    Some(Resume { provider: shortest.unwrap_or(DOWNSTREAM_RETENTION), resume_for, keeps_identity })
}
