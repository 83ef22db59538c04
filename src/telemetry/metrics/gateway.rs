//! Names of the gateway metrics.

use metrics::{counter, gauge, histogram};

pub(crate) const STORED_REQUESTS: &str = "oncegate_stored_requests";
pub(crate) const STORED_AGE: &str = "oncegate_stored_request_oldest_seconds";
pub(crate) const BACKGROUND_ATTEMPTS: &str = "oncegate_background_attempts_total";

/// Protected requests that executed and had their response stored.
pub(crate) const EXECUTED: &str = "oncegate_gateway_executed_total";

/// Protected requests that were answered with a stored response.
pub(crate) const REPLAYED: &str = "oncegate_gateway_replayed_total";

/// Protected requests whose upstream declared that it had not executed them: passed through, not
/// stored.
pub(crate) const RELEASED: &str = "oncegate_gateway_released_total";

/// Requests forwarded without protection.
pub(crate) const PASSED: &str = "oncegate_gateway_passed_total";

/// Executions in flight, from the claim until the outcome is recorded.
pub(crate) const IN_FLIGHT: &str = "oncegate_gateway_executions_in_flight";

/// Seconds from permission to send a protected request until the response arrived
/// (`result="answered"`) or was lost (`"broken"`), or the request was known to be `"unsent"`.
pub(crate) const UPSTREAM_SECONDS: &str = "oncegate_gateway_upstream_seconds";

/// Seconds per claim submission, by `answered="yes"` or `"no"`.
pub(crate) const CLAIM_SECONDS: &str = "oncegate_gateway_claim_seconds";

/// Requests of operations in shadow mode, by `operation` and by the `verdict` that would have been
/// given: `new`, `replay`, the code of a problem, `keyless`, `keyless-twin`; or `unobserved`.
pub(crate) const SHADOW: &str = "oncegate_gateway_shadow_total";

/// Recent p99 execution time in seconds, by `operation`.
pub(crate) const EXECUTION_P99: &str = "oncegate_gateway_execution_p99_seconds";

/// The operation's `max_execution`. It should be at least 1.5 times the p99.
pub(crate) const EXECUTION_MAX: &str = "oncegate_gateway_execution_max_seconds";

/// Claims served from the local replica, bypassing the log.
pub(crate) const ANSWERED_HERE: &str = "oncegate_gateway_answered_here_total";

/// 1 if an upstream `replica` of a `service` is healthy, otherwise 0.
pub(crate) const UPSTREAM_HEALTHY: &str = "oncegate_gateway_upstream_healthy";

/// 1 if a `replica` of a `service` passes its checks and accepts connections, by its `role`.
pub(crate) const UPSTREAM_AVAILABLE: &str = "oncegate_gateway_upstream_available";
pub(crate) const ORDINARY_ROLE: &str = "ordinary";
pub(crate) const BACKUP_ROLE: &str = "backup";

/// When a `replica` of a `service` was last seen to be unhealthy or unavailable.
pub(crate) const UPSTREAM_SEEN_DOWN: &str = "oncegate_gateway_upstream_seen_down_timestamp_seconds";

/// Ejections of a `replica` of a `service` whose requests kept failing.
pub(crate) const UPSTREAM_EJECTIONS: &str = "oncegate_gateway_upstream_ejections_total";

/// Requests with a new key that were not sent, because their `service` kept failing.
pub(crate) const UPSTREAM_REFUSED_KEYS: &str = "oncegate_gateway_upstream_refused_keys_total";

/// Duplicates under `wait`, by `result`: `finished`, `timeout`, or `refused` at a limit.
pub(crate) const WAITS: &str = "oncegate_gateway_waits_total";

/// Calls to the endpoint of forward auth, by `result`.
pub(crate) const AUTH_CALLS: &str = "oncegate_auth_endpoint_calls_total";

/// Responses of that endpoint that set a cookie of `from`.
pub(crate) const AUTH_COOKIES: &str = "oncegate_auth_endpoint_dropped_cookies_total";

/// Open WebSocket tunnels.
pub(crate) const WEBSOCKETS: &str = "oncegate_gateway_websockets";

/// Registers metric descriptions. Call it after installing the recorder.
pub(crate) fn describe() {
    super::CATALOG.describe();

    metrics::gauge!(WEBSOCKETS).increment(0);
    // Export zeros so that alerts detect the first increment.
    for name in [EXECUTED, REPLAYED, RELEASED, PASSED, ANSWERED_HERE, AUTH_COOKIES] {
        counter!(name).increment(0);
    }
    for result in ["finished", "timeout", "refused"] {
        counter!(WAITS, "result" => result).increment(0);
    }
    for result in ["accepted", "refused", "throttled", "failed"] {
        counter!(AUTH_CALLS, "result" => result).increment(0);
    }
    gauge!(IN_FLIGHT).increment(0);
    for result in ["answered", "broken", "unsent"] {
        drop(histogram!(UPSTREAM_SECONDS, "result" => result));
    }
    for responded in ["yes", "no"] {
        drop(histogram!(CLAIM_SECONDS, "answered" => responded));
    }
}
