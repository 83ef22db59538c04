//! Reads `[sso]`: the OpenID Connect provider of admins.

use super::settings::{AuthSettings, Endpoint, JwtSettings};
use super::{delegated, if_set, optional, text};
use crate::config::syntax::section::Section;

/// Starts the name of every user of the provider, and of no other admin.
pub(crate) const SSO_PREFIX: &str = "sso:";

#[derive(Clone, Debug)]
pub(crate) struct SsoSettings {
    /// The required `iss` claim.
    pub(crate) issuer: String,
    /// The issuer as a URL, and the CAs of all the provider's endpoints.
    pub(crate) endpoint: Endpoint,
    /// The console's client, which is the audience of its ID tokens.
    pub(crate) client_id: String,
    /// The audience of tokens that other clients obtain for the admin API.
    pub(crate) audience: Option<String>,
    pub(crate) groups_claim: String,
    /// The scopes to request besides `openid`. By default, they follow the provider's metadata.
    pub(crate) scopes: Option<Vec<String>>,
    /// The audiences of tenants' tokens, if the same issuer signs them.
    pub(crate) tenant_audiences: Vec<String>,
}

/// Returns `Some(None)` if the table is absent and `None` if it is invalid.
pub(in crate::config) fn read(
    root: &Section<'_>,
    auth: Option<&AuthSettings>,
) -> Option<Option<SsoSettings>> {
    let jwt = auth.and_then(|auth| auth.jwt.as_ref());
    optional(root, "sso", |section| settings(section, jwt))
}

fn settings(section: &Section<'_>, jwt: Option<&JwtSettings>) -> Option<SsoSettings> {
    let endpoint = delegated::endpoint(section, "issuer");
    let client_id = text(section, "client_id");
    let audience = if_set(section, "audience", text);
    let groups_claim = if_set(section, "groups_claim", text);
    let scopes = scopes(section);
    section.finish();
    let (endpoint, issuer) = (endpoint?, section.text("issuer")?.value);
    if issuer.contains(['?', '#', '{']) || issuer.contains("/.well-known/") {
        section.wrong_value("issuer", "must be exactly the \"iss\" of the provider's tokens");
    }
    let same_issuer = jwt.filter(|jwt| jwt.is_issuer(issuer));
    let tenant_audiences = same_issuer.map(|jwt| jwt.audiences.clone()).unwrap_or_default();
    for own in client_id.iter().chain(&audience) {
        if tenant_audiences.contains(&own.value) {
            let message = "this is also the \"audience\" of [auth.jwt], so tenants' tokens would \
                           look like admins'; register a separate application for [sso]";
            section.findings.error(&own.at, "shared-audience", message);
        }
    }
    Some(SsoSettings {
        issuer: issuer.to_owned(),
        endpoint,
        client_id: client_id?.value,
        audience: audience.map(|it| it.value),
        groups_claim: groups_claim.map_or_else(|| "groups".to_owned(), |it| it.value),
        scopes,
        tenant_audiences,
    })
}

/// Reads `scopes`, whose syntax is that of RFC 6749, 3.3.
fn scopes(section: &Section<'_>) -> Option<Vec<String>> {
    let is_allowed = |it: char| it.is_ascii_graphic() && !matches!(it, '"' | '\\');
    let texts = section.texts("scopes")?;
    if texts.iter().any(|it| it.value.is_empty() || !it.value.chars().all(is_allowed)) {
        section
            .wrong_value("scopes", "must have one scope per string, as in [\"email\", \"groups\"]");
    }
    Some(texts.iter().filter(|it| it.value != "openid").map(|it| it.value.to_owned()).collect())
}
