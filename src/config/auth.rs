//! Reads `[auth]`: authentication methods other than API keys.

use std::ops::Range;
use std::path::{Path, PathBuf};

use http::HeaderName;

use self::settings::{AuthSettings, JwtKeys, JwtSettings, JwtTenant, SharedSecret, TrustedHeader};
use super::jwks::KeySet;
use super::operation::callers::tenant_name;
use super::policy::{Keys, digest_list, only_one};
use super::syntax::diagnostic::Diagnostics;
use super::syntax::section::{Located, Section};
use super::{OperationSettings, operation};

pub(super) mod checks;
mod delegated;
pub(super) mod settings;
pub(super) mod sso;

/// Stands for the tenant in an issuer, as in Microsoft Entra's metadata.
pub(crate) const TENANT_PLACEHOLDER: &str = "{tenantid}";

/// Maximum issuer, audience or claim name length in bytes; enough for a long URL.
const TEXT_MAX: usize = 1024;

/// Reads `[auth]`. `keys` collects secret digests to detect duplicates.
pub(super) fn read(policy: &Section<'_>, keys: &mut Keys) -> Option<AuthSettings> {
    let auth = optional(policy, "auth", |section| {
        let jwt = optional(section, "jwt", jwt);
        let trusted = optional(section, "trusted_header", |table| trusted(table, keys));
        let passthrough = optional(section, "passthrough", delegated::passthrough);
        let forward = optional(section, "forward", delegated::forward);
        if section.has("passthrough") && section.has("forward") {
            section.wrong_value("forward", "cannot be combined with \"passthrough\"; remove one");
        }
        let api_key_header = if_set(section, "api_key_header", header);
        let rejects = section.choice("unlisted_tenants", &[("accept", false), ("reject", true)]);
        section.finish();
        Some(AuthSettings {
            jwt: jwt?,
            trusted_header: trusted?,
            passthrough: passthrough?,
            forward: forward?,
            api_key_header,
            rejects_unlisted: rejects.is_some_and(|rejects| rejects.value),
            skips_long_tokens: false,
        })
    });
    auth.map(Option::unwrap_or_default)
}

/// Rejects operations that use a trusted gateway's headers, which already have a meaning and are
/// stripped before forwarding. Each operation is paired with its source span.
pub(super) fn check_headers(
    diagnostics: &Diagnostics<'_>,
    auth: &AuthSettings,
    operations: &[(Range<usize>, &OperationSettings)],
) {
    let Some(trusted) = &auth.trusted_header else { return };
    for (at, operation) in operations {
        if trusted.headers().any(|name| operation.headers.contains(name)) {
            let message = "a key header cannot also be used by \"trusted_header\" in [auth]";
            diagnostics.error(at, "forbidden-header", message);
        }
        let scopes = |name: &HeaderName| operation.scopes_by_header(name);
        if trusted.headers().any(scopes) {
            let message = "\"scope_by\" cannot read a header of the \"trusted_header\" in [auth]";
            diagnostics.error(at, "forbidden-header", message);
        }
        // The trusted tenant header may be reused to forward the tenant.
        let secret = trusted.secret.as_ref().map(|secret| &secret.header);
        if secret.is_some() && operation.forward.tenant_header.as_ref() == secret {
            let message = "\"tenant_header\" cannot be the \"secret_header\" in [auth]";
            diagnostics.error(at, "forbidden-header", message);
        }
    }
}

