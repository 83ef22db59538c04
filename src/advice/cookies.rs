//! Tells the cookies that hold a caller's state from those that come with every visit.

use http::HeaderMap;
use http::header::{AUTHORIZATION, SET_COOKIE};

use super::headers::mentions;
use crate::auth::tenant::{cookies, may_hold_credential};
use crate::config::{CredentialSource, Policy};
use crate::net::header_roles::is_routine_cookie;

/// Cookies that carry a notice to the next page.
const NOTICE_WORDS: [&str; 2] = ["flash", "messages"];

/// Parts of the paths on which a session changes its user.
const LOGIN_WORDS: [&str; 9] =
    ["auth", "login", "regist", "session", "sign-in", "sign-up", "sign_", "signin", "signup"];

/// A longer value is no ID, but the session itself, which frameworks renew with every response.
const SESSION_ID_BYTES_MAX: usize = 128;

pub(super) fn is_login(path: &str) -> bool {
    mentions(path, &LOGIN_WORDS)
}

/// Whether a client that has `sent` these headers to `path` is likely to fail without one of the
/// response's cookies.
pub(super) fn sets_needed(
    policy: &Policy,
    path: &str,
    sent: &HeaderMap,
    response: &HeaderMap,
) -> bool {
    let sources = policy.auth.delegated_sources();
    let is_sent_header = |source: &CredentialSource| match source {
        CredentialSource::Header(name) => sent.contains_key(name),
        CredentialSource::Cookie(_) | CredentialSource::AllCookies => false,
    };
    let has_token = sent.contains_key(AUTHORIZATION)
        || sent.contains_key(policy.auth.api_key_header())
        || sources.iter().any(is_sent_header);

    let lines = response.get_all(SET_COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    let mut pairs = lines.filter_map(|line| line.split(';').next()?.split_once('='));
    pairs.any(|(name, value)| {
        let name = name.trim();
        let is_removal = matches!(value.trim(), "" | "\"\"" | "deleted");
        let is_listed = may_hold_credential(sources, name.as_bytes());
        if is_removal || (!is_listed && (is_routine_cookie(name) || mentions(name, &NOTICE_WORDS)))
        {
            return false;
        }

        match cookies(sent).find(|(held, _)| *held == name.as_bytes()) {
            Some((_, pair)) if pair.ends_with(value.trim().as_bytes()) => false,
            Some(_) => value.len() <= SESSION_ID_BYTES_MAX || is_login(path),
            // Many frameworks offer a session to programs too, which never send it back.
            None => !has_token || is_login(path),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn cookie_is_needed_if_it_starts_or_replaces_a_session() {
        let text = "[auth.passthrough]\ntenant = 'a'\ncredentials = 'rotating'\n\
            from = ['header:Authorization', 'cookie:sid']";
        let policy = Policy::parse(Path::new("policy.toml"), text).unwrap().0;
        let renewed = &format!("sid={}", "x".repeat(300));
        let guest = ("accept", "*/*");
        let token = ("authorization", "Bearer a");
        let user = ("cookie", "sid=1");

        for (path, (name, value), cookie, is_needed) in [
            ("/basket", guest, "basket=7; Path=/", true),
            ("/login", token, "sid=2", true),
            ("/basket", token, "sid=2", false),
            ("/password", user, "sid=2", true),
            ("/login", user, renewed, true),
            ("/orders", user, renewed, false),
            ("/orders", user, "sid=1; Max-Age=60", false),
            ("/orders", token, "PHPSESSID=1", false),
            ("/orders", guest, "AWSALB=1", false),
            ("/orders", guest, "csrftoken=1", false),
            ("/logout", user, "sid=; Max-Age=0", false),
        ] {
            let sent = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            let response = HeaderMap::from_iter([(SET_COOKIE, cookie.parse().unwrap())]);
            assert_eq!(sets_needed(&policy, path, &sent, &response), is_needed, "{path} {cookie}");
        }
    }
}
