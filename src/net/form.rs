//! Reads forms and queries.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use percent_encoding::percent_decode;
use protocol::fingerprint::is_multipart_form;

/// Whether a body with these headers is a multipart form.
pub(crate) fn is_multipart(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| is_multipart_form(it.as_bytes()))
}

/// The decoded values of every pair of this name. Other pairs are not copied.
pub(crate) fn pairs_named<'a>(pairs: &'a [u8], name: &'a str) -> impl Iterator<Item = Vec<u8>> {
    pairs.split(|byte| *byte == b'&').filter_map(move |pair| {
        let mut halves = pair.splitn(2, |byte| *byte == b'=');
        let is_named = decode(halves.next()?).eq(name.bytes());
        is_named.then(|| decode(halves.next().unwrap_or_default()).collect())
    })
}

/// Whether a body consists of `name=value` pairs. Clients also give other formats this media type.
pub(crate) fn has_only_pairs(body: &[u8]) -> bool {
    let is_pair = |pair: &[u8]| {
        let name = pair.iter().position(|byte| *byte == b'=').map(|end| &pair[..end]);
        let is_plain = |byte: &u8| !byte.is_ascii_control() && !b"\"<{".contains(byte);
        // Base64 ends in `=` too.
        name.is_some_and(|it| it.iter().all(is_plain)) && !(pair == body && pair.ends_with(b"="))
    };
    body.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).all(is_pair)
}

pub(crate) fn decode(text: &[u8]) -> impl Iterator<Item = u8> {
    let words = text.split(|byte| *byte == b'+');
    words.flat_map(|word| std::iter::once(b' ').chain(percent_decode(word))).skip(1)
}
