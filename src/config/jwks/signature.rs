//! The signature algorithms of JSON Web Tokens (RFC 7518 and RFC 8037), verified by `ring`.

use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};

/// The `alg` of a key or a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    EdDSA,
    /// HS256, HS384 or HS512. Such a token is well-formed, but no public key verifies it.
    Hmac,
}

impl Algorithm {
    /// The algorithms of an RSA key that names none. All of them sign with the private key, so a
    /// token gains nothing by choosing among them.
    pub(super) const RSA: [Self; 6] =
        [Self::RS256, Self::RS384, Self::RS512, Self::PS256, Self::PS384, Self::PS512];

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::RS256,
            "RS384" => Self::RS384,
            "RS512" => Self::RS512,
            "PS256" => Self::PS256,
            "PS384" => Self::PS384,
            "PS512" => Self::PS512,
            "ES256" => Self::ES256,
            "ES384" => Self::ES384,
            // RFC 9864 gives EdDSA on Ed25519 a name of its own.
            "EdDSA" | "Ed25519" => Self::EdDSA,
            "HS256" | "HS384" | "HS512" => Self::Hmac,
            _ => return None,
        })
    }

    fn rsa_parameters(self) -> Option<&'static RsaParameters> {
        Some(match self {
            Self::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
            Self::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
            Self::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
            Self::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
            Self::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
            Self::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
            Self::ES256 | Self::ES384 | Self::EdDSA | Self::Hmac => return None,
        })
    }
}

/// A public key in the encoding that `ring` expects.
#[derive(Clone)]
pub(super) enum PublicKey {
    /// The modulus and the exponent are big-endian, without leading zeros.
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point on P-256.
    P256(Vec<u8>),
    /// An uncompressed point on P-384.
    P384(Vec<u8>),
    Ed25519([u8; 32]),
}

impl PublicKey {
    /// Whether this key's owner signed `message` with `algorithm`.
    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signed: &[u8]) -> bool {
        let key = match (self, algorithm) {
            (Self::Rsa(key), _) => {
                let verify = |parameters| key.verify(parameters, message, signed).is_ok();
                return algorithm.rsa_parameters().is_some_and(verify);
            }
            (Self::P256(point), Algorithm::ES256) => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, &point[..])
            }
            (Self::P384(point), Algorithm::ES384) => {
                UnparsedPublicKey::new(&signature::ECDSA_P384_SHA384_FIXED, &point[..])
            }
            (Self::Ed25519(key), Algorithm::EdDSA) => {
                UnparsedPublicKey::new(&signature::ED25519, &key[..])
            }
            _ => return false,
        };
        key.verify(message, signed).is_ok()
    }
}
