//! The metrics of unfinished requests, the reconciler and the quarantine.

use metrics::{counter, gauge};

pub(crate) const UNFINISHED: &str = "oncegate_unfinished_requests";
pub(crate) const UNFINISHED_AGE: &str = "oncegate_unfinished_oldest_age_seconds";
pub(crate) const LOOKUPS: &str = "oncegate_reconciler_lookups_total";
pub(crate) const RESOLUTIONS: &str = "oncegate_reconciler_resolutions_total";
pub(crate) const QUARANTINE_BLOCKED: &str = "oncegate_quarantine_blocked_operations";
pub(crate) const QUARANTINE_DEADLINE: &str = "oncegate_quarantine_deadline_seconds";

/// Registers the metrics at zero.
pub(super) fn register() {
    gauge!(QUARANTINE_BLOCKED).set(0);
    gauge!(QUARANTINE_DEADLINE).set(0);
    for result in ["found", "not_found", "ambiguous", "inconclusive", "error"] {
        counter!(LOOKUPS, "result" => result).increment(0);
    }
    for verdict in ["completed", "released"] {
        counter!(RESOLUTIONS, "verdict" => verdict).increment(0);
    }
}
