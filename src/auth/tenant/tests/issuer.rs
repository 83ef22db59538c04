//! A test JWT issuer.

use serde_json::{Value, json};

pub(crate) use self::signer::Key;

#[path = "../../../../tests/keys/signer.rs"]
mod signer;

pub(crate) const ISSUER: &str = "https://id.example";
pub(crate) const AUDIENCE: &str = "payments";

/// The time of the tests, in seconds: 2023-11-14T22:13:20Z.
pub(crate) const NOW: u64 = 1_700_000_000;

/// Valid claims for tenant `acme`.
pub(crate) fn claims() -> Value {
    json!({ "iss": ISSUER, "aud": AUDIENCE, "sub": "alice", "tid": "acme", "exp": NOW + 300 })
}

/// A JWKS document containing `keys`.
pub(crate) fn jwks(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

pub(crate) fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

pub(crate) fn without(mut object: Value, name: &str) -> Value {
    object.as_object_mut().unwrap().remove(name);
    object
}
