//! Graceful shutdown signalling: stop accepting, finish requests, then stop the nodes.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Requests shutdown, explicitly or when dropped.
#[derive(Debug)]
pub(crate) struct Stopper(watch::Sender<bool>);

/// Receives a shutdown request. All clones are notified.
#[derive(Clone, Debug)]
pub(crate) struct Stop(watch::Receiver<bool>);

/// Creates a shutdown channel.
pub(crate) fn channel() -> (Stopper, Stop) {
    let (sender, receiver) = watch::channel(false);
    (Stopper(sender), Stop(receiver))
}

impl Stopper {
    /// Notifies every associated [`Stop`].
    pub(crate) fn stop(&self) {
        self.0.send_replace(true);
    }
}

impl Stop {
    /// Whether shutdown was requested.
    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    /// Resolves when shutdown is requested, or immediately if it already was.
    pub(crate) async fn requested(&mut self) {
        // An error means the stopper was dropped, which also requests shutdown.
        let _ = self.0.wait_for(|stop| *stop).await;
    }
}

/// The shutdown signals: SIGINT and SIGTERM.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs handlers, so that the signals no longer terminate the process. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if a handler cannot be installed.
    pub(crate) fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Resolves when the next signal arrives.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn every_clone_receives_the_stop_signal() {
        let (stopper, mut stop) = channel();
        let mut other = stop.clone();
        assert_eq!(stop.requested().now_or_never(), None);
        stopper.stop();
        stop.requested().await;
        other.requested().await;
    }

    #[tokio::test]
    async fn dropping_the_stopper_signals_stop() {
        let (stopper, mut stop) = channel();
        drop(stopper);
        stop.requested().await;
    }
}
