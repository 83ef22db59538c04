//! Names of the metrics about the process as a whole.

use metrics::{counter, gauge};

pub(crate) const POLICY_VERSION: &str = "oncegate_policy_version";
pub(crate) const POLICY_DEGRADED: &str = "oncegate_policy_degraded";
pub(crate) const POLICY_FILE_UNAPPLIED: &str = "oncegate_policy_file_unapplied";
pub(crate) const FORMER_NAMINGS: &str = "oncegate_former_namings";
pub(crate) const FORMER_NAMING_RECORDS: &str = "oncegate_former_naming_records";
pub(crate) const WEBHOOKS: &str = "oncegate_webhook_deliveries_total";
pub(crate) const CERTIFICATE_EXPIRY: &str = "oncegate_certificate_expiry_timestamp_seconds";
pub(crate) const CERTIFICATE_REFUSED: &str = "oncegate_certificate_refused";
pub(crate) const BACKUP_UNENCRYPTED: &str = "oncegate_backup_unencrypted";
pub(crate) const LOG_LINES_DROPPED: &str = "oncegate_log_lines_dropped_total";
pub(crate) const EPHEMERAL_DATA_DIR: &str = "oncegate_data_dir_ephemeral";
const BUILD_INFO: &str = "oncegate_build_info";

/// Shared with the cluster crate, which describes it and counts its own limits.
pub(crate) const OVERLOAD: &str = "oncegate_overload_total";

pub(crate) const RESOURCE_USED: &str = "oncegate_resource_used";
pub(crate) const RESOURCE_LIMIT: &str = "oncegate_resource_limit";
pub(crate) const HELD_BY_ROUTE: &str = "oncegate_resource_held_by_route";
pub(crate) const HELD_BY_TENANT: &str = "oncegate_resource_held_by_tenant";
pub(crate) const UNSTORED_BODIES: &str = "oncegate_gateway_unstored_bodies_total";
pub(crate) const OMITTED_PAGES: &str = "oncegate_gateway_omitted_error_pages_total";

/// Counts a refusal for lack of `resource`.
pub(crate) fn count_overload(resource: &'static str) {
    counter!(OVERLOAD, "resource" => resource).increment(1);
}

pub(super) fn register() {
    counter!(LOG_LINES_DROPPED).increment(0);
    counter!(UNSTORED_BODIES).increment(0);
    counter!(OMITTED_PAGES).increment(0);
    let commit = crate::telemetry::build::commit();
    gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION"), "commit" => commit).set(1);
    for name in [
        POLICY_VERSION,
        POLICY_DEGRADED,
        POLICY_FILE_UNAPPLIED,
        FORMER_NAMINGS,
        FORMER_NAMING_RECORDS,
    ] {
        gauge!(name).increment(0);
    }
    for resource in ["handshakes", "executions", "body_memory", "memory_limit"] {
        counter!(OVERLOAD, "resource" => resource).increment(0);
    }
    for result in ["delivered", "failed"] {
        counter!(WEBHOOKS, "result" => result).increment(0);
    }
}
