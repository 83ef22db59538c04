//! Gives equal queries one spelling, because a proxy may decode a query and encode it again.
//!
//! The fingerprint itself covers the query as it was sent. A fingerprint of another version would
//! not do: it cannot be compared with that of a released request, so a corrected request would get
//! `422`, and journals in the application's database hold the released digest. A record whose query
//! has another spelling than the usual one therefore keeps a second digest.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Most clients escape these, so their requests need no second digest.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Some servers also split a query at semicolons.
const SEPARATORS: [char; 2] = ['&', ';'];

/// How a digest treats the escapes of a query, and those of [surrogates](super::surrogates).
#[derive(Clone, Copy)]
pub(super) enum Escapes {
    AsSent,
    Normalized,
    /// The form of the second digests that were stored before feature version 18.
    NormalizedInQuery,
}

/// The target with the usual escapes in its query, or `None` if it has those already.
pub(super) fn normalized(target: &str) -> Option<String> {
    let (path, query) = target.split_once('?')?;
    let mut out = format!("{path}?");

    for piece in query.split_inclusive(SEPARATORS) {
        let pair = piece.strip_suffix(SEPARATORS).unwrap_or(piece);
        let parts = Vec::from_iter(pair.splitn(2, '=').map(encoded_again));
        out.push_str(&parts.join("="));
        out.push_str(&piece[pair.len()..]);
    }
    (out != target).then_some(out)
}

fn encoded_again(text: &str) -> String {
    // Servers disagree on what a malformed escape means.
    let has_two_digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2;
    if !text.split('%').skip(1).all(has_two_digits) {
        return text.to_owned();
    }

    let decoded = Vec::from_iter(percent_decode_str(&text.replace('+', " ")));
    percent_encode(&decoded, ESCAPED).to_string().replace("%20", "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spelled(query: &str) -> String {
        let target = format!("/a%2f?{query}");
        normalized(&target).unwrap_or(target)
    }

    #[test]
    fn escapes_do_not_matter() {
        for (one, other) in [
            ("ids=1,2", "ids=1%2C2"),
            ("q=a+b", "q=a%20b"),
            ("q=%c3%a4", "q=%C3%A4"),
            ("q=\u{e4}", "q=%C3%A4"),
            ("l[]=~", "l%5B%5D=%7E"),
            ("a=b=c", "%61=b%3Dc"),
        ] {
            assert_eq!(spelled(one), spelled(other));
        }
        assert_eq!(normalized("/a%2f?ids=1%2C2&q=a+b"), None);
        assert_eq!(normalized("/a,b"), None);
    }

    #[test]
    fn queries_with_another_meaning_stay_apart() {
        for (one, other) in [
            ("q=a+b", "q=a%2Bb"),
            ("a", "a="),
            ("a=1&b=2", "a=1%26b=2"),
            ("a=1;b=2", "a=1%3Bb=2"),
            ("a=b", "a%3Db"),
            ("a=%2520", "a=%20"),
            ("a=%252C", "a=%2C"),
            ("a=%zz", "a=%25zz"),
            ("a=%FF", "a=%FE"),
        ] {
            assert_ne!(spelled(one), spelled(other));
        }
    }
}
