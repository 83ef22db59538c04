//! The Prometheus recorder and the metric names.

pub(crate) mod api;
pub(crate) mod gateway;
pub(crate) mod process;
pub(crate) mod reconciler;

use std::time::Duration;

use cluster::MetricCatalog;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

use super::TelemetryError;

pub(crate) const CATALOG: MetricCatalog = MetricCatalog(include_str!("metrics/catalog.txt"));

/// Histogram buckets in seconds, from the fastest claim to the default `max_execution`.
pub(crate) const SECONDS: [f64; 14] =
    [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 20.0, 60.0];

/// How often histogram samples are bucketed, which bounds memory when nothing scrapes them.
const UPKEEP: Duration = Duration::from_secs(5);

/// Looks up a metric handle once, for the request path. The recorder must be installed by then.
macro_rules! cached {
    ($kind:ty, $lookup:expr) => {{
        static HANDLE: std::sync::LazyLock<$kind> = std::sync::LazyLock::new(|| $lookup);
        &*HANDLE
    }};
}
pub(crate) use cached;

/// Installs the metrics recorder of the process.
///
/// # Errors
/// When one is installed already.
pub(crate) fn metrics() -> Result<PrometheusHandle, TelemetryError> {
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)?
        .install_recorder()?;
    cluster::register_metrics();
    api::describe();
    gateway::describe();
    reconciler::register();
    process::register();
    Ok(handle)
}

/// Runs periodic recorder maintenance until the task is dropped.
pub(crate) async fn upkeep(handle: PrometheusHandle) {
    loop {
        tokio::time::sleep(UPKEEP).await;
        handle.run_upkeep();
    }
}
