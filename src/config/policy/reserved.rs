//! Credential names that a policy may not use.

/// The prefix of credential names derived from a JWT subject.
pub(crate) const JWT_PREFIX: &str = "jwt:";

/// The credential name of all callers authenticated by a trusted gateway.
pub(crate) const TRUSTED_CREDENTIAL: &str = "trusted-header";

/// The prefix of callers that a trusted proxy or an auth endpoint names.
pub(crate) const CALLER_PREFIX: &str = "caller:";

/// The prefix of the digest of a passthrough credential.
pub(crate) const PASSTHROUGH_PREFIX: &str = "passthrough:";

/// Replaces [`PASSTHROUGH_PREFIX`] for callers that have only cookies, in the `"mixed"` mode.
pub(crate) const SESSION_PREFIX: &str = "passthrough:cookie:";

/// The caller of a request in which `"rotating"` passthrough finds no credential. It shares its
/// keys with those that have one, so a retry that has gained a cookie does not run again.
pub(crate) const ABSENT_CREDENTIAL: &str = "passthrough:none";

/// The key space of all rotating credentials under `isolate = "credential"` or `"mixed"`.
pub(crate) const ROTATING_CREDENTIAL: &str = "passthrough:*";

/// The credential name of requests whose tenant is named by the operation.
pub(crate) const ANONYMOUS_CREDENTIAL: &str = "anonymous";

/// Whether the name is reserved for JWT or trusted header callers.
pub(crate) fn is_reserved(credential: &str) -> bool {
    credential == TRUSTED_CREDENTIAL || credential.starts_with(JWT_PREFIX)
}

/// Whether the credential names one user, who may refresh any token.
pub(crate) fn is_user(credential: &str) -> bool {
    [JWT_PREFIX, CALLER_PREFIX].iter().any(|prefix| credential.starts_with(prefix))
}
