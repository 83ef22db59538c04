//! Recognizes a response that probably holds a credential.

use http::HeaderMap;
use http::header::CACHE_CONTROL;
use serde_json::value::RawValue;

use crate::net::json::{members, string};
use crate::net::raw_json;

/// The members in which APIs return one, in lowercase and without `_`.
const MEMBERS: [&str; 9] = [
    "accesstoken",
    "apikey",
    "authtoken",
    "idtoken",
    "jwt",
    "refresh",
    "refreshtoken",
    "sessiontoken",
    "token",
];

/// A larger body is not worth parsing for a guess.
const BODY_BYTES_MAX: usize = 8 << 10;

/// Whether the API forbids storing the response, as OAuth demands for tokens. `private` and
/// `no-cache` allow it, and some frameworks put them on every response.
pub(super) fn forbids_storing(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(CACHE_CONTROL).into_iter();
    let mut directives = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    directives.any(|directive| directive.trim_ascii().eq_ignore_ascii_case(b"no-store"))
}

/// Whether a JSON body has a text that is named like a token. Many logins send no header about it.
pub(super) fn has_token(body: &[u8]) -> bool {
    let is_token = |name: &str| MEMBERS.contains(&&*name.to_ascii_lowercase().replace('_', ""));
    let names_token = |object: &RawValue| {
        members(object).any(|(name, value)| is_token(&name) && string(value).is_some())
    };

    // Some APIs wrap every result in a member such as "data".
    body.len() <= BODY_BYTES_MAX
        && raw_json::parse(body).is_some_and(|document| {
            names_token(document) || members(document).any(|(_, value)| names_token(value))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_no_store_forbids_storing() {
        let forbids = |lines: &[&str]| {
            let lines = lines.iter().map(|line| (CACHE_CONTROL, line.parse().unwrap()));
            forbids_storing(&lines.collect())
        };
        assert!(forbids(&["no-store"]) && forbids(&["private", "max-age=0, No-Store"]));
        assert!(!forbids(&[]) && !forbids(&["no-cache, private", "x-no-store"]));
    }

    #[test]
    fn token_is_a_text_with_a_telling_name() {
        for body in [
            r#"{"token":"a"}"#,
            r#"{"id":1,"accessToken":"a"}"#,
            r#"{"api_key":"a"}"#,
            r#"{"access":"a","refresh":"b"}"#,
            r#"{"data":{"accessToken":"a"}}"#,
        ] {
            assert!(has_token(body.as_bytes()), "{body}");
        }
        for body in [r#"{"token":null}"#, r#"{"next_page_token":"a"}"#, r#"["token"]"#, "token"] {
            assert!(!has_token(body.as_bytes()), "{body}");
        }
    }
}
