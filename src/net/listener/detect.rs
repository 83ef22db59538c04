//! Detects the HTTP version from the first bytes of a connection.
//!
//! Plaintext connections have no negotiation: an HTTP/2 client starts with the preface ("prior
//! knowledge", RFC 9113, 3.3), and anything else is treated as HTTP/1.1. Over TLS, the bytes must
//! match the version negotiated by ALPN.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use super::HEAD_TIME_MAX;

/// The HTTP/2 client preface (RFC 9113, 3.4).
pub(super) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A version of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpVersion {
    /// HTTP/1.1, HTTP/1.0, or invalid input for the HTTP/1 parser to reject.
    Http1,
    /// HTTP/2.
    Http2,
}

/// A stream that first returns the bytes consumed by detection.
pub(super) struct PrefixedStream<S> {
    first: Bytes,
    stream: S,
}

/// Reads just enough to identify the version.
///
/// # Errors
///
/// Fails on an I/O error, a timeout, or EOF before the first byte.
pub(super) async fn detect<S: AsyncRead + Unpin>(
    mut stream: S,
    idle: Duration,
) -> io::Result<(HttpVersion, PrefixedStream<S>)> {
    let mut first = [0; PREFACE.len()];
    let mut filled = timeout(idle, stream.read(&mut first)).await??;
    if filled == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let rest = async {
        while filled < first.len() && first[..filled] == PREFACE[..filled] {
            match stream.read(&mut first[filled..]).await? {
                0 => break,
                more => filled += more,
            }
        }
        io::Result::Ok(())
    };
    timeout(HEAD_TIME_MAX, rest).await??;
    let version =
        if first[..filled] == PREFACE[..] { HttpVersion::Http2 } else { HttpVersion::Http1 };
    Ok((version, PrefixedStream { first: Bytes::copy_from_slice(&first[..filled]), stream }))
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefixedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.has_remaining() {
            let count = self.first.len().min(buf.remaining());
            buf.put_slice(&self.first[..count]);
            self.first.advance(count);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefixedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;
    use crate::net::listener::IDLE_MAX;

    /// Sends `bytes` in pieces. Returns the detected version and the stream's contents.
    async fn detected(bytes: &[u8], piece: usize) -> (HttpVersion, Vec<u8>) {
        let (mut client, server) = duplex(64);
        let sent = bytes.to_vec();
        let sending = tokio::spawn(async move {
            for part in sent.chunks(piece) {
                client.write_all(part).await.unwrap();
            }
        });
        let (version, mut begun) = detect(server, IDLE_MAX).await.unwrap();
        let mut read = Vec::new();
        begun.read_to_end(&mut read).await.unwrap();
        sending.await.unwrap();
        (version, read)
    }

    #[tokio::test]
    async fn preface_identifies_the_version_however_it_is_split() {
        let mut two = PREFACE.to_vec();
        two.extend_from_slice(b"frames");
        for piece in 1..=two.len() {
            assert_eq!(detected(&two, piece).await, (HttpVersion::Http2, two.clone()), "{piece}");
            for one in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"P", b"POST", b"PRI * HTTP/1.1\r\n\r\n"] {
                assert_eq!(detected(one, piece).await, (HttpVersion::Http1, one.to_vec()));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_go_on_is_given_up() {
        for (bytes, after) in [(&b""[..], IDLE_MAX), (b"PRI * HT", HEAD_TIME_MAX)] {
            let (mut client, server) = duplex(64);
            client.write_all(bytes).await.unwrap();
            let began = Instant::now();
            let error = detect(server, IDLE_MAX).await.map(|_| ()).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            assert_eq!(began.elapsed().as_secs(), after.as_secs());
        }
    }
}
