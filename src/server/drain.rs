//! Shuts a gateway down without failing its clients.
//!
//! A gateway usually closes its port at once, so that clients turn to another. The clients of a
//! cluster's only node have no other, and most give up after a second or two of refusals. That
//! node therefore keeps serving while its earlier requests run. Then it leaves new connections in
//! the accept queue until it exits, so that their first retry reaches the next process.

use std::net::TcpListener;
use std::time::Duration;

use cluster::Readiness;
use tokio::time::{Instant, sleep, sleep_until};

use super::runtime::{HostedGateway, is_only_node};
use crate::gateway::Gateway;
use crate::net::shutdown::Stopper;

/// How long an unprotected stream may continue after the signal, or after its start if that is
/// later. It may have no end, and would then use up any wait.
const STREAM_WAIT: Duration = Duration::from_secs(8);

/// How long the last responses may take to leave.
const DELIVERY_WAIT: Duration = Duration::from_secs(1);

/// The only node keeps serving for at most this share of `finish_within`, so that the requests that
/// it admits have the rest.
const SERVING_SHARE: f64 = 0.25;

/// How long a process that is not ready waits to learn whether its abandoned claims were granted.
/// This outlasts an election. Without a majority, the answer may never come.
const SETTLING_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl HostedGateway {
    /// Stops the listeners through `edge`, and waits up to `finish_within` for open requests.
    /// Returns the gateway's port if it should stay open until the process exits.
    pub(super) async fn drain(self, edge: &Stopper) -> Option<TcpListener> {
        let Self { client, gateway, mut served, finish_within, socket, event_streams, .. } = self;
        let gateway = gateway.borrow().clone().map(|(gateway, _)| gateway);
        let began = Instant::now();
        let deadline = began + finish_within;
        tracing::info!("shutting down: draining in-flight requests");

        let is_needed = || is_only_node(&client) && client.readiness() == Readiness::Ready;
        if let Some(open) = gateway.as_ref().map(Gateway::open_requests) {
            open.set_apart();
            let until = began + finish_within.mul_f64(SERVING_SHARE);
            while open.has_earlier() && Instant::now() < until && is_needed() {
                sleep(POLL_INTERVAL).await;
            }
        }
        let mut socket = is_needed().then_some(socket);
        if socket.is_some() {
            event_streams.stop();
        }
        edge.stop();

        let has_responded = tokio::select! {
            finished = &mut served => finished.unwrap_or(false),
            () = only_streams_remain(gateway.as_ref(), began) => true,
            () = sleep_until(deadline) => false,
        };
        served.abort();

        // An execution outlives a client that has left, or that has got an early response.
        let mut has_finished = true;
        if let Some(gateway) = &gateway {
            let mut settling_ends = Instant::now() + SETTLING_WAIT;
            while !gateway.drain(POLL_INTERVAL).await {
                if Instant::now() >= deadline {
                    has_finished = false;
                    break;
                }

                if !gateway.is_only_settling() || client.readiness() == Readiness::Ready {
                    settling_ends = Instant::now() + SETTLING_WAIT;
                } else if Instant::now() >= settling_ends {
                    tracing::warn!(
                        "the cluster is unavailable and no response is left to store; if a claim \
                         that timed out was granted, its lease will expire"
                    );
                    break;
                }

                // A node whose disk hangs will not be replaced soon.
                socket.take_if(|_| !is_needed());
            }
        }
        if !(has_responded && has_finished) {
            tracing::warn!("shutdown aborted some requests; their leases will expire");
        }
        socket
    }
}

/// Waits until every request has its response, and the unprotected streams have had their time.
async fn only_streams_remain(gateway: Option<&Gateway>, began: Instant) {
    let open = gateway.map(Gateway::open_requests);
    while open.is_some_and(|open| !open.is_empty()) {
        sleep(POLL_INTERVAL).await;
    }
    let latest = open.and_then(|open| open.latest_stream()).unwrap_or(began).max(began);
    sleep_until((latest + STREAM_WAIT).max(Instant::now() + DELIVERY_WAIT)).await;
}
