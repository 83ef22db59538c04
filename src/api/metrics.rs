//! Records API metrics and serves `GET /metrics` in the Prometheus text format.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use metrics::{Counter, Histogram, counter, gauge, histogram};
use metrics_exporter_prometheus::PrometheusHandle;
use metrics_exporter_prometheus::formatting::{
    sanitize_label_value, write_help_line, write_type_line,
};

use super::Api;
use crate::admission::usage::{self, Holding};
use crate::net::tls::expiry;
use crate::stats::request_log;
use crate::telemetry::metrics::process::{
    CERTIFICATE_EXPIRY, CERTIFICATE_REFUSED, HELD_BY_ROUTE, HELD_BY_TENANT, RESOURCE_LIMIT,
    RESOURCE_USED,
};
use crate::telemetry::metrics::{CATALOG, cached};

pub(crate) use crate::telemetry::metrics::api::*;

/// Records a claim's latency.
pub(super) fn decided(took: Duration) {
    cached!(Histogram, histogram!(CLAIM_SECONDS)).record(took);
}

/// Records the p99 hold time and the lease, in seconds, of callers that do not renew.
pub(super) fn held(operation: &str, p99: f64, lease: f64) {
    gauge!(HELD_P99, "operation" => operation.to_owned()).set(p99);
    gauge!(LEASE, "operation" => operation.to_owned()).set(lease);
}

/// A claim was granted.
pub(super) fn granted() {
    cached!(Counter, counter!(GRANTED)).increment(1);
}

/// A claim was answered with a stored response.
pub(super) fn replayed() {
    cached!(Counter, counter!(REPLAYED)).increment(1);
    request_log::note_replay();
}

/// `GET /metrics`.
pub(super) async fn render(State(api): State<Arc<Api>>) -> Response {
    gauge!(BODY_MEMORY).set(api.memory.taken() as f64);
    rendered(&api.metrics)
}

/// All metrics as text.
pub(super) fn rendered(metrics: &PrometheusHandle) -> Response {
    const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
    ([(CONTENT_TYPE, TEXT)], metrics.render() + &certificates() + &resources()).into_response()
}

/// Bypasses the recorder, which cannot drop the series of a file that is no longer used.
fn certificates() -> String {
    let expiries = expiry::of_files_in_use().into_iter().map(|(file, at)| (file, at.as_secs()));
    let refusals = expiry::refusals().into_iter().map(|(file, is)| (file, u64::from(is)));
    gauge_by_file(CERTIFICATE_EXPIRY, expiries) + &gauge_by_file(CERTIFICATE_REFUSED, refusals)
}

fn gauge_by_file(name: &'static str, values: impl Iterator<Item = (PathBuf, u64)>) -> String {
    let mut text = gauge_head(name);
    for (file, value) in values {
        let file = sanitize_label_value(&file.to_string_lossy());
        text += &format!("{name}{{file=\"{file}\"}} {value}\n");
    }
    text
}

/// Also bypasses the recorder, so that only the present holders have a series.
fn resources() -> String {
    let mut used = gauge_head(RESOURCE_USED);
    let mut limit = gauge_head(RESOURCE_LIMIT);
    let mut routes = gauge_head(HELD_BY_ROUTE);
    let mut tenants = gauge_head(HELD_BY_TENANT);

    let label = |name, value: &str| format!("{name}=\"{}\"", sanitize_label_value(value));
    for usage in usage::current() {
        let resource = label("resource", usage.resource);
        used += &format!("{RESOURCE_USED}{{{resource}}} {}\n", usage.used);
        limit += &format!("{RESOURCE_LIMIT}{{{resource}}} {}\n", usage.limit);

        for Holding { tenant, operation, amount } in usage.holdings {
            let labels = format!("{resource},{}", label("tenant", &tenant));
            match operation.map(|operation| label("operation", &operation)) {
                Some(route) => routes += &format!("{HELD_BY_ROUTE}{{{labels},{route}}} {amount}\n"),
                None => tenants += &format!("{HELD_BY_TENANT}{{{labels}}} {amount}\n"),
            }
        }
    }
    [used, limit, routes, tenants].concat()
}

fn gauge_head(name: &str) -> String {
    let mut text = String::new();
    write_help_line(&mut text, name, None, None, &CATALOG.help(name).unwrap_or_default());
    write_type_line(&mut text, name, None, None, "gauge");
    text
}
