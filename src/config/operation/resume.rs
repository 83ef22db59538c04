//! Reads `on_unknown = "resume"`, and rejects the settings that it cannot be combined with.

use std::collections::BTreeSet;

use protocol::Millis;
use protocol::record::Retention;

use super::{DOWNSTREAM_RETENTION, RETENTION_MAX, downstream};
use crate::config::syntax::duration::duration_text;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Policy};
use crate::protocols::Protocol;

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
    pub(crate) journal: JournalDeclaration,
}

/// The values of `journal`. With either, a request runs only through a journal, in one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JournalDeclaration {
    /// Every version that can be deployed keeps the journal.
    Always,
    /// Code without it can still return, so resends have a prefix that only the library serves.
    Required,
}

/// The settings that only `on_unknown = "resume"` allows.
#[derive(Clone, Copy)]
pub(super) struct Options {
    resume_for: Option<Millis>,
    keeps_identity: bool,
    journal: Option<JournalDeclaration>,
}

impl OperationSettings {
    pub(crate) fn journal(&self) -> Option<JournalDeclaration> {
        Some(self.resume()?.journal)
    }

    /// Whether the settings describe gRPC calls, whose paths are `/package.Service/Method`.
    fn is_grpc(&self) -> bool {
        let is_name = |name: &str| name.starts_with(|first: char| first.is_ascii_uppercase());
        let names_method = |route: &str| match Vec::from_iter(route.split('/'))[..] {
            [_, service, method] => {
                let has_package = service.rsplit_once('.').is_some_and(|(_, name)| is_name(name));
                has_package && (is_name(method) || method.starts_with('{'))
            }
            _ => false,
        };
        self.reads_protobuf() || self.routes().any(|route| names_method(&route.to_string()))
    }

    /// For how long the cluster resends a request by itself, if it stores them.
    pub(crate) fn resume_for(&self) -> Option<Millis> {
        self.resume()?.resume_for.filter(|_| self.is_enforced())
    }
}

impl Policy {
    /// Whether any operation sets `resume_for`.
    pub(crate) fn stores_requests(&self) -> bool {
        self.listed().any(|it| it.resume().is_some_and(|it| it.resume_for.is_some()))
    }

    /// Says for each operation that resumes how long its providers must remember their keys.
    pub(crate) fn assumed_provider_periods(&self) -> Vec<String> {
        let note = |operation: &OperationSettings| {
            let period = match operation.resume()?.provider {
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
        let resuming = self.listed().filter(|it| it.resume().is_some() && it.is_enforced());
        resuming.map(|it| it.name.clone()).collect()
    }
}

/// Reads `resume_for`, `resume_auth` and `journal`.
pub(super) fn read_options(section: &Section<'_>) -> Options {
    let span = section.duration("resume_for", Millis::from_secs(1)..=RETENTION_MAX);
    let auth = section.choice("resume_auth", &[("each_attempt", false), ("first_attempt", true)]);
    let declarations =
        [("always", JournalDeclaration::Always), ("required", JournalDeclaration::Required)];
    let journal = section.choice("journal", &declarations);
    for (setting, is_set) in [("resume_for", span.is_some()), ("journal", journal.is_some())] {
        if is_set && !section.is_text("on_unknown", "resume") {
            section
                .wrong_value(setting, "belongs in an [[operation]] with on_unknown = \"resume\"");
        }
    }
    if auth.is_some() && !section.has("resume_for") {
        section.wrong_value("resume_auth", "has no effect without \"resume_for\"");
    }
    Options {
        resume_for: span.map(|span| span.value),
        keeps_identity: auth.is_some_and(|auth| auth.value),
        journal: journal.map(|journal| journal.value),
    }
}

/// Returns `None` unless the operation resumes. `operation` has all its other settings.
pub(super) fn read(
    section: &Section<'_>,
    operation: &OperationSettings,
    Options { resume_for, keeps_identity, journal }: Options,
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
    if operation.route.is_some() && operation.lacks_journal() {
        refuse(
            "resume-without-journal",
            "needs \"journal\", because a rollback or a second database could otherwise repeat an \
             effect. Set journal = \"always\", or \"required\" while code without the journal can \
             still return. Until then, nothing resumes and no response releases a key",
        );
    }
    if operation.stream {
        refuse(
            "resume-stream",
            "cannot send a request again once its client has part of a response; set \"stream\" = \
             false",
        );
    }
    check_protocol(section, operation, journal);
    let shortest = downstream(section)?.iter().map(|it| it.retention).min();
    Some(Resume {
        provider: shortest.unwrap_or(DOWNSTREAM_RETENTION),
        resume_for,
        keeps_identity,
        journal: journal?,
    })
}

fn check_protocol(
    section: &Section<'_>,
    operation: &OperationSettings,
    journal: Option<JournalDeclaration>,
) {
    let label = &section.label;
    if journal == Some(JournalDeclaration::Required) && operation.is_grpc() {
        let message = format!(
            "{label}: \"journal\" = \"required\" puts a prefix before the path, which no gRPC \
             server accepts; declare \"always\""
        );
        section.findings.error(&section.place("journal"), "journal-grpc", message);
    }
    if operation.protocol() != Protocol::Http {
        let message = format!(
            "{label}: this route serves many actions, and \"resume\" sends each of them again \
             after a crash, so one without a journal can run twice; give the action that keeps a \
             journal a route of its own"
        );
        section.findings.warn(&section.place("on_unknown"), "resume-shared-route", message);
    }
}
