//! Checks `[auth]` against the tenants and operations of a policy.

use cluster::Quota;
use http::HeaderName;
use http::header::AUTHORIZATION;

use super::settings::{ForwardTenant, Passthrough};
use crate::config::operation::callers::CallerKind;
use crate::config::syntax::section::Section;
use crate::config::{
    CredentialSource, Field, Isolate, OperationSettings, Policy, Protect, Rotation,
};

pub(in crate::config) fn check(root: &Section<'_>, policy: &Policy) {
    unnamed_users(root, policy);
    shared_named_callers(root, policy);
    changing_credentials(root, policy);
    guests_beside_passthrough(root, policy);
    guests_beside_forward_auth(root, policy);
    api_keys_beside_passthrough(root, policy);
    resumed_callers(root, policy);
    tenants(root, policy);
    reserved_credentials(root, policy);
    stored_credentials(root, policy);
    let auth = &policy.auth;
    let mut operations = policy.with_unlisted();
    if let Some(name) = auth.trusted_caller()
        && operations.any(|it| it.headers.contains(name) || it.scopes_by_header(name))
    {
        let message = format!("\"caller_header\" ({name}) cannot be a key or \"scope_by\" header");
        root.findings.error(&root.place("auth"), "forbidden-header", message);
    }
    let vouches =
        |it: &OperationSettings| it.forward.tenant_header.is_some() || !it.forward.authorization;
    let is_open =
        |it: &OperationSettings| auth.passthrough.is_some() || it.callers.tenant.is_some();
    if let Some(operation) = policy.with_unlisted().find(|it| vouches(it) && is_open(it)) {
        let message = format!(
            "{} accepts unverified callers, so the API must authenticate them: it needs their \
             Authorization header, and must not trust \"forward.tenant_header\"",
            label(operation)
        );
        root.findings.warn(&root.place("auth"), "unverified-forward", message);
    }
}

/// Warns that a refreshed token names another caller, who cannot resume the request.
fn resumed_callers(root: &Section<'_>, policy: &Policy) {
    if policy.auth.rotation().is_none_or(|it| it == Rotation::Stable) {
        return;
    }
    for operation in authenticated(policy).filter(|it| it.resume().is_some()) {
        let message = format!(
            "{}: a retry with a refreshed credential counts as another caller, and cannot resume \
             the request; identify callers with [auth.forward] or [auth.jwt]",
            label(operation)
        );
        root.findings.warn(&root.place("auth"), "resume-changing-credentials", message);
    }
}

fn label(operation: &OperationSettings) -> String {
    match operation.name.as_str() {
        "" => "[defaults]".to_owned(),
        name => format!("operation \"{name}\""),
    }
}

/// Rejects settings that would copy a credential into records, which every admin can read.
fn stored_credentials(root: &Section<'_>, policy: &Policy) {
    let auth = &policy.auth;
    let secret = policy.auth.trusted_header.as_ref().and_then(|it| it.secret.as_ref());
    let is_configured = |name: &&HeaderName| {
        auth.delegated_sources().contains(&CredentialSource::Header(name.to_string()))
            || auth.api_key_header.as_ref() == Some(*name)
    };
    // Older policies may have the default API key header in record names, and must keep loading.
    let is_credential = |name: &&HeaderName| {
        is_configured(name)
            || *name == auth.api_key_header()
            || secret.is_some_and(|secret| secret.header == **name)
    };
    for operation in policy.with_unlisted() {
        let references = operation.references.iter().filter_map(|it| it.field.field());
        for (setting, name) in [
            ("headers", operation.headers.iter().find(is_configured)),
            (
                "scope_by",
                operation.scope_by.iter().filter_map(|it| it.header()).find(is_configured),
            ),
            ("references", references.filter_map(header).find(is_credential)),
        ] {
            let Some(name) = name else { continue };
            let message = format!(
                "{}: \"{setting}\" would store the credential in the {name} header; remove it",
                label(operation)
            );
            root.findings.error(&root.place("auth"), "forbidden-header", message);
        }
    }
}

fn header(field: &Field) -> Option<&HeaderName> {
    if let Field::Header(name) = field { Some(name) } else { None }
}

