//! Recognizes credentials that sign in a connection instead of a request.
//!
//! After NTLM, or Kerberos under IIS or Apache's `GssapiConnectionBound`, the server treats every
//! later request on the connection as that user's (RFC 4559, 6). A pool that is shared between
//! callers must therefore never reuse such a connection.

use http::HeaderMap;
use http::header::AUTHORIZATION;

/// `nego` starts both `Negotiate` and Microsoft's `Nego2`.
const SCHEMES: [&[u8]; 3] = [b"nego", b"ntlm", b"kerberos"];

/// Whether a request with these headers may sign in its connection. A prefix is enough, because a
/// wrong match only costs a connection.
pub(crate) fn signs_in_connection(headers: &HeaderMap) -> bool {
    headers.get_all(AUTHORIZATION).iter().any(|line| {
        let line = line.as_bytes().trim_ascii_start();
        let starts_with = |scheme: &&[u8]| {
            line.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme))
        };
        SCHEMES.iter().any(starts_with)
    })
}
