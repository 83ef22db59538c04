//! Reads `on_unknown = "expire"`, and says which operations inherit it from `[defaults]`.

use super::profile::WEBHOOK;
use crate::config::Operation;
use crate::config::syntax::section::Section;

/// Whose unknown outcomes expire with the operation's retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// The setting has another value.
    #[default]
    Never,
    /// The operation does not inherit the setting, so each waits for a verdict.
    NotInherited,
    /// Those of HTTP clients, who give up long before the retention ends.
    Requests,
    /// Also those of workers, whose queue may deliver a message again at any time.
    RequestsAndWorkers,
}

impl Expiry {
    pub(super) fn read(section: &Section<'_>, operation: &Operation) -> Self {
        if !section.is_text("on_unknown", "expire") {
            return Self::Never;
        }
        let is_own = section.text("on_unknown").is_some_and(|text| text.own);
        let has_money = section.flag("money").is_some_and(|money| money.value);
        if has_money && is_own {
            let message = format!(
                "{}: \"on_unknown\" = \"expire\" would forget a payment that may have been made; \
                 remove it, or remove \"money\"",
                section.label
            );
            section.findings.error(&section.place("on_unknown"), "expire-with-money", message);
        }

        // A natural key and a webhook's event come again whenever their sender likes.
        let may_return = !operation.natural_key.is_empty() || section.is_text("profile", WEBHOOK);
        match operation.route {
            _ if has_money => Self::NotInherited,
            Some(_) if is_own => Self::RequestsAndWorkers,
            _ if may_return => Self::NotInherited,
            _ => Self::Requests,
        }
    }

    /// Whether it applies to the gateway and to middleware.
    pub(crate) fn covers_requests(self) -> bool {
        matches!(self, Self::Requests | Self::RequestsAndWorkers)
    }

    /// Whether the operation or `[defaults]` has the setting.
    pub(crate) fn is_set(self) -> bool {
        self != Self::Never
    }

    /// Whether it applies to the claims API.
    pub(crate) fn covers_workers(self) -> bool {
        self == Self::RequestsAndWorkers
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use http::Method;

    use super::*;
    use crate::config::Policy;

    const DEFAULTS: &str = "[defaults]\non_unknown = 'expire'\n";

    fn parse(text: &str) -> Result<Policy, Vec<&'static str>> {
        let parsed = Policy::parse(Path::new("policy.toml"), text);
        parsed
            .map(|(policy, _)| policy)
            .map_err(|refused| refused.findings.iter().map(|finding| finding.rule).collect())
    }

    #[test]
    fn only_ordinary_requests_inherit_it() {
        for (settings, expected) in [
            ("", Expiry::Requests),
            ("on_unknown = 'expire'", Expiry::RequestsAndWorkers),
            ("on_unknown = 'fail_closed'", Expiry::Never),
            ("money = true", Expiry::NotInherited),
            ("natural_key = ['/id']", Expiry::NotInherited),
            ("natural_key = ['/id']\non_unknown = 'expire'", Expiry::RequestsAndWorkers),
            ("profile = 'webhook'\ntenant = 'a'\nstore.500 = 'unknown'", Expiry::NotInherited),
        ] {
            let text = format!("{DEFAULTS}[[operation]]\nmatch = 'POST /a'\n{settings}");
            let policy = parse(&text).unwrap();
            assert_eq!(policy.matching(&Method::POST, "/a").settings.expiry, expected, "{text}");
            assert_eq!(policy.matching(&Method::POST, "/b").settings.expiry, Expiry::Requests);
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
