//! Verifies JSON Web Tokens (RFC 7519) from the issuer configured in the policy.
//!
//! Only asymmetric algorithms are accepted, and only those of the key that `kid` selects.
//! Claims are validated against a caller-supplied time, and all except `nbf` are required.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{Millis, Timestamp};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use thiserror::Error;

use super::jwks_file::JwksFile;
use super::jwks_url::JwksUrl;
use crate::config::jwks::{VerifyingKey, parse_algorithm};
use crate::config::{JwtOptions, JwtSettings, TENANT_PLACEHOLDER};

/// Maximum token length, matching common limits on header lines.
pub(super) const TOKEN_BYTES_MAX: usize = 8 * 1024;

/// Allowed clock skew relative to the issuer.
const LEEWAY: Millis = Millis::from_secs(30);

/// Maximum subject length, as defined by OpenID Connect.
const SUBJECT_BYTES_MAX: usize = 255;

/// How the issuer of Microsoft Entra's v1.0 tokens starts.
const ENTRA_V1: &str = "https://sts.windows.net/";

/// Verifies the tokens of one issuer.
#[derive(Debug)]
pub(super) struct TokenVerifier {
    settings: JwtSettings,
    fixed_tenant: Option<Arc<str>>,
    accepts_id_tokens: bool,
    keys: Arc<KeySource>,
}

#[derive(Debug)]
enum KeySource {
    File(JwksFile),
    Url(JwksUrl),
}

/// The token header. The library's type rejects the algorithm name `Ed25519` (RFC 9864).
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand. None is supported.
    crit: Option<IgnoredAny>,
}

/// The identity in a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bearer {
    /// The tenant claim, not yet checked against the policy.
    pub(super) tenant: String,
    /// The `sub` claim.
    pub(super) subject: String,
}

/// Why a token was rejected. Messages never include token contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum TokenError {
    /// The token is not a well-formed signed JWT.
    #[error("the token is malformed")]
    Malformed,
    /// The header has no `kid`.
    #[error("the token has no key ID (kid)")]
    Unnamed,
    /// The `kid` is not in the key set.
    #[error("the token's key ID (kid) is not in the issuer's key set")]
    UnknownKey,
    /// The key set cannot be fetched, so the token may be valid.
    #[error("the issuer's keys cannot be fetched; the request was not executed, retry later")]
    KeysUnavailable,
    /// The signature is invalid, or the algorithm does not match the key.
    #[error("the token's signature or algorithm is invalid")]
    Signature,
    /// `exp` is missing, invalid or in the past.
    #[error("the token has expired or has no valid expiry (exp)")]
    Expired,
    /// `nbf` is invalid or in the future.
    #[error("the token is not valid yet")]
    Early,
    /// `iss` does not match.
    #[error("the token's issuer (iss) does not match the configured issuer")]
    Issuer,
    /// `aud` does not match.
    #[error("the token's audience (aud) does not match the configured audience")]
    Audience,
    /// Amazon Cognito marks the token as an ID token.
    #[error("the token is an ID token; send an access token, or set auth.jwt.accept_id_tokens")]
    IdToken,
    /// `sub` is missing or invalid.
    #[error("the token needs a subject (sub) of 1 to {SUBJECT_BYTES_MAX} printable bytes")]
    Subject,
    /// The tenant claim is missing or ambiguous.
    #[error("the token's tenant claim must name exactly one tenant")]
    Tenant,
}

impl TokenVerifier {
    pub(super) fn new(settings: &JwtSettings, options: &JwtOptions) -> Self {
        let keys = match &options.jwks_url {
            Some(endpoint) => KeySource::Url(JwksUrl::new(endpoint)),
            None => KeySource::File(JwksFile::watch(settings.jwks_file.clone())),
        };
        Self {
            settings: settings.clone(),
            fixed_tenant: options.tenant.clone(),
            accepts_id_tokens: options.accepts_id_tokens,
            keys: Arc::new(keys),
        }
    }

    /// A verifier that reads the tenant as `settings` do, and trusts what this one trusts. `None`
    /// if the issuers differ.
    pub(super) fn renamed(&self, settings: &JwtSettings, options: &JwtOptions) -> Option<Self> {
        let tenant_claim = settings.tenant_claim.clone();
        (settings.issuer == self.settings.issuer).then(|| Self {
            settings: JwtSettings { tenant_claim, ..self.settings.clone() },
            fixed_tenant: options.tenant.clone(),
            accepts_id_tokens: self.accepts_id_tokens,
            keys: Arc::clone(&self.keys),
        })
    }

