//! Reads `respond` and `wait`: when the gateway responds to a request and to its duplicates.

use protocol::Millis;

use super::lint::{Draft, UnknownText};
use crate::config::syntax::section::Section;

/// The default `wait` with early responses. A client that already has the response then gets a
/// replay, even if its retry overtakes the commit.
const EARLY_WAIT: Millis = Millis::from_secs(1);

/// When an operation's responses are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResponseTiming {
    /// Whether a successful response is sent while its completion commits.
    pub(crate) early: bool,
    /// How long a duplicate waits for the request in progress.
    pub(crate) wait: Millis,
}

impl ResponseTiming {
    /// `answer_within` and `draft` are `None` if they are invalid.
    pub(super) fn read(
        section: &Section<'_>,
        answer_within: Option<Millis>,
        draft: Option<&Draft>,
    ) -> Option<Self> {
        let early = early(section, draft);
        let wait = section.duration("wait", Millis::ZERO..=Millis::new(u64::MAX));
        let default = if early == Some(true) { EARLY_WAIT } else { Millis::ZERO };
        let wait = section.effective("wait", wait, default)?.value;
        if wait > answer_within? {
            let message = format!("{}: \"wait\" must not exceed \"answer_within\"", section.label);
            section.findings.error(&section.place("wait"), "out-of-range", message);
            return None;
        }
        Some(Self { early: early?, wait })
    }
}

/// Reads `respond`. An operation's `money` overrides an inherited value, but not an explicit one.
fn early(section: &Section<'_>, draft: Option<&Draft>) -> Option<bool> {
    let given = section.choice("respond", &[("durable", false), ("early", true)]);
    let respond = section.effective("respond", given, false)?;
    let is_money = section.flag("money").is_some_and(|money| money.value && money.own);
    let early = respond.value && (respond.own || !is_money);
    if early && draft?.on_unknown.value == UnknownText::Takeover {
        let message = format!(
            "{}: \"respond\" = \"early\" is not allowed with takeover, which would execute a \
             request again after its client has the response; set \"respond\" = \"durable\"",
            section.label
        );
        section.findings.error(&respond.at, "early-takeover", message);
        return None;
    }
    Some(early)
}
