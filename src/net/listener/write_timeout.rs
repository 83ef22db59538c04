//! Closes connections whose client stops reading.
//!
//! The timeout sits below TLS, whose buffering would hide a stalled socket. A response's body has
//! an exact deadline in `response_timeout`, so this is the longest pause that such a body can earn.

use std::pin::Pin;
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::net::TcpListener;
use tokio_io_timeout::TimeoutWriter;

use super::response_timeout::BUFFERED_CHUNKS_MAX;

/// The default send timeout.
pub(super) const STALL_MAX: Duration = Duration::from_secs(30);

/// A connection whose writes must make progress.
pub(super) type WriteTimeout<S> = Pin<Box<TimeoutWriter<S>>>;

/// Fails a write to `stream` that waits longer than any reader within the send `timeout` needs.
pub(super) fn with_write_timeout<S: AsyncWrite>(stream: S, timeout: Duration) -> WriteTimeout<S> {
    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(timeout * (BUFFERED_CHUNKS_MAX + 1)));
    Box::pin(stream)
}

/// Makes the connections of `listener` report a slow reader's progress in small steps.
///
/// A send buffer grows to megabytes, and Linux wakes its writer only when a third of it is free. A
/// client that reads 32 kB/s would seem to have stopped. This limits the bytes that wait in the
/// buffer, and not those in flight, so it does not slow down a distant client.
#[cfg(target_os = "linux")]
pub(super) fn limit_unsent_bytes(listener: &TcpListener) {
    const UNSENT_BYTES_MAX: u32 = 16 << 10;
    if let Err(error) = socket2::SockRef::from(listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::warn!(%error, "cannot set TCP_NOTSENT_LOWAT, so slow clients may be cut off");
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn limit_unsent_bytes(_: &TcpListener) {}

#[cfg(test)]
mod tests {
    use tokio::io::{self, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_no_bytes_is_given_up() {
        let (_client, server) = duplex(4);
        let mut stream = with_write_timeout(server, STALL_MAX);
        let began = Instant::now();
        let error = stream.write_all(b"more than fits").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 240);
    }
}
