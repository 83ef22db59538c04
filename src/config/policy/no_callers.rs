//! Warns about a policy under which no request with a key can succeed.

use std::path::Path;

use crate::config::{Diagnostic, Mode, Policy, Protect, Severity};

impl Policy {
    /// A warning if the policy protects routes, but can identify no caller of any of them.
    pub(crate) fn no_callers_warning(&self, file: &Path) -> Option<Diagnostic> {
        let has_callers = self.auth.jwt.is_some()
            || self.auth.trusted_header.is_some()
            || self.auth.delegates()
            || self.tenants.iter().any(|tenant| !tenant.credentials.is_empty())
            || self.with_unlisted().any(|operation| operation.callers.tenant.is_some());
        let protects_routes = self.listed().any(|operation| operation.is_enforced())
            || (self.protect == Protect::Keyed && self.defaults().mode == Mode::Enforce);
        if has_callers || !protects_routes {
            return None;
        }
        let message = "the policy identifies no caller, so every request with a key gets 401; add \
                       [auth.passthrough] to leave authentication to your API, another \
                       [auth] method, or a [[tenant]] with \"credentials\"";
        let finding = Diagnostic::of_file(file, "no-callers", message);
        Some(Diagnostic { severity: Severity::Warning, ..finding })
    }
}
