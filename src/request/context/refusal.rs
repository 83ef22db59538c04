//! The error for a request whose context differs from that of its key.

use super::{Context, Label, Part};
use crate::problem::{Code, OTHER_CONTEXT, OTHER_CREDENTIAL, Problem};
use crate::telemetry::log_limit::LogLimit;

/// How many differences an error lists.
const LISTED_MAX: usize = 8;

/// The entries in which a request's context differs from a stored one. There is at least one.
pub(crate) struct Differences {
    pub(super) context: Context,
    pub(super) labels: Vec<Label>,
    pub(super) are_only_credentials: bool,
}

impl Differences {
    /// Stands for a stored context that this release cannot read.
    pub(super) fn unreadable(context: Context) -> Self {
        Self { context, labels: vec![(Part::Rest, Vec::new())], are_only_credentials: false }
    }

    /// Whether only credentials, cookies or a guest's other headers differ, and no account, action,
    /// host or subject does.
    pub(crate) fn are_only_credentials(&self) -> bool {
        self.are_only_credentials
    }

    /// The `key-reused` error. The request may be a retry, so it may have been executed. `route`
    /// names it in the log.
    pub(crate) fn report(self, route: impl FnOnce() -> Option<String>) -> Problem {
        static LOG: LogLimit = LogLimit::new();
        let Self { context, labels, .. } = self;

        // An entry that has a name explains the most.
        let named = labels.iter().find(|label| context.setting_name(label).is_some());
        let first = named.unwrap_or(&labels[0]);
        let (difference, remedy) = context.explain(first);
        if LOG.allows() {
            tracing::warn!(
                operation = route(),
                "a key was refused because its request differs in {difference}; {remedy}"
            );
        }

        let detail = format!(
            "this key was already used with a request that differs in {difference}, and that \
             request may have been executed; check its outcome before using a new key. In the \
             idempotency policy, {remedy}"
        );
        let is_credential = matches!(
            first.0,
            Part::Subject | Part::Credential | Part::SessionCookie | Part::ListedCookie
        );
        let cause = if is_credential { OTHER_CREDENTIAL } else { OTHER_CONTEXT };
        let names = labels.iter().filter_map(|label| context.setting_name(label));
        let problem = Problem::new(Code::KeyReused, detail).caused_by(cause).may_have_executed();
        problem.member("context", Vec::from_iter(names.take(LISTED_MAX)))
    }
}

impl Context {
    /// The entry as a policy names it, if its name is known.
    fn setting_name(&self, label @ (part, stored_name): &Label) -> Option<String> {
        let in_table = || str::from_utf8(stored_name).ok().filter(|it| !it.starts_with('\0'));
        match part {
            Part::Subject => Some("subject".to_owned()),
            Part::Host => Some("host".to_owned()),
            Part::DryRun | Part::Account | Part::Credential => {
                Some(format!("header:{}", in_table()?))
            }
            Part::OtherHeader => Some(format!("header:{}", self.names.get(label)?)),
            Part::SessionCookie | Part::OtherCookie | Part::ListedCookie => {
                Some(format!("cookie:{}", self.names.get(label)?.escape_default()))
            }
            Part::AllCookies | Part::Rest => None,
        }
    }

    /// What differs, and what the operator can do about it.
    fn explain(&self, label: &Label) -> (String, String) {
        let kind = if label.0.is_cookie() { "cookie" } else { "header" };
        let (difference, name) = match self.setting_name(label) {
            Some(name) => (format!("its {}", name.replacen(':', " ", 1)), name),
            None => (format!("a {kind}"), format!("{kind}:NAME")),
        };

        let scope_by = format!("scope_by = [\"{name}\"] gives such a request keys of its own");
        let ignore = format!("fingerprint.ignore = [\"{name}\"] accepts it as a retry");
        let remedy = match label.0 {
            Part::Subject => {
                let remedy = "isolate = \"credential\" gives each user keys of their own, and \
                              isolate = \"tenant\" lets users share their responses";
                return ("its user".to_owned(), remedy.to_owned());
            }
            Part::DryRun => format!("if it selects an action, {scope_by}; if not, {ignore}"),
            Part::Host => format!("if the host selects an account, {scope_by}; if not, {ignore}"),
            Part::Account | Part::OtherHeader | Part::Rest => format!(
                "if the header selects an account, {scope_by}; if it is a credential, list it in \
                 \"from\"; if it changes nothing, {ignore}"
            ),
            Part::Credential => format!(
                "if the header identifies a caller, \"{name}\" in \"from\" gives such a request \
                 keys of its own, under [auth.forward] or, if no caller ever refreshes it, \
                 credentials = \"stable\"; if it identifies nobody, {ignore}"
            ),
            Part::SessionCookie | Part::OtherCookie | Part::ListedCookie | Part::AllCookies => {
                format!(
                    "if the cookie identifies a caller, \"{name}\" in \"from\" of [auth.forward] \
                     gives such a request keys of its own; if it identifies nobody, {ignore}"
                )
            }
        };
        (difference, remedy)
    }
}
