//! Which identities a policy can produce. A record imported for any other would be unreachable.

use crate::auth::token::is_subject;
use crate::config::policy::reserved::{
    ABSENT_CREDENTIAL, ANONYMOUS_CREDENTIAL, CALLER_PREFIX, JWT_PREFIX, PASSTHROUGH_PREFIX,
    SESSION_PREFIX, TRUSTED_CREDENTIAL,
};
use crate::config::{
    AuthSettings, CallerKind, ForwardTenant, Policy, Rotation, RouteMatch, is_name,
};

/// Whether an authentication method has this fixed `tenant`.
pub(super) fn is_fixed(auth: &AuthSettings, tenant: &str) -> bool {
    let forwarded = auth.forward.as_ref().map(|forward| &forward.tenant);
    auth.jwt_tenant().map(|tenant| &**tenant) == Some(tenant)
        || auth.passthrough.as_ref().is_some_and(|it| &*it.tenant == tenant)
        || matches!(forwarded, Some(ForwardTenant::Fixed(fixed)) if &**fixed == tenant)
}

/// Whether a caller of the operation can belong to `tenant`.
pub(crate) fn may_belong(policy: &Policy, matched: &RouteMatch<'_>, tenant: &str) -> bool {
    (policy.accepts_unlisted_tenants() && is_name(tenant))
        || is_fixed(&policy.auth, tenant)
        || matched.settings.callers.tenant.as_deref() == Some(tenant)
        || policy.tenant(tenant).is_some()
}

/// Whether a caller of `tenant` can have a credential of this name.
pub(crate) fn may_prove(
    policy: &Policy,
    matched: &RouteMatch<'_>,
    tenant: &str,
    credential: &str,
) -> bool {
    let after = |prefix: &str| credential.strip_prefix(prefix).unwrap_or_default();
    match matched.caller_kind(credential) {
        CallerKind::Anonymous => true,
        CallerKind::Rotating if credential == ABSENT_CREDENTIAL => true,
        CallerKind::Named => is_subject(after(CALLER_PREFIX)),
        CallerKind::Stable | CallerKind::Rotating => {
            let is_session = policy.auth.rotation() == Some(Rotation::Mixed)
                && credential.starts_with(SESSION_PREFIX);
            let digest = after(if is_session { SESSION_PREFIX } else { PASSTHROUGH_PREFIX });
            digest.len() == 32 && digest.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        }
        CallerKind::Verified => {
            let mut api_keys = policy.tenant(tenant).into_iter().flat_map(|it| &it.credentials);
            // Middleware names the users of an application that has a claims credential.
            let has_middleware = api_keys.clone().any(|it| it.claims);
            (has_middleware && is_subject(after(CALLER_PREFIX)))
                || (!after(JWT_PREFIX).is_empty() && policy.auth.jwt.is_some())
                || (credential == TRUSTED_CREDENTIAL && policy.auth.trusted_header.is_some())
                || api_keys.any(|it| it.name == credential)
        }
    }
}

/// Whether any caller of `tenant` can replay a record that belongs to no credential.
pub(crate) fn shares_records(policy: &Policy, matched: &RouteMatch<'_>, tenant: &str) -> bool {
    let (auth, callers) = (&policy.auth, &matched.settings.callers);
    let separates = auth.passthrough.is_some()
        || (auth.names_callers() && !callers.shares_keys)
        || callers.tenant.is_some();
    !separates
        || callers.ignores_credentials
        || policy.auth.jwt.is_some()
        || (policy.auth.trusted_header.is_some() && auth.trusted_caller().is_none())
        || policy.tenant(tenant).is_some_and(|tenant| !tenant.credentials.is_empty())
}

/// Whether other, unverified callers share this credential's key space. Only the fingerprint keeps
/// them from its responses.
pub(crate) fn shares_with_unverified(
    policy: &Policy,
    matched: &RouteMatch<'_>,
    tenant: &str,
    credential: &str,
) -> bool {
    let callers = &matched.settings.callers;
    let passthrough = policy.auth.passthrough.as_ref().map(|it| &*it.tenant);
    let shares = |of_tenant: Option<&str>, other: &str| {
        of_tenant == Some(tenant)
            && other != credential
            && matched.key_space(other) == matched.key_space(credential)
    };
    !callers.ignores_credentials
        && (shares(passthrough, SESSION_PREFIX)
            || shares(callers.anonymous_tenant(), ANONYMOUS_CREDENTIAL))
}

/// Whether only a matching fingerprint entitles this caller to a stored response. A record that was
/// imported without its request may be another caller's.
pub(crate) fn requires_match(
    policy: &Policy,
    matched: &RouteMatch<'_>,
    tenant: &str,
    credential: &str,
) -> bool {
    match matched.caller_kind(credential) {
        CallerKind::Rotating => true,
        _ => {
            matched.binding(credential).is_some()
                && matched.key_space(credential).is_none()
                && shares_records(policy, matched, tenant)
        }
    }
}

/// Whether some HTTP callers of `tenant` would miss a record that belongs to no credential.
pub(crate) fn separates_callers(policy: &Policy, matched: &RouteMatch<'_>, tenant: &str) -> bool {
    let (auth, callers) = (&policy.auth, &matched.settings.callers);
    let separates = auth.passthrough.as_ref().is_some_and(|it| &*it.tenant == tenant)
        || (auth.names_callers() && !callers.shares_keys)
        || callers.anonymous_tenant() == Some(tenant);
    separates && !callers.ignores_credentials
}

/// Whether requests of `tenant` can come only through middleware or the claims API.
pub(crate) fn has_no_gateway_callers(policy: &Policy, tenant: &str) -> bool {
    let keys = policy.tenant(tenant).map_or(&[][..], |it| &it.credentials);
    let has_other_method = policy.auth.jwt.is_some()
        || policy.auth.trusted_header.is_some()
        || policy.auth.delegates();
    !has_other_method && !keys.is_empty() && keys.iter().all(|key| !key.gateway)
}
