//! Reads `on_unknown`, and says which operations inherit `"expire"` from `[defaults]`.

use protocol::Millis;
use protocol::record::OnUnknown;

use super::lint::{Draft, UnknownText};
use super::profile::WEBHOOK;
use super::resume::Resume;
use crate::config::syntax::section::Section;
use crate::config::{KeyForwarding, OperationSettings};

/// What follows an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnknownRule {
    /// The key waits for a verdict.
    FailClosed,
    /// A retry executes again; see [`OnUnknown::Takeover`].
    Takeover { downstream_retention: Millis, by_client_key: bool },
    /// The request continues from its journal.
    Resume(Resume),
    /// A stored policy has `"resume"` without `journal`. Its handler's steps then run unrecorded,
    /// so neither a response nor a lookup shows that none of them has had an effect.
    ResumeWithoutJournal,
    /// The key expires with its retention, long after an HTTP client has given up. A worker's queue
    /// may deliver a message again at any time, so its keys expire only on request.
    Expire { includes_workers: bool },
}

impl UnknownRule {
    /// Returns any variant but [`Self::Resume`], which needs the operation's other settings.
    pub(super) fn read(
        section: &Section<'_>,
        draft: &Draft,
        key: KeyForwarding,
        is_listed: bool,
    ) -> Self {
        // `money` makes the draft fail closed, but an inherited "resume" still lacks its journal.
        if section.is_text("on_unknown", "resume") && !section.has("journal") {
            return Self::ResumeWithoutJournal;
        }
        match draft.on_unknown.value {
            UnknownText::FailClosed | UnknownText::Resume => Self::FailClosed,
            UnknownText::Takeover => Self::Takeover {
                downstream_retention: draft.downstream_retention(),
                by_client_key: !draft.derived_key || key == KeyForwarding::Scoped,
            },
            UnknownText::Expire => Self::expiring(section, draft, is_listed),
        }
    }

    fn expiring(section: &Section<'_>, draft: &Draft, is_listed: bool) -> Self {
        let is_own = draft.on_unknown.own;
        if draft.money && is_own {
            let message = format!(
                "{}: \"on_unknown\" = \"expire\" would forget a payment that may have been made; \
                 remove it, or remove \"money\"",
                section.label
            );
            section.findings.error(&section.place("on_unknown"), "expire-with-money", message);
        }

        // A natural key and a webhook's event come again whenever their sender likes.
        let may_return = draft.natural || section.is_text("profile", WEBHOOK);
        let includes_workers = is_listed && is_own;
        if draft.money || (may_return && !includes_workers) {
            Self::FailClosed
        } else {
            Self::Expire { includes_workers }
        }
    }

    /// What a record stores. A claim has its journal and its expiry in other fields.
    pub(crate) fn stored(self) -> OnUnknown {
        match self {
            Self::Takeover { downstream_retention, by_client_key } => {
                OnUnknown::Takeover { downstream_retention, by_client_key }
            }
            Self::FailClosed
            | Self::Resume(_)
            | Self::ResumeWithoutJournal
            | Self::Expire { .. } => OnUnknown::FailClosed,
        }
    }

    /// Whether unknown outcomes of the gateway and of middleware expire.
    pub(crate) fn expires_requests(self) -> bool {
        matches!(self, Self::Expire { .. })
    }

    /// Whether those of the claims API expire.
    pub(crate) fn expires_workers(self) -> bool {
        self == Self::Expire { includes_workers: true }
    }
}

impl OperationSettings {
    pub(crate) fn resume(&self) -> Option<Resume> {
        match self.on_unknown {
            UnknownRule::Resume(resume) => Some(resume),
            _ => None,
        }
    }

    pub(crate) fn lacks_journal(&self) -> bool {
        self.on_unknown == UnknownRule::ResumeWithoutJournal
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use http::Method;

    use super::*;
    use crate::config::Policy;

    const DEFAULTS: &str = "[defaults]\non_unknown = 'expire'\n";
    const REQUESTS: UnknownRule = UnknownRule::Expire { includes_workers: false };
    const ALL: UnknownRule = UnknownRule::Expire { includes_workers: true };

    fn parse(text: &str) -> Result<Policy, Vec<&'static str>> {
        let parsed = Policy::parse(Path::new("policy.toml"), text);
        parsed
            .map(|(policy, _)| policy)
            .map_err(|refused| refused.findings.iter().map(|finding| finding.rule).collect())
    }

    #[test]
    fn only_ordinary_requests_inherit_it() {
        for (settings, expected) in [
            ("", REQUESTS),
            ("on_unknown = 'expire'", ALL),
            ("on_unknown = 'fail_closed'", UnknownRule::FailClosed),
            ("money = true", UnknownRule::FailClosed),
            ("natural_key = ['/id']", UnknownRule::FailClosed),
            ("natural_key = ['/id']\non_unknown = 'expire'", ALL),
            ("profile = 'webhook'\ntenant = 'a'\nstore.500 = 'unknown'", UnknownRule::FailClosed),
        ] {
            let text = format!("{DEFAULTS}[[operation]]\nmatch = 'POST /a'\n{settings}");
            let policy = parse(&text).unwrap();
            assert_eq!(
                policy.matching(&Method::POST, "/a").settings.on_unknown,
                expected,
                "{text}"
            );
            assert_eq!(policy.matching(&Method::POST, "/b").settings.on_unknown, REQUESTS);
        }
    }

    #[test]
    fn money_refuses_it() {
        let operation = "[[operation]]\nmatch = 'POST /a'\non_unknown = 'expire'\n";
        for text in [
            format!("{DEFAULTS}money = true"),
            format!("{operation}money = true"),
            format!("[defaults]\nmoney = true\n{operation}"),
        ] {
            assert_eq!(parse(&text).err(), Some(vec!["expire-with-money"]), "{text}");
        }
    }
}
