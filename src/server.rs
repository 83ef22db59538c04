//! Hosts nodes, gateways and the API in a process.

mod backup;
mod cgroup;
pub(crate) mod client_gate;
mod credential_key;
mod drain;
pub(crate) mod ephemeral;
mod event_streams;
pub(crate) mod lifecycle;
pub(crate) mod memory;
pub(crate) mod mounts;
pub(crate) mod open_files;
mod public_health;
mod removed;
pub(crate) mod runtime;
mod service_checks;
pub(crate) mod systemd;
mod watchdog;
mod webhook;

use thiserror::Error;

/// Why a server could not start or had to stop.
#[derive(Debug, Error)]
pub(crate) enum ServerError {
    #[error("{0}")]
    Message(String),
    #[error(transparent)]
    Start(#[from] cluster::StartError),
    #[error("{}", .0.reason)]
    Removed(removed::Removed),
}