/// Refuses a proxy that does not name its users, unless `isolate` says that they share their keys.
/// Under a stored policy, their credentials are compared instead.
fn unnamed_users(root: &Section<'_>, policy: &Policy) {
    if policy.auth.trusted_header.is_none() || policy.auth.trusted_caller().is_some() {
        return;
    }
    let Some(operation) = authenticated(policy).find(|it| !it.callers.shares_keys) else { return };
    let message = format!(
        "{}: the trusted proxy names no user, so the users of one tenant share their keys; set \
         \"caller_header\", or isolate = \"tenant\" if they may get each other's responses",
        label(operation)
    );
    root.findings.error(&root.place("auth"), "unnamed-users", message);
}

/// Named callers have separate keys by default, so an explicit `isolate = "tenant"` weakens them.
/// A route with guests may need it.
fn shared_named_callers(root: &Section<'_>, policy: &Policy) {
    let sharing = authenticated(policy)
        .find(|it| it.callers.shares_keys && !policy.auth.needs_shared_keys(&it.callers));
    if let Some(operation) = sharing.filter(|_| policy.auth.names_callers()) {
        let message = format!(
            "{}: with isolate = \"tenant\", the users that a proxy or an endpoint names share \
             keys and can replay each other's responses; remove \"isolate\" to separate them",
            label(operation)
        );
        root.findings.warn(&root.place("auth"), "shared-keys", message);
    }
}

/// Warns where a retry with a new or changed credential would get another record, and execute.
fn changing_credentials(root: &Section<'_>, policy: &Policy) {
    const REMEDY: &str = "use credentials = \"rotating\" or [auth.forward]";
    let warn = |rule, message| root.findings.warn(&root.place("auth"), rule, message);
    let auth = &policy.auth;
    let reads_cookies = auth.delegated_sources().iter().any(CredentialSource::is_cookie);
    if reads_cookies && auth.rotation() == Some(Rotation::Stable) {
        let message = format!(
            "with credentials = \"stable\", a retry with a new or reissued cookie executes again; \
             {REMEDY}"
        );
        warn("stable-cookie", message);
    }
    let is_stable = auth.rotation().is_some_and(|it| it != Rotation::Rotating);
    for operation in authenticated(policy) {
        let label = label(operation);
        if is_stable && !operation.keys.natural.is_empty() {
            let message = format!(
                "{label}: each stable passthrough credential has its own keys, so one \
                 \"natural_key\" executes once per credential; use credentials = \"rotating\""
            );
            warn("stable-natural-key", message);
        }
    }
}

/// Refuses guests whose keys are separate from those that they have with a session cookie.
fn guests_beside_passthrough(root: &Section<'_>, policy: &Policy) {
    let Some(passthrough) = &policy.auth.passthrough else { return };
    if !passthrough.from.iter().any(CredentialSource::is_cookie) {
        return;
    }
    for operation in authenticated(policy) {
        let guests = operation.callers.anonymous_tenant();
        if guests.is_some_and(|guests| !shares_keys(passthrough, operation, guests)) {
            let message = format!(
                "{}: a client that gains or loses its session cookie would change its keys, and \
                 its retry could execute again; set credentials = \"rotating\" in \
                 [auth.passthrough], and give the operation tenant = \"{}\" without \
                 isolate = \"credential\", or remove its \"tenant\"",
                label(operation),
                passthrough.tenant
            );
            root.findings.error(&root.place("auth"), "anonymous-then-cookie", message);
        }
    }
}

/// Likewise for forward auth. A guest's request cannot find the record of the user that it was.
fn guests_beside_forward_auth(root: &Section<'_>, policy: &Policy) {
    let Some(forward) = &policy.auth.forward else { return };
    let users = match &forward.tenant {
        ForwardTenant::Fixed(tenant) => Some(&**tenant),
        ForwardTenant::Header(_) => None,
    };
    for operation in authenticated(policy).filter(|it| policy.auth.needs_shared_keys(&it.callers)) {
        let shares_keys =
            operation.callers.shares_keys && users == operation.callers.anonymous_tenant();
        // All users would compete for one natural key.
        if shares_keys || !operation.keys.natural.is_empty() {
            continue;
        }
        let sharing = users.map_or_else(String::new, |tenant| {
            format!(
                ". Or give the operation tenant = \"{tenant}\" and isolate = \"tenant\", which \
                 needs feature version 22"
            )
        });
        let message = format!(
            "{}: a user who loses the session cookie would count as a guest with other keys, and \
             the retry would execute again; remove its \"tenant\", or use \
             credentials = \"rotating\" in [auth.passthrough]{sharing}",
            label(operation)
        );
        root.findings.error(&root.place("auth"), "anonymous-then-cookie", message);
    }
}

