//! Who may call an operation, and which callers share its keys.

use std::sync::Arc;

use super::lint;
use super::profile::WEBHOOK;
use crate::config::policy::reserved::{
    ANONYMOUS_CREDENTIAL, CALLER_PREFIX, PASSTHROUGH_PREFIX, SESSION_PREFIX,
};
use crate::config::syntax::section::Section;
use crate::config::{AuthSettings, Rotation};

/// How other settings refer to a part of a request or a response.
const FIELD_PREFIXES: [&str; 6] = ["json:", "header:", "cookie:", "query:", "form:", "path:"];

/// An operation's settings for callers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Callers {
    /// The tenant of requests without a credential.
    pub(crate) tenant: Option<Arc<str>>,
    /// Whether every request belongs to `tenant`. Webhook senders may sign each retry anew.
    pub(crate) ignores_credentials: bool,
    /// Whether `isolate = "tenant"` is explicit, which makes named callers share keys too.
    pub(crate) shares_keys: bool,
    /// Whether `isolate` is `"credential"`.
    pub(crate) isolates: bool,
    /// Whether a request must authenticate despite `tenant`, because of how it spells its path.
    pub(crate) needs_credential: bool,
}

/// How a caller was identified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    /// By an API key, a JWT, or a trusted proxy that names only the tenant.
    Verified,
    /// By a name from a trusted proxy or an auth endpoint.
    Named,
    /// By a passthrough credential that stays the same between retries.
    Stable,
    /// By a passthrough credential that may change between retries.
    Rotating,
    /// Not at all: the operation names the tenant.
    Anonymous,
}

impl Callers {
    pub(crate) fn read(section: &Section<'_>) -> Self {
        let tenant = tenant_name(section);
        Self {
            ignores_credentials: tenant.is_some() && section.is_text("profile", WEBHOOK),
            shares_keys: section.is_text("isolate", "tenant"),
            isolates: section.is_text("isolate", "credential"),
            needs_credential: false,
            tenant,
        }
    }

    /// Whether the API's users each have a key space without `isolate = "credential"`.
    pub(crate) fn have_own_keys(&self, auth: &AuthSettings) -> bool {
        let stable = auth.rotation().is_some_and(|it| it != Rotation::Rotating);
        !self.ignores_credentials && (stable || (auth.names_callers() && !self.shares_keys))
    }

    /// The tenant of anonymous callers, if the operation also has identified ones.
    pub(crate) fn anonymous_tenant(&self) -> Option<&str> {
        self.tenant.as_deref().filter(|_| !self.ignores_credentials)
    }
}

impl CallerKind {
    /// Classifies a credential name.
    pub(crate) fn of(credential: &str, auth: &AuthSettings, has_anonymous: bool) -> Self {
        let rotation = auth.rotation().filter(|_| credential.starts_with(PASSTHROUGH_PREFIX));
        match rotation {
            Some(Rotation::Rotating) => Self::Rotating,
            Some(Rotation::Mixed) if credential.starts_with(SESSION_PREFIX) => Self::Rotating,
            Some(_) => Self::Stable,
            None if auth.names_callers() && credential.starts_with(CALLER_PREFIX) => Self::Named,
            None if has_anonymous && credential == ANONYMOUS_CREDENTIAL => Self::Anonymous,
            None => Self::Verified,
        }
    }
}

/// Reads `tenant`, if present.
pub(crate) fn tenant_name(section: &Section<'_>) -> Option<Arc<str>> {
    let given = section.text("tenant")?;
    let name = given.value;
    if !lint::is_name(name) {
        section.wrong_value("tenant", &lint::name_rule());
    }

    let looks_like_field = FIELD_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    if looks_like_field && given.own {
        let message = format!(
            "\"tenant\" is a fixed name, so every caller belongs to the one tenant {name:?}; to \
             separate callers, list a member of the auth endpoint's response in \"caller\", or a \
             field of the request in \"scope_by\""
        );
        section.findings.warn(&given.at, "literal-tenant", message);
    }
    Some(name.into())
}
