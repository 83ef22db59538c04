//! Logs, metrics and traces.

pub(crate) mod build;
pub(crate) mod log_limit;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod request_id;
pub(crate) mod text;
pub(crate) mod trace;
pub(crate) mod trace_parent;

use metrics_exporter_prometheus::BuildError;
use thiserror::Error;

pub(crate) use self::logs::LogFormat;
pub(crate) use self::metrics::{metrics, upkeep};

/// Why logs or metrics could not be set up.
#[derive(Debug, Error)]
pub(crate) enum TelemetryError {
    /// Another log subscriber or metrics recorder is installed already.
    #[error("logs or metrics are already initialized: {0}")]
    Installed(String),
    /// The metrics configuration is invalid.
    #[error("metrics: {0}")]
    Metrics(#[from] BuildError),
}