/// Refuses API keys whose records are separate from those of a key that is not listed yet.
///
/// The other modes declare that a retry has the same credential, which covers API keys too.
fn api_keys_beside_passthrough(root: &Section<'_>, policy: &Policy) {
    let auth = &policy.auth;
    let Some(passthrough) = &auth.passthrough else { return };
    let accepts_unlisted_key = |source: &CredentialSource| match source {
        CredentialSource::Header(name) => {
            name == AUTHORIZATION.as_str() || name == auth.api_key_header().as_str()
        }
        // A program may return the cookie of a load balancer.
        CredentialSource::AllCookies => true,
        CredentialSource::Cookie(_) => false,
    };
    if passthrough.rotation != Rotation::Rotating
        || !passthrough.from.iter().any(accepts_unlisted_key)
    {
        return;
    }

    let mut tenants = policy.tenants.iter().filter(|it| it.credentials.iter().any(|it| it.gateway));
    let separate = tenants.find(|tenant| {
        authenticated(policy).any(|operation| !shares_keys(passthrough, operation, &tenant.name))
    });
    if let Some(tenant) = separate {
        let message = format!(
            "passthrough would take a new API key of tenant \"{}\" for another caller until it is \
             listed, and a retry with it would execute again; leave all API keys to passthrough by \
             removing \"gateway\" from their \"use\", or list only session cookies in \"from\", \
             or keep the keys in tenant \"{}\" without isolate = \"credential\"",
            tenant.name, passthrough.tenant
        );
        root.findings.error(&root.place("auth"), "unlisted-api-key", message);
    }
}

/// Whether passthrough callers use the same keys of `operation` as the other callers of `tenant`.
fn shares_keys(passthrough: &Passthrough, operation: &OperationSettings, tenant: &str) -> bool {
    passthrough.rotation == Rotation::Rotating
        && *passthrough.tenant == *tenant
        && operation.isolate == Isolate::Tenant
}

/// The protected operations whose records depend on the caller's credential.
fn authenticated(policy: &Policy) -> impl Iterator<Item = &OperationSettings> {
    policy.with_unlisted().filter(|operation| {
        (operation.route.is_some() || policy.protect == Protect::Keyed)
            && !operation.callers.ignores_credentials
    })
}

fn tenants(root: &Section<'_>, policy: &Policy) {
    let at = root.place("auth");
    for name in policy.unverified_tenants() {
        if policy.tenant(name).is_some_and(|tenant| tenant.quota == Quota::default()) {
            let message = format!(
                "unverified callers can store keys in tenant \"{name}\"; give it a \"quota\""
            );
            root.findings.warn(&at, "unverified-without-quota", message);
        }
    }
    if policy.accepts_unlisted_tenants()
        && !policy.tenants.is_empty()
        && !root.table("auth").is_some_and(|auth| auth.has("unlisted_tenants"))
    {
        let message = "verified tenants are accepted even without a [[tenant]] entry; set \
                       \"unlisted_tenants\" in [auth] to \"accept\" or \"reject\"";
        root.findings.warn(&at, "unlisted-tenants", message);
    }
}

/// A name is reserved only while the setting that produces it is used, so older policies load.
fn reserved_credentials(root: &Section<'_>, policy: &Policy) {
    let mut options = policy.with_unlisted().map(|it| &it.callers);
    let has_anonymous = options.any(|callers| callers.tenant.is_some());
    for credential in policy.tenants.iter().flat_map(|tenant| &tenant.credentials) {
        let name = &credential.name;
        if CallerKind::of(name, &policy.auth, has_anonymous) != CallerKind::Verified {
            let message = format!("the credential name \"{name}\" is reserved; rename it");
            root.findings.error(&root.place("tenant"), "wrong-value", message);
        }
    }
}