    /// The verifier for a former policy, which may have accepted ID tokens whatever its text says.
    pub(super) fn accepting_id_tokens(self) -> Self {
        Self { accepts_id_tokens: true, ..self }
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
        let claims = token.split('.').nth(1).and_then(|part| decode::<Value>(part).ok());
        let issuer = claims.as_ref().and_then(|claims| claims.get("iss")?.as_str());
        issuer.is_some_and(|issuer| match self.settings.issuer.split_once(TENANT_PLACEHOLDER) {
            Some((prefix, suffix)) => issuer.starts_with(prefix) && issuer.ends_with(suffix),
            None => issuer == self.settings.issuer,
        })
    }

    /// Verifies `token` as of `now`.
    pub(super) async fn verify(&self, token: &str, now: Timestamp) -> Result<Bearer, TokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::Malformed)?;
        let TokenHeader { alg, kid, crit: None } = decode(header)? else {
            return Err(TokenError::Malformed);
        };
        let algorithm = parse_algorithm(&alg).ok_or(TokenError::Malformed)?;
        let kid = kid.ok_or(TokenError::Unnamed)?;
        let key = match &*self.keys {
            KeySource::File(file) => file.key(&kid).await,
            KeySource::Url(url) => url.key(&kid).await.map_err(|_| TokenError::KeysUnavailable)?,
        };
        let key = key.ok_or(TokenError::UnknownKey)?;
        if !key.verifies(algorithm, message, signature) {
            return Err(TokenError::Signature);
        }
        self.check(&decode(claims)?, &key, now)
    }

    fn check(
        &self,
        claims: &Value,
        key: &VerifyingKey,
        now: Timestamp,
    ) -> Result<Bearer, TokenError> {
        let instant = |name: &str| claims.get(name).map(|value| value.as_f64());
        let seconds = |at: Timestamp| at.as_millis() as f64 / 1000.0;
        let (early, late) = (now.minus(LEEWAY).unwrap_or(Timestamp::ZERO), now.plus(LEEWAY));
        // Anything that is not a number fails both comparisons.
        if !instant("exp").flatten().is_some_and(|exp| seconds(early) < exp) {
            return Err(TokenError::Expired);
        }
        if !instant("nbf").is_none_or(|nbf| nbf.is_some_and(|nbf| nbf <= seconds(late))) {
            return Err(TokenError::Early);
        }
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        let claimed = || claim(claims, &self.settings.tenant_claim).and_then(sole_name);
        let tenant = self.fixed_tenant.as_deref().or_else(claimed).ok_or(TokenError::Tenant)?;
        if !text("iss").is_some_and(|issuer| self.is_issuer(issuer, tenant, key)) {
            return Err(TokenError::Issuer);
        }
        // Amazon Cognito's access tokens have `client_id` instead of `aud`.
        let audience = claims.get("aud").or_else(|| claims.get("client_id"));
        if !audience.is_some_and(|aud| self.is_audience(aud)) {
            return Err(TokenError::Audience);
        }
        if text("token_use") == Some("id") && !self.accepts_id_tokens {
            return Err(TokenError::IdToken);
        }
        let subject = text("sub").filter(|it| is_subject(it)).ok_or(TokenError::Subject)?;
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

    /// Whether `aud`, a string or an array of strings (RFC 7519, 4.1.3), includes the audience.
    fn is_audience(&self, aud: &Value) -> bool {
        // Entra's v1.0 tokens have the client ID or its default URI, whichever was requested.
        let is_entra_v1 = self.settings.issuer.starts_with(ENTRA_V1);
        let own = Some(self.settings.audience.as_str());
        let names = aud.as_array().map_or(std::slice::from_ref(aud), Vec::as_slice);
        let mut names = names.iter().filter_map(Value::as_str);
        names.any(|name| Some(name) == own || (is_entra_v1 && name.strip_prefix("api://") == own))
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::Malformed)
}

/// Finds a claim by its literal name, which is often a URL, or by JSON Pointer or dotted path.
fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let dotted = || name.split('.').try_fold(claims, |value, member| value.get(member));
    claims.get(name).or_else(|| claims.pointer(name)).or_else(dotted)
}

/// The name in `"acme"`, `["acme"]` or `{"acme": {…}}`. `{"id": "acme"}` has none: reading it as
/// "id" would merge all tenants.
fn sole_name(claim: &Value) -> Option<&str> {
    match claim {
        Value::Array(items) if items.len() == 1 => items[0].as_str(),
        Value::Object(members) if members.len() == 1 => {
            members.iter().find(|(_, value)| value.is_object()).map(|(name, _)| name.as_str())
        }
        other => other.as_str(),
    }
}

pub(super) fn is_subject(subject: &str) -> bool {
    (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && !subject.contains(char::is_control)
}

#[cfg(test)]
mod tests;
