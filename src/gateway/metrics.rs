//! Gateway metrics. Executions and replays are separate series, so that replays do not inflate
//! upstream load. Rejections are counted by code with all other problems.

use std::time::Duration;

use metrics::{Counter, Histogram, counter, gauge, histogram};

use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::cached;
pub(crate) use crate::telemetry::metrics::gateway::*;
use crate::telemetry::metrics::process::{OMITTED_PAGES, UNSTORED_BODIES};

pub(crate) fn executed() {
    cached!(Counter, counter!(EXECUTED)).increment(1);
}

pub(crate) fn responded_locally() {
    cached!(Counter, counter!(ANSWERED_HERE)).increment(1);
}

pub(crate) fn replayed() {
    cached!(Counter, counter!(REPLAYED)).increment(1);
}

pub(crate) fn released() {
    counter!(RELEASED).increment(1);
}

/// Reports a response whose body there was no memory to store.
pub(crate) fn unstored_body() {
    static LOGGED: LogLimit = LogLimit::new();

    counter!(UNSTORED_BODIES).increment(1);
    if LOGGED.allows() {
        tracing::warn!("no memory to store the body of a response; raise the memory limit");
    }
}

/// Reports an error page that was left out to save storage.
pub(super) fn omitted_page() {
    static LOGGED: LogLimit = LogLimit::new();

    counter!(OMITTED_PAGES).increment(1);
    if LOGGED.allows() {
        tracing::warn!(
            "stored an unverified caller's 404 or 405 without its body; add storage, or limit the \
             rate of such callers"
        );
    }
}

/// Counts how the wait of a duplicate ended.
pub(crate) fn waited(result: &'static str) {
    counter!(WAITS, "result" => result).increment(1);
}

/// Counts a shadow mode verdict. Unlisted routes have an empty operation name.
pub(crate) fn shadowed(operation: String, verdict: &'static str) -> Counter {
    counter!(SHADOW, "operation" => operation, "verdict" => verdict)
}

/// Publishes an operation's p99 execution time and its limit, in seconds.
pub(crate) fn execution_latency(operation: &str, p99: f64, most: f64) {
    gauge!(EXECUTION_P99, "operation" => operation.to_owned()).set(p99);
    gauge!(EXECUTION_MAX, "operation" => operation.to_owned()).set(most);
}

pub(crate) fn passed() {
    cached!(Counter, counter!(PASSED)).increment(1);
}

/// Records the upstream latency and result of a protected request.
pub(crate) fn upstream(took: Duration, result: &'static str) {
    match result {
        "answered" => {
            cached!(Histogram, histogram!(UPSTREAM_SECONDS, "result" => "answered")).record(took);
        }
        _ => histogram!(UPSTREAM_SECONDS, "result" => result).record(took),
    }
}

/// Records the latency of one claim submission and whether it was decided.
pub(crate) fn claimed(took: Duration, responded: bool) {
    match responded {
        true => cached!(Histogram, histogram!(CLAIM_SECONDS, "answered" => "yes")).record(took),
        false => histogram!(CLAIM_SECONDS, "answered" => "no").record(took),
    }
}
