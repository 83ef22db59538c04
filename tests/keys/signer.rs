//! Signs JSON Web Tokens for the unit and product tests. The private keys are for tests only.

#![allow(dead_code, reason = "each test target uses some of the keys")]

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents,
};
use serde_json::{Value, json};

/// One of an issuer's private keys.
pub(crate) enum Key {
    Rsa(RsaKeyPair),
    P256(EcdsaKeyPair),
    P384(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    /// A shared secret, which oncegate must never accept.
    Secret(hmac::Key),
}

impl Key {
    pub(crate) fn rsa() -> Self {
        Self::Rsa(RsaKeyPair::from_der(include_bytes!("rsa.der")).unwrap())
    }

    pub(crate) fn ec() -> Self {
        let (algorithm, der) =
            (&signature::ECDSA_P256_SHA256_FIXED_SIGNING, include_bytes!("ec.der"));
        Self::P256(EcdsaKeyPair::from_pkcs8(algorithm, der, &SystemRandom::new()).unwrap())
    }

    /// A new P-384 key.
    pub(crate) fn ec384() -> Self {
        let (algorithm, random) =
            (&signature::ECDSA_P384_SHA384_FIXED_SIGNING, SystemRandom::new());
        let der = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self::P384(EcdsaKeyPair::from_pkcs8(algorithm, der.as_ref(), &random).unwrap())
    }

    pub(crate) fn ed() -> Self {
        Self::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(include_bytes!("ed.der")).unwrap())
    }

    pub(crate) fn secret(secret: &[u8]) -> Self {
        Self::Secret(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// The public key as a JWK.
    pub(crate) fn jwk(&self, kid: &str) -> Value {
        let point = |curve: &str, pair: &EcdsaKeyPair| {
            let coordinates = &pair.public_key().as_ref()[1..];
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            json!({ "kty": "EC", "crv": curve, "x": encode(x), "y": encode(y) })
        };
        let mut jwk = match self {
            Self::Rsa(pair) => {
                let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public().into();
                json!({ "kty": "RSA", "n": encode(n), "e": encode(e) })
            }
            Self::P256(pair) => point("P-256", pair),
            Self::P384(pair) => point("P-384", pair),
            Self::Ed25519(pair) => {
                json!({ "kty": "OKP", "crv": "Ed25519", "x": encode(pair.public_key()) })
            }
            Self::Secret(_) => panic!("a secret has no public key"),
        };
        jwk["kid"] = json!(kid);
        jwk["alg"] = json!(self.algorithm());
        jwk
    }

    pub(crate) fn sign(&self, kid: Option<&str>, claims: &Value) -> String {
        self.sign_as(self.algorithm(), kid, claims)
    }

    /// Signs with a different algorithm for the same key type.
    pub(crate) fn sign_as(&self, algorithm: &str, kid: Option<&str>, claims: &Value) -> String {
        let mut header = json!({ "typ": "JWT", "alg": algorithm });
        if let Some(kid) = kid {
            header["kid"] = json!(kid);
        }
        let message = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
        self.append_signature(algorithm, &message)
    }

    /// Signs an encoded header and payload.
    pub(crate) fn sign_message(&self, message: &str) -> String {
        self.append_signature(self.algorithm(), message)
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa(_) => "RS256",
            Self::P256(_) => "ES256",
            Self::P384(_) => "ES384",
            Self::Ed25519(_) => "EdDSA",
            Self::Secret(_) => "HS256",
        }
    }

    fn append_signature(&self, algorithm: &str, message: &str) -> String {
        let (bytes, random) = (message.as_bytes(), SystemRandom::new());
        let signature = match self {
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(rsa_padding(algorithm), &random, bytes, &mut signature).unwrap();
                encode(signature)
            }
            Self::P256(pair) | Self::P384(pair) => encode(pair.sign(&random, bytes).unwrap()),
            Self::Ed25519(pair) => encode(pair.sign(bytes)),
            Self::Secret(key) => encode(hmac::sign(key, bytes)),
        };
        format!("{message}.{signature}")
    }
}

fn rsa_padding(algorithm: &str) -> &'static dyn RsaEncoding {
    match algorithm {
        "RS256" => &signature::RSA_PKCS1_SHA256,
        "RS384" => &signature::RSA_PKCS1_SHA384,
        "RS512" => &signature::RSA_PKCS1_SHA512,
        "PS256" => &signature::RSA_PSS_SHA256,
        "PS384" => &signature::RSA_PSS_SHA384,
        "PS512" => &signature::RSA_PSS_SHA512,
        _ => panic!("{algorithm} is not an RSA algorithm"),
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
