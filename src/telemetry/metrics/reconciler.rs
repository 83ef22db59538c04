//! The metrics of unfinished requests, the reconciler and the quarantine.

use metrics::{counter, describe_counter, describe_gauge, gauge};

pub(crate) const UNFINISHED: &str = "oncegate_unfinished_requests";
pub(crate) const UNFINISHED_AGE: &str = "oncegate_unfinished_oldest_age_seconds";
pub(crate) const LOOKUPS: &str = "oncegate_reconciler_lookups_total";
pub(crate) const RESOLUTIONS: &str = "oncegate_reconciler_resolutions_total";
pub(crate) const QUARANTINE_BLOCKED: &str = "oncegate_quarantine_blocked_operations";
pub(crate) const QUARANTINE_DEADLINE: &str = "oncegate_quarantine_deadline_seconds";

/// Registers the metrics at zero.
pub(super) fn describe() {
    describe_gauge!(UNFINISHED, "Requests that have failed and have no outcome, by who acts next");
    describe_gauge!(UNFINISHED_AGE, "Time since the first attempt of the oldest one, or 0");
    describe_counter!(LOOKUPS, "Lookups of indeterminate requests, by result");
    describe_counter!(RESOLUTIONS, "Records resolved by the reconciler, by verdict");
    describe_gauge!(QUARANTINE_BLOCKED, "Operations whose new keys wait for an operator");
    describe_gauge!(QUARANTINE_DEADLINE, "Time until another operation is blocked, or 0");
    gauge!(QUARANTINE_BLOCKED).set(0);
    gauge!(QUARANTINE_DEADLINE).set(0);
    for result in ["found", "not_found", "inconclusive", "error"] {
        counter!(LOOKUPS, "result" => result).increment(0);
    }
    for verdict in ["completed", "released"] {
        counter!(RESOLUTIONS, "verdict" => verdict).increment(0);
    }
}
