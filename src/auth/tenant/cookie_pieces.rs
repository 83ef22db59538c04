//! Finds the pieces of a session cookie that was too large for one cookie.
//!
//! A browser keeps about 4 KiB for each cookie, so libraries split a large session. Suppose that
//! the policy lists `cookie:sid`. Most users send `sid=…`, but one with many claims sends
//! `sid=chunks-2; sidC1=…; sidC2=…` to ASP.NET Core, or `sid.0=…; sid.1=…` to Auth.js. Only the
//! pieces tell that user from another.

use http::HeaderMap;

use super::credentials::cookies;
use crate::config::CredentialSource;

/// A cookie's name, and its whole `name=value` pair.
type Cookie<'a> = (&'a [u8], &'a [u8]);

const OWIN_MARKER: &str = "chunks:";

/// Forms in which the cookie holds a marker and the number of its pieces, which count from 1.
/// Each is the marker, and what stands between the cookie's name and a piece's number.
const COUNTED: [(&str, &str); 3] = [
    // ASP.NET Core.
    ("chunks-", "C"),
    // OWIN.
    (OWIN_MARKER, "C"),
    // h3.
    ("__chunked__", "."),
];

/// Forms in which the cookie itself is absent. Each is the separator, and the first number.
const NUMBERED: [(&str, usize); 5] = [
    // Auth.js, Supabase, iron-session and Auth0's express-openid-connect.
    (".", 0),
    // oauth2-proxy and mod_auth_openidc.
    ("_", 0),
    // nextjs-auth0.
    ("__", 0),
    // AWS's Application Load Balancer.
    ("-", 0),
    // Quarkus.
    ("_chunk_", 1),
];

/// mod_auth_openidc finds its pieces only through the cookie with this suffix.
const COUNT_SUFFIX: &[u8] = b"_chunks";

/// The `name=value` pairs of the pieces that `sources` do not list themselves, sorted by name.
/// Returns `None` unless a listed cookie is split. The list is empty if its pieces are missing.
pub(super) fn unlisted<'a>(
    headers: &'a HeaderMap,
    sources: &[CredentialSource],
) -> Option<Vec<&'a [u8]>> {
    let is_listed = |(name, _): &Cookie<'_>| sources.iter().any(|it| it.reads_cookie(name));
    let mut found: Option<Vec<Cookie<'_>>> = None;
    for pieces in names(sources).filter_map(|name| pieces_of(name, headers)) {
        if pieces.is_empty() || !pieces.iter().all(is_listed) {
            found.get_or_insert_default().extend(pieces.into_iter().filter(|it| !is_listed(it)));
        }
    }

    let mut found = found?;
    // The sort is stable: among cookies of one name, the order decides which the API reads.
    found.sort_by_key(|(name, _)| *name);
    Some(found.into_iter().map(|(_, pair)| pair).collect())
}

/// Whether `sources` list a cookie of this name, or one of which it may be a piece.
pub(crate) fn may_hold_credential(sources: &[CredentialSource], cookie: &[u8]) -> bool {
    let separators = COUNTED.map(|(_, it)| it).into_iter().chain(NUMBERED.map(|(it, _)| it));
    let is_piece_of = |name| separators.clone().any(|it| number(cookie, name, it).is_some());
    sources.iter().any(|source| source.reads_cookie(cookie)) || names(sources).any(is_piece_of)
}

fn names(sources: &[CredentialSource]) -> impl Iterator<Item = &[u8]> {
    sources.iter().filter_map(|source| match source {
        CredentialSource::Cookie(name) => Some(name.as_bytes()),
        CredentialSource::Header(_) | CredentialSource::AllCookies => None,
    })
}

/// Returns `None` unless the cookie `name` is split.
fn pieces_of<'a>(name: &[u8], headers: &'a HeaderMap) -> Option<Vec<Cookie<'a>>> {
    let mut whole = cookies(headers).filter(|(own, _)| *own == name).peekable();
    if whole.peek().is_none() {
        return numbered_pieces(name, headers);
    }

    // Cookies with different paths can share a name, and the API may read any of them.
    let markers = whole.filter_map(|(_, pair)| marker(pair));
    let (count, separator) = markers.max()?;
    let is_piece = |(own, _): &Cookie<'_>| {
        number(own, name, separator).is_some_and(|number| (1..=count).contains(&number))
    };
    Some(cookies(headers).filter(is_piece).collect())
}

/// The number of pieces and their separator, if this cookie has only a marker.
pub(super) fn marker(pair: &[u8]) -> Option<(usize, &'static str)> {
    let value = value_of(pair)?;
    COUNTED
        .into_iter()
        .find_map(|(marker, separator)| Some((number(value, b"", marker)?, separator)))
}

