//! Names a route without the identifiers in its path, which may be personal or secret.

use std::fmt;

use http::Method;
use serde::{Deserialize, Serialize};

use crate::config::{OperationSettings, Policy, normalize_path};

/// The rest of a longer path becomes `{*rest}`.
const PATH_BYTES_MAX: usize = 120;

/// A client can invent a method of any length.
const METHOD_CHARS_MAX: usize = 16;

/// Random letters soon exceed these, and words hardly ever do.
const WORD_LETTERS_MAX: usize = 18;
const CONSONANTS_MAX: usize = 4;

/// Common names that look like identifiers.
const ODD_WORDS: [&str; 10] =
    ["2fa", "3ds", "a2a", "b2b", "https", "oauth2", "p2p", "s3", "saml2", "xmlrpc"];

/// The route on which a symptom was seen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Site {
    pub(crate) service: Option<String>,
    /// The path of the operation's `match`, or one that a new operation could have.
    pub(super) path: String,
    pub(super) method: String,
}

impl Site {
    pub(crate) fn new(
        settings: &OperationSettings,
        service: Option<&str>,
        method: &Method,
        path: &str,
    ) -> Self {
        let (method, path) = match &settings.route {
            Some(route) => (route.method(), route.path().to_owned()),
            None => (method, masked(path)),
        };
        let method = method.as_str().chars().take(METHOD_CHARS_MAX).collect();
        Self { service: service.map(str::to_owned), path, method }
    }

    /// The value of `match`.
    pub(crate) fn route(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    /// The route's settings under a policy, which may have changed since the symptom was seen.
    /// `None` if that policy exempts the route.
    pub(super) fn settings<'a>(&'a self, policy: &'a Policy) -> Option<&'a OperationSettings> {
        // A parameter such as `{id}` is a segment that only a parameter matches.
        let method = self.method.parse().ok()?;
        let matched = policy.matching_in(self.service.as_deref(), &method, &self.path);
        (!matched.settings.is_exempt).then_some(&**matched.settings)
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(service) = &self.service {
            write!(f, "{service}:")?;
        }
        f.write_str(&self.route())
    }
}

/// Replaces each segment that does not read like a name with a parameter.
fn masked(path: &str) -> String {
    let mut masked = String::new();
    let mut parameters = 0;
    for segment in normalize_path(path).split('/').skip(1) {
        let shown = if matches!(segment, "" | "-" | "_" | "~") || is_name(segment) {
            segment.to_owned()
        } else {
            parameters += 1;
            parameter(segment, parameters)
        };
        if masked.len() + shown.len() >= PATH_BYTES_MAX {
            return masked + "/{*rest}";
        }
        masked.extend(["/", &shown]);
    }
    masked
}

/// Keeps a custom method, as in `7:cancel`, because it selects the handler.
fn parameter(segment: &str, number: usize) -> String {
    let name = if number == 1 { "{id}".to_owned() } else { format!("{{id{number}}}") };
    match segment.rsplit_once(':') {
        Some((id, verb)) if !id.is_empty() && is_word(verb) => format!("{name}:{verb}"),
        _ => name,
    }
}

fn is_name(segment: &str) -> bool {
    segment.trim_start_matches(['_', '.']).split(['-', '_', '.', ':']).all(is_word)
}

/// Accepts `orders`, `createOrder` and `v1beta2`, but neither `ord7`, `QXBTA` nor `aZbQxk`.
fn is_word(text: &str) -> bool {
    if ODD_WORDS.contains(&text) {
        return true;
    }
    if !text.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return is_version(text);
    }

    let is_hexadecimal = text.len() >= 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut humps = text.as_bytes().chunk_by(|_, next| next.is_ascii_lowercase());
    let is_readable = |hump: &[u8]| {
        let is_vowel = |letter: &u8| b"aeiouy".contains(&letter.to_ascii_lowercase());
        let is_whole = hump.len() == text.len();
        hump.len() <= WORD_LETTERS_MAX
            && hump.split(is_vowel).all(|consonants| consonants.len() <= CONSONANTS_MAX)
            && (is_whole || (hump.len() > 1 && hump.iter().any(is_vowel)))
    };
    !text.is_empty() && !is_hexadecimal && humps.all(is_readable)
}

fn is_version(text: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    text.strip_prefix(['v', 'V']).is_some_and(|rest| {
        rest.matches(is_digit).count() <= 3
            && matches!(rest.trim_matches(is_digit), "" | "alpha" | "beta")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Route;

    #[test]
    fn names_are_kept() {
        for path in [
            "/",
            "/orders/-/insert",
            "/v1/payment_intents/",
            "/v1beta2/chat/completions",
            "/shop.v1.Orders/CreateOrder",
            "/wp-json/wc/v3/orders.json",
            "/oauth2/_bulk/jsonrpc/graphql/xmlrpc.php",
        ] {
            assert_eq!(masked(path), path);
        }
    }

    #[test]
    fn identifiers_become_the_parameters_of_a_valid_route() {
        for id in [
            "7",
            "cus_NffrFeUfNV2Hib",
            "pi_aZbQxkLmWqRt",
            "QXBTA",
            "0b9f1c52-7f0e-4c7e-9a55-6f3d2f1f8a11",
            "deadbeefcafe",
            "kqzjxwvbnmtr",
            "ann@example.com",
            "%22%0A",
            ":name",
        ] {
            let path = masked(&format!("/users/{id}/orders/8:cancel"));
            assert_eq!(path, "/users/{id}/orders/{id2}:cancel", "{id}");
            Route::parse(&format!("POST {path}")).unwrap();
        }
    }

    #[test]
    fn long_path_is_cut() {
        let path = masked(&"/orders".repeat(500));
        assert!(path.len() < 130 && path.ends_with("/orders/{*rest}"), "{path}");
    }
}
