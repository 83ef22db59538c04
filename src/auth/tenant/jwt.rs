//! Verifies tenants' JSON Web Tokens from the issuer configured in the policy.
//!
//! All claims except `nbf` are required.

use std::sync::Arc;

use protocol::Timestamp;
use serde_json::Value;

use super::jwks_file::JwksFile;
use crate::auth::jwks_url::JwksUrl;
use crate::auth::token::{SignedToken, TokenError, audiences, claim, claimed_issuer, is_subject};
use crate::config::jwks::VerifyingKey;
use crate::config::{JwtKeys, JwtSettings, JwtTenant, TENANT_PLACEHOLDER};

/// How the issuer of Microsoft Entra's v1.0 tokens starts.
const ENTRA_V1: &str = "https://sts.windows.net/";

/// Verifies the tokens of one issuer.
#[derive(Debug)]
pub(super) struct TokenVerifier {
    settings: JwtSettings,
    keys: Arc<KeySource>,
}

#[derive(Debug)]
enum KeySource {
    File(JwksFile),
    Url(JwksUrl),
}

/// The identity in a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bearer {
    /// The tenant claim, not yet checked against the policy.
    pub(super) tenant: String,
    /// The `sub` claim.
    pub(super) subject: String,
}

impl TokenVerifier {
    pub(super) fn new(settings: &JwtSettings) -> Self {
        let keys = match &settings.keys {
            JwtKeys::Url(endpoint) => KeySource::Url(JwksUrl::new(endpoint)),
            JwtKeys::File(file) => KeySource::File(JwksFile::watch(file.clone())),
        };
        Self { settings: settings.clone(), keys: Arc::new(keys) }
    }

    /// A verifier that reads the tenant as `settings` do, and trusts what this one trusts. `None`
    /// if the issuers differ.
    pub(super) fn renamed(&self, settings: &JwtSettings) -> Option<Self> {
        (settings.issuer == self.settings.issuer).then(|| Self {
            settings: JwtSettings { tenant: settings.tenant.clone(), ..self.settings.clone() },
            keys: Arc::clone(&self.keys),
        })
    }

    /// The verifier for a former policy, which may have accepted ID tokens whatever its text says.
    pub(super) fn accepting_id_tokens(mut self) -> Self {
        self.settings.accepts_id_tokens = true;
        self
    }

    /// Whether the key file cannot be read, so that every token is rejected.
    pub(super) fn lacks_key_file(&self) -> bool {
        matches!(&*self.keys, KeySource::File(file) if file.is_missing())
    }

    pub(super) fn inherit(&self, previous: &Self) {
        if let (KeySource::Url(own), KeySource::Url(previous)) = (&*self.keys, &*previous.keys) {
            own.inherit(previous);
        }
    }

    /// Whether the token claims to be from this issuer. Verifies nothing.
    pub(super) fn is_issuer_of(&self, token: &str) -> bool {
        claimed_issuer(token).is_some_and(|issuer| self.settings.is_issuer(&issuer))
    }

    /// Verifies `token` as of `now`.
    pub(super) async fn verify(&self, token: &str, now: Timestamp) -> Result<Bearer, TokenError> {
        let token = SignedToken::parse(token)?;
        let kid = &token.kid;
        let key = match &*self.keys {
            KeySource::File(file) => file.key(kid).await,
            KeySource::Url(url) => url.key(kid).await.map_err(|_| TokenError::KeysUnavailable)?,
        };
        let key = key.ok_or(TokenError::UnknownKey)?;
        self.check(&token.verify(&key, now)?, &key)
    }

    fn check(&self, claims: &Value, key: &VerifyingKey) -> Result<Bearer, TokenError> {
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        let tenant = match &self.settings.tenant {
            JwtTenant::Fixed(tenant) => tenant,
            JwtTenant::Claim(name) => {
                claim(claims, name).and_then(sole_name).ok_or(TokenError::Tenant)?
            }
        };
        if !text("iss").is_some_and(|issuer| self.is_issuer(issuer, tenant, key)) {
            return Err(TokenError::Issuer);
        }
        if !audiences(claims).any(|name| self.is_audience(name)) {
            return Err(TokenError::Audience);
        }
        if text("token_use") == Some("id") && !self.settings.accepts_id_tokens {
            return Err(TokenError::IdToken);
        }
        let subject = claims.get("sub").and_then(identifier);
        let subject = subject.filter(|it| is_subject(it)).ok_or(TokenError::Subject)?;
        Ok(Bearer { tenant: tenant.to_owned(), subject: subject.to_owned() })
    }

    /// Whether `issuer` is the configured one for `tenant`, and `key` may sign for it.
    fn is_issuer(&self, issuer: &str, tenant: &str, key: &VerifyingKey) -> bool {
        let of_tenant = |pattern: &str| pattern.replacen(TENANT_PLACEHOLDER, tenant, 1);
        // One tenant's key must not sign for another.
        let is_per_tenant = self.settings.issuer.contains(TENANT_PLACEHOLDER);
        let restriction = key.issuer.as_deref().filter(|_| is_per_tenant).map(of_tenant);
        // Entra signs both token versions with keys that name only the v2.0 issuer.
        let entra_v2 = || format!("https://login.microsoftonline.com/{tenant}/v2.0");
        let allows =
            |it: String| it == issuer || (issuer.starts_with(ENTRA_V1) && it == entra_v2());
        issuer == of_tenant(&self.settings.issuer) && restriction.is_none_or(allows)
    }

    fn is_audience(&self, name: &str) -> bool {
        // Entra's v1.0 tokens have the client ID or its default URI, whichever was requested.
        let is_entra_v1 = self.settings.issuer.starts_with(ENTRA_V1);
        let client_id = name.strip_prefix("api://").filter(|_| is_entra_v1);
        self.settings.audiences.iter().any(|own| own == name || Some(own.as_str()) == client_id)
    }
}

/// A string, or the digits of an integer. `42` and `"42"` name the same tenant or caller.
fn identifier(claim: &Value) -> Option<&str> {
    let Value::Number(number) = claim else { return claim.as_str() };
    let text = number.as_str();
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.bytes().all(|byte| byte.is_ascii_digit()).then_some(text)
}

/// The name in `"acme"`, `["acme"]` or `{"acme": {…}}`. `{"id": "acme"}` has none: reading it as
/// "id" would merge all tenants.
fn sole_name(claim: &Value) -> Option<&str> {
    match claim {
        Value::Array(items) if items.len() == 1 => identifier(&items[0]),
        Value::Object(members) if members.len() == 1 => {
            members.iter().find(|(_, value)| value.is_object()).map(|(name, _)| name.as_str())
        }
        other => identifier(other),
    }
}

#[cfg(test)]
mod tests;
