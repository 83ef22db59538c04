//! The values that would make a row unreadable: signed tokens and digests.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::support::policy::digest;
use crate::support::signer::Key;

const KEY_ID: &str = "k";

/// Replaces `$JWT(SUBJECT)`, `$JWT(SUBJECT, ID)` and `$SHA256(SECRET)`.
pub(super) fn fill(text: &str) -> String {
    replace_calls(&replace_calls(text, "$JWT(", token), "$SHA256(", digest)
}

/// Writes `jwks.json`, which verifies the tokens.
pub(super) fn write_key_set(folder: &Path) {
    let keys = json!({ "keys": [Key::ed().jwk(KEY_ID)] });
    fs::write(folder.join("jwks.json"), keys.to_string()).unwrap();
}

fn replace_calls(text: &str, opening: &str, function: fn(&str) -> String) -> String {
    let mut pieces = text.split(opening);
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (argument, rest) = piece.split_once(')').expect("a placeholder ends in a parenthesis");
        filled.push_str(&function(argument));
        filled.push_str(rest);
    }
    filled
}

/// Ed25519 signs the same claims alike, so equal arguments give equal tokens.
fn token(arguments: &str) -> String {
    let (subject, id) = arguments.split_once(", ").unwrap_or((arguments, ""));
    let claims = json!({
        "iss": "https://id.example", "aud": "shop", "exp": 1_u64 << 40, "sub": subject, "jti": id,
    });
    Key::ed().sign(Some(KEY_ID), &claims)
}
