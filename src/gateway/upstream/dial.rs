//! Races connection attempts, so that an unresponsive address cannot use up the connect timeout.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Version;
use thiserror::Error;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// A failure to connect. Nothing was sent.
#[derive(Debug, Error)]
pub(crate) enum ConnectError {
    /// The process file has no upstream for the request.
    #[error("no upstream is configured for this host and path; see [[gateway.service]]")]
    NoAddress,
    /// The name could not be resolved, or the connection was refused.
    #[error("cannot connect to the upstream: {0}")]
    Connect(#[from] io::Error),
    /// The TLS handshake or certificate verification failed.
    #[error("TLS handshake with the upstream failed: {0}")]
    Tls(io::Error),
    /// The connection attempt timed out.
    #[error("timed out connecting to the upstream")]
    Timeout,
    /// No connection became free in time.
    #[error("all upstream connections are in use; raise the open-file limit (ulimit -n)")]
    Exhausted,
    /// The connection was closed as soon as it was open.
    #[error("the upstream closed the connection immediately: {0}")]
    Handshake(axum::Error),
    /// The upstream speaks another version of HTTP.
    #[error("the upstream does not speak {0:?}; check \"upstream_protocol\"")]
    WrongVersion(Version),
}

/// Returns the first of `count` attempts to succeed. The next attempt starts when one fails or
/// after `delay` (RFC 8305, 5), and early enough that all start before `deadline`.
pub(super) async fn race<T, F: Future<Output = Result<T, ConnectError>>>(
    count: usize,
    delay: Duration,
    deadline: Instant,
    attempt: impl Fn(usize) -> F,
) -> Result<T, ConnectError> {
    if count == 1 {
        return timeout_at(deadline, attempt(0)).await.unwrap_or(Err(ConnectError::Timeout));
    }
    let delay = delay.min(deadline.duration_since(Instant::now()) / count.max(1) as u32);
    let mut waiting = 0..count;
    let mut running = FuturesUnordered::new();
    let mut failure = ConnectError::NoAddress;
    loop {
        running.extend(waiting.next().map(&attempt));
        tokio::select! {
            biased;
            result = running.next() => match result {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = sleep_until(deadline) => return Err(ConnectError::Timeout),
            () = sleep(delay), if !waiting.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: (u64, bool) = (1_000_000, false);

    /// Races attempts given as (milliseconds, success). Returns the winner and the virtual time.
    async fn winner(attempts: &[(u64, bool)]) -> (Option<usize>, u128) {
        let start = Instant::now();
        let (delay, deadline) = (Duration::from_millis(250), start + Duration::from_secs(1));
        let result = race(attempts.len(), delay, deadline, |index| async move {
            sleep(Duration::from_millis(attempts[index].0)).await;
            attempts[index].1.then_some(index).ok_or(ConnectError::Timeout)
        });
        (result.await.ok(), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn every_address_is_tried_within_the_timeout() {
        assert_eq!(winner(&[(1, false), (1, true)]).await, (Some(1), 2));
        assert_eq!(winner(&[SILENT, (1, true)]).await, (Some(1), 251));
        assert_eq!(winner(&[(900, true), (1, false)]).await, (Some(0), 900));
        assert_eq!(winner(&[&[SILENT; 9][..], &[(1, true)]].concat()).await, (Some(9), 901));
        assert_eq!(winner(&[SILENT, SILENT]).await, (None, 1000));
        assert_eq!(winner(&[]).await, (None, 0));
    }
}
