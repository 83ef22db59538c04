//! Converts keys to the printable ASCII that the cluster accepts, as every client does.

use std::fmt::Display;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest::{SHA256, digest};

const PREFIX: &str = "oncegate-key:";

/// Returns the text under which the cluster stores `key`, for looking up its record.
pub fn encode_key(key: impl Display) -> String {
    let key = key.to_string();
    if is_printable(&key) && !is_digest_form(&key) {
        return key;
    }
    format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, key.as_bytes())))
}

/// What to send for `key`, and what to send instead if the cluster finds that malformed.
pub(crate) fn spellings(key: String) -> (String, Option<String>) {
    let encoded = encode_key(&key);
    // A natural key is a JSON array, which may hold any text.
    if key != encoded && key.trim_start_matches([' ', '\t', '\r', '\n']).starts_with('[') {
        (key, Some(encoded))
    } else {
        (encoded, None)
    }
}

pub(crate) fn is_printable(key: &str) -> bool {
    key.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn is_digest_form(key: &str) -> bool {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    key.strip_prefix(PREFIX).is_some_and(|rest| rest.len() == 43 && rest.bytes().all(is_base64))
}
