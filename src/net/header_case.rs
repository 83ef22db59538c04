//! Carries the spelling of a client's header names to an HTTP/1.1 API.
//!
//! Header names are case-insensitive, but some APIs compare them exactly. PHP code that reads
//! `getallheaders()['X-Dry-Run']` does not find `x-dry-run`, and charges the card.
//!
//! hyper keeps the spelling in a request extension whose type is private. A [`HeaderCase`] holds
//! that extension. The rare requests whose names must be stored or changed pass through hyper's own
//! encoder and parser in memory, because nothing else can read or build the extension.

use std::convert::Infallible;
use std::sync::OnceLock;

use futures_util::FutureExt;
use http::header::TRANSFER_ENCODING;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderName, Request, Response};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{client, server};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::task::unconstrained;

/// More than the largest request head that a listener accepts.
const BUFFER_BYTES: usize = 256 << 10;

/// How a request spelled its header names. Any other name is sent in lower case.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeaderCase(Extensions);

impl HeaderCase {
    /// Wraps the extension of a request that hyper has just parsed with `preserve_header_case`.
    pub(crate) fn capture<B>(request: &mut Request<B>) {
        let mut parsed = std::mem::take(request.extensions_mut());
        if let Some(upgrade) = parsed.remove::<OnUpgrade>() {
            request.extensions_mut().insert(upgrade);
        }
        request.extensions_mut().insert(Self(parsed));
    }

    /// The spelling of a client's request. HTTP/2 has only lower case.
    pub(crate) fn of(head: &Parts) -> Self {
        head.extensions.get().cloned().unwrap_or_default()
    }

    /// Like [`Self::of`], without a copy.
    pub(crate) fn take(head: &mut Parts) -> Self {
        head.extensions.remove().unwrap_or_default()
    }

    /// Makes an outgoing request use this spelling.
    pub(crate) fn apply<B>(self, request: &mut Request<B>) {
        request.extensions_mut().extend(self.0);
    }

    /// The name of each line of `headers`, in their order, as a request would be sent.
    pub(crate) fn names(&self, headers: &HeaderMap) -> Vec<String> {
        let head = self.encode(headers).unwrap_or_default();
        let lines = head.split(|byte| *byte == b'\n').skip(1);
        let sent = lines.map(|line| line.split(|byte| *byte == b':').next().unwrap_or(line));
        let mut sent = sent.peekable();

        let spell = |(name, _): (&HeaderName, _)| {
            let spelled = sent.next_if(|it| it.eq_ignore_ascii_case(name.as_ref()));
            String::from_utf8_lossy(spelled.unwrap_or(name.as_ref())).into_owned()
        };
        headers.iter().map(spell).collect()
    }

    /// The spelling of a request with these valid names, one for each line.
    pub(crate) fn from_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut head = String::from("GET / HTTP/1.1\r\n");
        let mut lines = 0;
        for name in names {
            // The parser would reject the placeholder as a value of this header.
            if !name.as_ref().eq_ignore_ascii_case("transfer-encoding") {
                head.extend([name.as_ref(), ": 0\r\n"]);
                lines += 1;
            }
        }
        Self::parse(&(head + "\r\n"), lines).unwrap_or_default()
    }

    fn encode(&self, headers: &HeaderMap) -> Option<Vec<u8>> {
        let mut request = Request::new(String::new());
        // The encoder would remove this header from an empty request, and so reorder the others.
        for (name, value) in headers.iter().filter(|(name, _)| *name != TRANSFER_ENCODING) {
            request.headers_mut().append(name, value.clone());
        }
        self.clone().apply(&mut request);

        let (socket, mut peer) = duplex(BUFFER_BYTES);
        let (mut sender, connection) =
            at_once(client::conn::http1::handshake(TokioIo::new(socket)))?.ok()?;
        let _response = sender.send_request(request);
        // One poll writes the head. The connection is then dropped, which ends the peer's read.
        at_once(connection);

        let mut head = Vec::new();
        at_once(peer.read_to_end(&mut head))?.ok()?;
        Some(head)
    }

    fn parse(head: &str, lines: usize) -> Option<Self> {
        let (socket, mut peer) = duplex(BUFFER_BYTES);
        at_once(peer.write_all(head.as_bytes()))?.ok()?;

        let parsed = OnceLock::new();
        let service = service_fn(|mut request| {
            Self::capture(&mut request);
            parsed.get_or_init(|| Self::take(&mut request.into_parts().0));
            std::future::pending::<Result<Response<String>, Infallible>>()
        });
        let mut server = server::conn::http1::Builder::new();
        server.preserve_header_case(true).max_headers(lines.max(1)).header_read_timeout(None);
        at_once(server.serve_connection(TokioIo::new(socket), service));
        parsed.into_inner()
    }
}

/// Polls a future once. Its socket is in memory, so only the task's budget could delay it.
fn at_once<F: Future>(future: F) -> Option<F::Output> {
    unconstrained(future).now_or_never()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(names: &[&str]) -> HeaderMap {
        names.iter().map(|name| (name.parse().unwrap(), "0".parse().unwrap())).collect()
    }

    #[test]
    fn names_keep_their_spelling_line_by_line() {
        let names = ["Host", "X-Dry-Run", "x-DRY-run", "Content-Length", "Upgrade", "lower"];
        assert_eq!(HeaderCase::from_names(names).names(&headers(&names)), names);

        let many = Vec::from_iter((0..1024).map(|number| format!("X-Header-{number:050}")));
        let sent = headers(&Vec::from_iter(many.iter().map(String::as_str)));
        assert_eq!(HeaderCase::from_names(&many).names(&sent), many);
    }

    #[test]
    fn names_after_transfer_encoding_keep_their_spelling() {
        let names = ["Host", "transfer-encoding", "Accept", "X-Dry-Run"];
        assert_eq!(HeaderCase::from_names(names).names(&headers(&names)), names);
    }

    #[test]
    fn other_names_are_in_lower_case() {
        let case = HeaderCase::from_names(["Transfer-Encoding", "Accept", "Unused"]);
        assert_eq!(case.names(&headers(&["Via", "Accept"])), ["via", "Accept"]);
        assert_eq!(HeaderCase::default().names(&headers(&["Via"])), ["via"]);
    }
}
