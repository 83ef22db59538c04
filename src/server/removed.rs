//! What is left of a node after its removal from the cluster.

use std::net::{SocketAddr, TcpListener};

use super::ServerError;
use super::runtime::{BoundPort, DRAIN, http_runtime, port};
use crate::api;
use crate::net::listener;
use crate::net::shutdown::{self, Signals};
use crate::net::tls::ServerFiles;

/// Enough for probes and scrapes.
const CONNECTIONS_MAX: usize = 64;

/// A node that has shut down because it was removed.
#[derive(Debug)]
pub(crate) struct Removed {
    pub(crate) reason: String,
    /// Includes the signals that arrived during the shutdown.
    pub(super) signals: Signals,
}

impl Removed {
    /// Serves only the health endpoints until a signal arrives. Container supervisors restart a
    /// process that exits, whatever its status, and one that fails its liveness probe.
    pub(crate) fn idle(self, api: SocketAddr, tls: Option<ServerFiles>) -> Result<(), ServerError> {
        let Self { reason, mut signals } = self;
        let listener = TcpListener::bind(api)
            .map_err(|error| ServerError::Message(format!("cannot listen on {api}: {error}")))?;
        http_runtime(1)?.block_on(async {
            let port = port(BoundPort { listener, tls }, CONNECTIONS_MAX)?;
            let (_stopper, stop) = shutdown::channel();
            tracing::info!("idle until stopped");
            tokio::select! {
                _ = listener::serve(port, api::after_removal(reason), stop, DRAIN) => {}
                () = signals.next() => {}
            }
            Ok(())
        })
    }
}