pub(super) fn is_owin_marker(pair: &[u8]) -> bool {
    value_of(pair).is_some_and(|value| number(value, b"", OWIN_MARKER).is_some())
}

fn value_of(pair: &[u8]) -> Option<&[u8]> {
    Some(pair.splitn(2, |byte| *byte == b'=').nth(1)?.trim_ascii())
}

fn numbered_pieces<'a>(name: &[u8], headers: &'a HeaderMap) -> Option<Vec<Cookie<'a>>> {
    // A library that has changed its form may still read the old one, so all forms count.
    let is_used = |(separator, first): &(&str, usize)| {
        cookies(headers).any(|(own, _)| number(own, name, separator) == Some(*first))
    };
    let forms = Vec::from_iter(NUMBERED.into_iter().filter(is_used));
    let is_piece = |(own, _): &Cookie<'_>| {
        forms.iter().any(|(separator, _)| number(own, name, separator).is_some())
            || own.strip_prefix(name) == Some(COUNT_SUFFIX)
    };
    (!forms.is_empty()).then(|| cookies(headers).filter(is_piece).collect())
}

/// The number in a text that consists of `name`, `separator` and digits.
fn number(text: &[u8], name: &[u8], separator: &str) -> Option<usize> {
    let digits = text.strip_prefix(name)?.strip_prefix(separator.as_bytes())?;
    str::from_utf8(digits).ok().filter(|_| digits.iter().all(u8::is_ascii_digit))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pieces(listed: &[&str], line: &str) -> Option<String> {
        let sources =
            Vec::from_iter(listed.iter().map(|it| CredentialSource::Cookie((*it).into())));
        let headers = HeaderMap::from_iter([(http::header::COOKIE, line.parse().unwrap())]);
        let pairs = unlisted(&headers, &sources)?;
        Some(String::from_utf8(pairs.join(&b"; "[..])).unwrap())
    }

    #[test]
    fn each_form_has_its_pieces() {
        for (line, expected) in [
            ("sidC2=b; sid=chunks-2; theme=dark; sidC1=a; sidC3=stale", "sidC1=a; sidC2=b"),
            ("sid=chunks:2; sidC1=\"a\"; sidC2=\"b\"", "sidC1=\"a\"; sidC2=\"b\""),
            ("sid=__chunked__2; sid.1=a; sid.2=b", "sid.1=a; sid.2=b"),
            ("sid=1; sid=chunks-1; sidC1=b; sidC1=a", "sidC1=b; sidC1=a"),
            ("sid=chunks-2", ""),
            ("sid.1=b; sid.0=a; sid.sig=x; sidC1=x", "sid.0=a; sid.1=b"),
            ("sid=; sid.0=a", "sid.0=a"),
            ("sid_0=a; sid_1=b; sid_chunks=2; sid_csrf=x", "sid_0=a; sid_1=b; sid_chunks=2"),
            ("sid__0=a; sid__1=b", "sid__0=a; sid__1=b"),
            ("sid-0=a", "sid-0=a"),
            ("sid_chunk_1=a; sid_chunk_2=b", "sid_chunk_1=a; sid_chunk_2=b"),
        ] {
            assert_eq!(pieces(&["sid"], line).as_deref(), Some(expected), "{line}");
        }
    }

    #[test]
    fn other_numbered_cookies_are_no_pieces() {
        for line in [
            "sid=whole; sid.0=a; sid_0=a; sidC1=a",
            "sid=chunks-; sidC1=a",
            "sid=chunks-+1; sidC1=a",
            "sid=chunks-1x; sidC1=a",
            "sidC1=a; sidC2=b",
            "sid.1=b",
            "sid.0=; sid0=a; xsid.0=a; SID.0=a; sid.0x=a; sid_chunks=2",
        ] {
            assert_eq!(pieces(&["sid"], line), None, "{line}");
        }
    }

    #[test]
    fn name_alone_shows_which_cookies_may_hold_a_credential() {
        let sources = [CredentialSource::Cookie("sid".into())];
        for name in ["sid", "sidC2", "sid.1", "sid_chunk_1"] {
            assert!(may_hold_credential(&sources, name.as_bytes()), "{name}");
        }
        for name in ["theme", "sid.sig", "sid1", "xsid.0"] {
            assert!(!may_hold_credential(&sources, name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn pieces_that_the_policy_lists_are_left_out() {
        let listed = ["sid", "sidC1", "sidC2"];
        assert_eq!(pieces(&listed, "sid=chunks-2; sidC1=a; sidC2=b"), None);
        assert_eq!(pieces(&listed, "sid=chunks-3; sidC1=a; sidC2=b; sidC3=c").unwrap(), "sidC3=c");
    }
}