/// Reads an optional table. Returns `Some(None)` if it is absent and `None` if it is invalid.
fn optional<T>(
    section: &Section<'_>,
    name: &'static str,
    read: impl FnOnce(&Section<'_>) -> Option<T>,
) -> Option<Option<T>> {
    match section.table(name) {
        Some(table) => read(&table).map(Some),
        None => (!section.has(name)).then_some(None),
    }
}

/// Reads an optional setting with the reader of a required one.
pub(super) fn if_set<T>(
    section: &Section<'_>,
    name: &'static str,
    read: impl FnOnce(&Section<'_>, &'static str) -> Option<T>,
) -> Option<T> {
    section.has(name).then(|| read(section, name)).flatten()
}

/// Reports an error unless exactly one of two settings is present.
pub(super) fn exactly_one(section: &Section<'_>, first: &'static str, second: &'static str) {
    match (section.has(first), section.has(second)) {
        (true, true) => {
            section
                .wrong_value(second, &format!("cannot be combined with \"{first}\"; remove one"));
        }
        (false, false) => {
            let message = format!("{} needs \"{first}\" or \"{second}\"", section.label);
            section.findings.error(&section.at, "missing", message);
        }
        _ => {}
    }
}

fn jwt(section: &Section<'_>) -> Option<JwtSettings> {
    let issuer = text(section, "issuer");
    let audiences = audiences(section);
    exactly_one(section, "tenant_claim", "tenant");
    let (tenant_claim, tenant) = (if_set(section, "tenant_claim", text), tenant_name(section));
    exactly_one(section, "jwks_file", "jwks_url");
    let jwks_file = if_set(section, "jwks_file", text).map(|file| key_file(section, &file));
    let jwks_url = if_set(section, "jwks_url", delegated::endpoint);
    let accepts_id_tokens = section.flag("accept_id_tokens").is_some_and(|it| it.value);
    section.finish();
    let issuer = issuer?;
    if tenant.is_some() && issuer.value.contains(TENANT_PLACEHOLDER) {
        section.wrong_value("issuer", "has a placeholder, which requires \"tenant_claim\"");
    }
    if issuer.value.replacen(TENANT_PLACEHOLDER, "", 1).contains('{') {
        let message =
            format!("\"issuer\" is matched literally, except for one {TENANT_PLACEHOLDER}");
        section.findings.warn(&issuer.at, "issuer-placeholder", message);
    }
    // Without either setting of a pair, no token is valid.
    let claim = || JwtTenant::Claim(tenant_claim.map(|claim| claim.value).unwrap_or_default());
    Some(JwtSettings {
        issuer: issuer.value,
        audiences: audiences?,
        keys: jwks_url.map_or_else(|| JwtKeys::File(jwks_file.unwrap_or_default()), JwtKeys::Url),
        tenant: tenant.map_or_else(claim, JwtTenant::Fixed),
        accepts_id_tokens,
    })
}

/// Reads `audience`, which is one string or a list of at least one.
fn audiences(section: &Section<'_>) -> Option<Vec<String>> {
    let texts = section.require("audience", section.text_or_texts("audience"))?;
    if texts.is_empty() || texts.iter().any(|text| !(1..=TEXT_MAX).contains(&text.value.len())) {
        let rule = format!("must be a string of 1 to {TEXT_MAX} bytes, or a list of such strings");
        section.wrong_value("audience", &rule);
        return None;
    }
    Some(texts.into_iter().map(|text| text.value.to_owned()).collect())
}

/// Resolves the JWKS path relative to the policy. Validates the file too, because an unusable one
/// would reject every token.
fn key_file(section: &Section<'_>, file: &Located<String>) -> PathBuf {
    let folder = section.findings.file().parent().unwrap_or(Path::new(""));
    let path = folder.join(&file.value);
    if let Err(error) = KeySet::read(&path) {
        let message = format!("\"jwks_file\" \"{}\": {error}", file.value);
        section.findings.error(&file.at, "jwks-file", message);
    }
    path
}

fn trusted(section: &Section<'_>, keys: &mut Keys) -> Option<TrustedHeader> {
    let caller = if_set(section, "caller_header", header);
    let name = header(section, "name");
    let by_certificate = section.has("client_names");
    let client_names = client_names(section);
    let by_secret = !by_certificate || section.has("secret_header") || section.has("secret_sha256");
    let secret = by_secret.then(|| shared_secret(section, name.as_ref(), keys));
    section.finish();
    let secret = match secret {
        None => None,
        Some(read) => Some(read?),
    };
    if secret.as_ref().is_some_and(|secret| caller.as_ref() == Some(&secret.header)) {
        section.wrong_value("caller_header", "must differ from \"secret_header\"");
    }
    Some(TrustedHeader { name: name?, caller, secret, client_names: client_names? })
}

fn shared_secret(
    section: &Section<'_>,
    name: Option<&HeaderName>,
    keys: &mut Keys,
) -> Option<SharedSecret> {
    let header = header(section, "secret_header");
    let digests = digest_list(section, "secret_sha256");
    if header.is_some() && name == header.as_ref() {
        section.wrong_value("secret_header", "must differ from \"name\"");
    }
    for digest in digests.iter().flatten() {
        only_one(section, keys, digest, "[auth] \"trusted_header\"".to_owned());
    }

    let sha256 = digests?.into_iter().map(|digest| digest.value).collect();
    Some(SharedSecret { header: header?, sha256 })
}

/// Reads certificate names, normalized like [`Client::names`](crate::net::listener::Client).
fn client_names(section: &Section<'_>) -> Option<Vec<String>> {
    const SETTING: &str = "client_names";
    if !section.has(SETTING) {
        return Some(Vec::new());
    }
    let texts = section.texts(SETTING)?;
    let is_name = |text: &str| {
        !text.is_empty()
            && text.len() <= TEXT_MAX
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if texts.is_empty() || !texts.iter().all(|text| is_name(text.value)) {
        section.wrong_value(SETTING, "must list certificate names, such as \"gateway.example\"");
        return None;
    }
    let name = |text: &str| match text.contains(':') {
        true => text.to_owned(),
        false => text.to_ascii_lowercase(),
    };
    Some(texts.iter().map(|text| name(text.value)).collect())
}

pub(super) fn text(section: &Section<'_>, name: &'static str) -> Option<Located<String>> {
    let text = section.require(name, section.text(name))?;
    if text.value.is_empty() || text.value.len() > TEXT_MAX {
        section.wrong_value(name, &format!("must be a string of 1 to {TEXT_MAX} bytes"));
        return None;
    }
    Some(text.map(str::to_owned))
}

fn header(section: &Section<'_>, setting: &'static str) -> Option<HeaderName> {
    let text = section.require(setting, section.text(setting))?;
    let name = text.value.parse::<HeaderName>().ok();
    match name.filter(|name| operation::is_free_header(name) && !is_forwarding_header(name)) {
        Some(name) => Some(name),
        None => {
            let message = format!("\"{}\" is reserved and cannot be \"{setting}\"", text.value);
            section.findings.error(&text.at, "forbidden-header", message);
            None
        }
    }
}

/// Whether this is a proxy or idempotency header.
fn is_forwarding_header(name: &HeaderName) -> bool {
    let name = name.as_str();
    matches!(name, "forwarded" | "via")
        || (name.starts_with("x-forwarded-") && name != "x-forwarded-user")
        || name.starts_with("idempoten")
}

#[cfg(test)]
mod tests;
