//! An issuer's public keys: a JWK Set (RFC 7517), read strictly.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::RsaPublicKeyComponents;
use serde::Deserialize;
use thiserror::Error;

pub(crate) use self::signature::Algorithm;
use self::signature::PublicKey;
use crate::net::text_file;

mod signature;

/// Maximum file size; enough for a large issuer's keys and certificates.
pub(crate) const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Maximum number of keys. Issuers typically publish a few.
const KEYS_MAX: usize = 64;

/// Maximum `kid` length in bytes; enough for any encoded digest.
const KID_BYTES_MAX: usize = 256;

/// Accepted RSA modulus sizes in bytes. RS256 requires 2048 bits (RFC 7518, 3.3), and more than
/// 4096 bits makes verification too expensive.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=512;

/// An issuer's verification keys, indexed by `kid`.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet {
    keys: HashMap<String, Arc<VerifyingKey>>,
}

/// What a `kid` stands for.
#[derive(Clone)]
pub(crate) struct VerifyingKey {
    /// Public keys and the algorithms that each may be used with. An issuer may publish one `kid`
    /// for several algorithms (RFC 7517, 4.5).
    keys: Vec<(Vec<Algorithm>, PublicKey)>,
    /// The issuer that the key is restricted to, in sets that serve several.
    pub(crate) issuer: Option<String>,
}

/// Why a JWKS file is unusable.
#[derive(Debug, Error)]
pub(crate) enum KeySetError {
    /// It cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file exceeds the size limit.
    #[error("is larger than {FILE_BYTES_MAX} bytes")]
    TooLarge,
    /// It is not a JWK Set.
    #[error("is not a JWK Set: {0}")]
    Malformed(#[from] serde_json::Error),
    /// The set has too many keys.
    #[error("has more than {KEYS_MAX} keys")]
    TooMany,
    /// Two usable keys share a `kid` and an algorithm.
    #[error("has two usable keys with the same \"kid\" and algorithm")]
    Ambiguous,
    /// None of its keys can be used.
    #[error(
        "has no usable key: a key needs a \"kid\" and must be RSA of 2048 to 4096 bits, EC P-256 \
         or P-384, or OKP Ed25519"
    )]
    Empty,
}

/// The JSON form of a JWK Set.
#[derive(Deserialize)]
struct JwksDocument {
    keys: Vec<Jwk>,
}

/// The JWK fields needed for verification.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    key_ops: Option<Vec<String>>,
    alg: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
    issuer: Option<serde_json::Value>,
}

impl KeySet {
    /// Reads a file.
    ///
    /// # Errors
    /// When it is not a JWK Set, or nothing in it can be used.
    pub(crate) fn read(path: &Path) -> Result<Self, KeySetError> {
        Self::decode(File::open(path)?)
    }

    /// Like [`Self::read`], from any source.
    pub(crate) fn decode(source: impl Read) -> Result<Self, KeySetError> {
        match text_file::decode(source, FILE_BYTES_MAX as usize) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(KeySetError::TooLarge),
            text => Self::parse(text?.as_bytes()),
        }
    }

    /// Parses a set, skipping keys of unsupported types or uses, which issuers may also publish.
    ///
    /// # Errors
    ///
    /// If the set is invalid or has no usable key.
    fn parse(text: &[u8]) -> Result<Self, KeySetError> {
        let published: JwksDocument = serde_json::from_slice(text)?;
        if published.keys.len() > KEYS_MAX {
            return Err(KeySetError::TooMany);
        }
        let mut keys: HashMap<String, Arc<VerifyingKey>> = HashMap::new();
        for jwk in published.keys {
            let Some((kid, key)) = jwk.usable() else { continue };
            match keys.get_mut(&kid) {
                Some(known) => Arc::make_mut(known).merge(key)?,
                None => drop(keys.insert(kid, Arc::new(key))),
            }
        }
        if keys.is_empty() { Err(KeySetError::Empty) } else { Ok(Self { keys }) }
    }

    /// Whether no valid set has been read.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Looks up a key by ID.
    pub(crate) fn get(&self, kid: &str) -> Option<Arc<VerifyingKey>> {
        self.keys.get(kid).cloned()
    }
}

impl VerifyingKey {
    /// Whether a key that may be used with `algorithm` made this Base64 signature.
    pub(crate) fn verifies(&self, algorithm: Algorithm, message: &str, signature: &str) -> bool {
        let Ok(signature) = URL_SAFE_NO_PAD.decode(signature) else { return false };
        self.keys.iter().any(|(algorithms, key)| {
            algorithms.contains(&algorithm)
                && key.verifies(algorithm, message.as_bytes(), &signature)
        })
    }

    fn merge(&mut self, other: Self) -> Result<(), KeySetError> {
        for key in other.keys {
            if self.keys.iter().any(|(algorithms, _)| algorithms.first() == key.0.first()) {
                return Err(KeySetError::Ambiguous);
            }
            self.keys.push(key);
        }
        self.issuer = self.issuer.take().or(other.issuer);
        Ok(())
    }
}

impl std::fmt::Debug for VerifyingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.keys.iter().map(|(algorithms, _)| algorithms)).finish()
    }
}

impl Jwk {
    /// Returns the ID and key if it can verify tokens. The key limits the algorithms, to
    /// prevent algorithm confusion.
    fn usable(self) -> Option<(String, VerifyingKey)> {
        let verifies = self.purpose.as_deref().is_none_or(|purpose| purpose == "sig")
            && self.key_ops.as_ref().is_none_or(|ops| ops.iter().any(|op| op == "verify"));
        let kid = self.kid.clone().filter(|kid| (1..=KID_BYTES_MAX).contains(&kid.len()))?;
        let (mut algorithms, key) = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => (Algorithm::RSA.to_vec(), self.rsa()?),
            ("EC", Some("P-256")) => (vec![Algorithm::ES256], PublicKey::P256(self.point()?)),
            ("EC", Some("P-384")) => (vec![Algorithm::ES384], PublicKey::P384(self.point()?)),
            ("OKP", Some("Ed25519")) => (vec![Algorithm::EdDSA], self.ed()?),
            _ => return None,
        };
        if let Some(name) = &self.alg {
            algorithms.retain(|it| Algorithm::parse(name) == Some(*it));
        }
        let issuer = self.issuer.as_ref().and_then(|it| it.as_str()).map(str::to_owned);
        let is_usable = verifies && !algorithms.is_empty();
        is_usable.then(|| (kid, VerifyingKey { keys: vec![(algorithms, key)], issuer }))
    }

    fn rsa(&self) -> Option<PublicKey> {
        // Some issuers encode the numbers with a leading zero, as a sign byte.
        let number = |member| Some(decode(member)?.into_iter().skip_while(|it| *it == 0).collect());
        let (n, e): (Vec<u8>, _) = (number(&self.n)?, number(&self.e)?);
        RSA_BYTES.contains(&n.len()).then_some(PublicKey::Rsa(RsaPublicKeyComponents { n, e }))
    }

    /// The coordinates as an uncompressed point (SEC 1, 2.3.3).
    fn point(&self) -> Option<Vec<u8>> {
        Some([vec![4], decode(&self.x)?, decode(&self.y)?].concat())
    }

    fn ed(&self) -> Option<PublicKey> {
        decode(&self.x)?.first_chunk().copied().map(PublicKey::Ed25519)
    }
}

/// Decodes a Base64 member of a JWK.
fn decode(member: &Option<String>) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(member.as_ref()?).ok()
}

#[cfg(test)]
mod tests;
