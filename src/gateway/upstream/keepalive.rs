//! Detects a replica that goes silent during a response, which may otherwise be idle for hours.
//!
//! TCP probes find a lost host or network, and the server never sees them. HTTP/2 pings also find
//! a frozen process, but gRPC servers close the connection of a client that sends too many.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::{Ping, PingPong};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// The silence after which the first probe or ping is sent. gRPC always accepts a ping after data.
const SILENCE: Duration = Duration::from_secs(20);

/// Linux gives up after nine unanswered probes by default.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// By default, gRPC servers accept one further ping every five minutes.
const PING_INTERVAL: Duration = Duration::from_secs(310);

const PING_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn enable_probes(socket: &TcpStream) -> io::Result<()> {
    let probes = TcpKeepalive::new().with_time(SILENCE).with_interval(PROBE_INTERVAL);
    SockRef::from(socket).set_tcp_keepalive(&probes)
}

/// The ping schedule of one HTTP/2 connection.
#[derive(Default)]
pub(super) struct Keepalive {
    /// `None` until the reader waits for data.
    timer: Option<Pin<Box<Sleep>>>,
    pub(super) awaits_pong: bool,
}

impl Keepalive {
    /// Notes that the server has sent something.
    pub(super) fn restart(&mut self) {
        self.timer = None;
    }

    /// Sends pings while the reader waits, and resolves when one stays unanswered.
    pub(super) fn poll_timeout(&mut self, pings: &mut PingPong, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.awaits_pong && matches!(pings.poll_pong(cx), Poll::Ready(Ok(_))) {
                self.awaits_pong = false;
                if let Some(timer) = &mut self.timer {
                    timer.as_mut().reset(Instant::now() + PING_INTERVAL);
                }
            }
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(SILENCE)));
            ready!(timer.as_mut().poll(cx));
            if self.awaits_pong || pings.send_ping(Ping::opaque()).is_err() {
                return Poll::Ready(());
            }
            self.awaits_pong = true;
            timer.as_mut().reset(Instant::now() + PING_TIMEOUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_server_that_stops_answering_times_out() {
        for (frozen_at, detected_at) in [(1, 40), (21, 350), (3600, 3760)] {
            let ((client, server), started) = (tokio::io::duplex(1024), Instant::now());
            let (_requests, mut connection) = h2::client::handshake(client).await.unwrap();
            let (mut pings, mut keepalive) =
                (connection.ping_pong().unwrap(), Keepalive::default());
            tokio::spawn(connection);
            let mut server = h2::server::handshake(server).await.unwrap();
            let serving = timeout(Duration::from_secs(frozen_at), server.accept());
            let _ = tokio::join!(serving, poll_fn(|cx| keepalive.poll_timeout(&mut pings, cx)));
            assert_eq!(started.elapsed().as_secs(), detected_at);
        }
    }
}
