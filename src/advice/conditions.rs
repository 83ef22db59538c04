//! The sentences that the entries about callers share. Each text starts with a space.

use crate::config::{Policy, Rotation};

/// Follows a remedy whose lines could weaken another guarantee of the policy.
pub(super) const NO_SAFE_LINE: &str = " Under this policy, no line is certain to be safe, so see \
    docs/guides/first-policy.md before you change it.";

/// Applies to every line that admits callers.
pub(super) const FOR_LOGINS: &str = " If the route issues credentials, as a login does, set \
    max_snapshot = \"0B\" too.";

/// What must hold before guests, or callers with another credential, are admitted.
pub(super) fn for_new_callers(policy: &Policy) -> String {
    [" Guests' keys must be random.", for_changing_callers(policy), FOR_LOGINS].concat()
}

/// The warning for a policy under which a caller's kind is part of its record's name.
pub(super) fn for_changing_callers(policy: &Policy) -> &'static str {
    let has_api_keys = policy.tenants.iter().any(|tenant| !tenant.credentials.is_empty());
    let verifies =
        has_api_keys || policy.auth.jwt.is_some() || policy.auth.trusted_header.is_some();
    if verifies || policy.auth.rotation() != Some(Rotation::Rotating) {
        " A retry that has gained a credential, or has another kind, runs again, unless \
         \"rotating\" passthrough with one \"tenant\" admits both attempts."
    } else {
        ""
    }
}
