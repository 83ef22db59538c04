//! Waits for a signal or a node failure, then shuts the process down gracefully.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use cluster::Remote;
use futures_util::FutureExt;
use futures_util::future::select_all;
use nix::sys::signal::{SigSet, Signal};
use tokio::task::JoinHandle;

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
    let port = match front.filter(|_| ended.as_ref().is_none_or(|ended| ended.can_finish)) {
        Some(front) => front.drain(&edge).await,
        None => None,
    };
    edge.stop();
    stop_nodes(nodes);
    drop(port);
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

/// Runs a standalone gateway until a signal arrives or a restored cluster replaces its own, and
/// drains its requests. Returns whether the process should [`restart`].
pub(crate) async fn run_gateway(
    remote: Remote,
    front: HostedGateway,
    api: JoinHandle<bool>,
    edge: Stopper,
    mut signals: ShutdownSignals,
) -> bool {
    let is_replaced = tokio::select! {
        () = signals.next() => false,
        () = remote.restored_successor() => true,
    };
    if is_replaced {
        tracing::warn!("restarting to join the restored cluster");
    }
    front.drain(&edge).await;
    // Bounded: the listener has been asked to stop.
    if api.await.is_ok_and(|finished| !finished) {
        tracing::warn!("shutdown aborted some API requests");
    }
    remote.stop().await;
    is_replaced && signals.next().now_or_never().is_none()
}

/// Runs the program again with the same arguments and process ID, so that nothing it has cached
/// survives and no supervisor is needed. Returns only on failure.
pub(crate) fn restart() -> ServerError {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // The file may have been replaced or deleted since the start. Only Linux can still run it then.
    let fallback = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { name.clone() };
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| fallback.into()));
    let error = command.arg0(name).args(arguments).exec();
    ServerError::Message(format!("cannot restart the process: {error}"))
}

/// Resolves when any node fails.
async fn any_failed(nodes: &mut [HostedNode]) -> NodeExit {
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
