//! The checks that all JSON Web Tokens (RFC 7519) must pass, whether a tenant's or an admin's.
//!
//! Only asymmetric algorithms are accepted, and only those of the key that `kid` selects.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{Millis, Timestamp};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use thiserror::Error;

use crate::config::jwks::{Algorithm, VerifyingKey};

/// Maximum token length. Microsoft Entra lists up to 200 groups, which alone take over 10 KiB.
pub(super) const TOKEN_BYTES_MAX: usize = 32 * 1024;

/// Allowed clock skew relative to the issuer.
pub(super) const LEEWAY: Millis = Millis::from_secs(30);

/// Maximum subject length, as defined by OpenID Connect.
pub(super) const SUBJECT_BYTES_MAX: usize = 255;

/// The token header.
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand. None is supported.
    crit: Option<IgnoredAny>,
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

/// A well-formed token whose signature is not yet verified.
pub(super) struct SignedToken<'a> {
    pub(super) kid: String,
    algorithm: Algorithm,
    message: &'a str,
    claims: &'a str,
    signature: &'a str,
}

impl<'a> SignedToken<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, TokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::Malformed)?;
        let TokenHeader { alg, kid, crit: None } = decode(header)? else {
            return Err(TokenError::Malformed);
        };
        let algorithm = Algorithm::parse(&alg).ok_or(TokenError::Malformed)?;
        Ok(Self { kid: kid.ok_or(TokenError::Unnamed)?, algorithm, message, claims, signature })
    }

    /// Returns the claims if `key` signed the token and it is valid at `now`. The caller must check
    /// the issuer and the audience.
    pub(super) fn verify(&self, key: &VerifyingKey, now: Timestamp) -> Result<Value, TokenError> {
        if !key.verifies(self.algorithm, self.message, self.signature) {
            return Err(TokenError::Signature);
        }
        let claims: Value = decode(self.claims)?;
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
        Ok(claims)
    }
}

/// The issuer that a token names. Verifies nothing.
pub(super) fn claimed_issuer(token: &str) -> Option<String> {
    let claims: Value = decode(token.split('.').nth(1)?).ok()?;
    Some(claims.get("iss")?.as_str()?.to_owned())
}

/// The audiences of a token. Amazon Cognito's access tokens have `client_id` instead of `aud`.
pub(super) fn audiences(claims: &Value) -> impl Iterator<Item = &str> {
    claims.get("aud").or_else(|| claims.get("client_id")).into_iter().flat_map(strings)
}

/// The values of a claim that is a string or an array of strings.
pub(super) fn strings(claim: &Value) -> impl Iterator<Item = &str> {
    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    values.iter().filter_map(Value::as_str)
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T, TokenError> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&json).map_err(|_| TokenError::Malformed)
}

/// Finds a claim by its literal name, which is often a URL, or by JSON Pointer or dotted path.
pub(super) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let dotted = || name.split('.').try_fold(claims, |value, member| value.get(member));
    claims.get(name).or_else(|| claims.pointer(name)).or_else(dotted)
}

pub(super) fn is_subject(subject: &str) -> bool {
    (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && !subject.contains(char::is_control)
}
