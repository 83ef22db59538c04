//! Waits for a signal or a node failure, then shuts the process down gracefully.

use std::time::Duration;

use futures_util::future::select_all;
use nix::sys::signal::{SigSet, Signal};

use super::ServerError;
use super::removed::Removed;
use super::runtime::{DRAIN, HostedGateway, HostedNode, NodeExit, stop_nodes};
use super::watchdog::{self, Watchdog};
use crate::net::shutdown::{Signals, Stop, Stopper};

/// How long a removed node keeps reporting its removal. Exceeds the CLI's poll interval.
const REMOVAL_GRACE: Duration = Duration::from_secs(2);

/// How long a node may take, after the drain, to transfer its leaderships and close its files.
const NODE_STOP_TIMEOUT: Duration = Duration::from_secs(9);

/// The shutdown signals, and the watchdog that bounds the shutdown.
pub(crate) struct ShutdownSignals {
    signals: Signals,
    watchdog: Watchdog,
}

impl ShutdownSignals {
    /// Resolves when the next signal arrives.
    pub(crate) async fn next(&mut self) {
        self.signals.next().await;
    }
}

/// Runs until a signal or node failure. Then stops accepting requests, drains those in flight,
/// transfers leadership and closes storage.
///
/// # Errors
///
/// Fails if a node failed or was removed.
pub(crate) async fn run_until_stopped(
    mut nodes: Vec<HostedNode>,
    front: Option<HostedGateway>,
    edge: Stopper,
    mut signals: ShutdownSignals,
) -> Result<(), ServerError> {
    let ended = tokio::select! {
        () = signals.next() => None,
        ended = any_failed(&mut nodes) => Some(ended),
    };
    if ended.as_ref().is_some_and(|ended| ended.can_finish) {
        tokio::time::sleep(REMOVAL_GRACE).await;
    }
    edge.stop();
    if let Some(front) = front
        && ended.as_ref().is_none_or(|ended| ended.can_finish)
    {
        tracing::info!("shutting down: draining in-flight requests");
        front.drain().await;
    }
    stop_nodes(nodes);
    match ended {
        None => Ok(()),
        Some(NodeExit { failure, can_finish: false }) => Err(failure),
        Some(NodeExit { failure, can_finish: true }) => {
            let ShutdownSignals { signals, watchdog } = signals;
            watchdog.disarm();
            Err(ServerError::Removed(Removed { reason: failure.to_string(), signals }))
        }
    }
}

/// Resolves when any node fails. Never resolves if there are no nodes.
async fn any_failed(nodes: &mut [HostedNode]) -> NodeExit {
    if nodes.is_empty() {
        return std::future::pending().await;
    }
    select_all(nodes.iter_mut().map(|node| Box::pin(node.failed()))).await.0
}

/// Keeps SIGHUP from ending the process. Call it before starting any thread: threads inherit the
/// signal mask.
pub(crate) fn ignore_sighup() -> Result<(), ServerError> {
    SigSet::from(Signal::SIGHUP).thread_block().map_err(signals_failed)
}

/// Makes SIGTERM and SIGINT request a graceful shutdown, and bounds the time that it may take.
/// `finish_within` is the gateway's drain timeout.
pub(crate) fn handle_signals(
    edge: &Stop,
    finish_within: Duration,
) -> Result<ShutdownSignals, ServerError> {
    let signals = Signals::install().map_err(signals_failed)?;
    let limit = finish_within.max(DRAIN) + NODE_STOP_TIMEOUT;
    let watchdog = watchdog::start(edge.clone(), limit).map_err(signals_failed)?;
    Ok(ShutdownSignals { signals, watchdog })
}

fn signals_failed(error: impl std::fmt::Display) -> ServerError {
    ServerError::Message(format!("cannot set up signal handling: {error}"))
}
