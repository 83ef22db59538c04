//! Names of the cluster's metrics.

use metrics::counter;

use super::metric_catalog::MetricCatalog;
use crate::types::NodeId;

pub(crate) const INDETERMINATE: &str = "oncegate_indeterminate_records";
pub(crate) const OLDEST_AGE: &str = "oncegate_indeterminate_oldest_age_seconds";
pub(crate) const LEADERS: &str = "oncegate_shard_leaders";
pub(crate) const SHARDS: &str = "oncegate_shards";
pub(crate) const WITHOUT_QUORUM: &str = "oncegate_shards_without_quorum";
pub(crate) const UNDER_REPLICATED: &str = "oncegate_shards_under_replicated";
pub(crate) const DRAINING_SHARDS: &str = "oncegate_shards_draining";
pub(crate) const VERSION_WAITING: &str = "oncegate_feature_version_waiting";
pub(crate) const PEERS: &str = "oncegate_peers";
pub(crate) const ROUND_TRIP: &str = "oncegate_region_round_trip_seconds";
pub(crate) const TROUBLED_LINKS: &str = "oncegate_links_troubled";
pub(crate) const LINK_LOSS: &str = "oncegate_link_loss_ratio";
pub(crate) const LINK_BACKLOG: &str = "oncegate_link_backlog_seconds";
pub(crate) const LEADER_REASONS: &str = "oncegate_shard_leaders_by_reason";
pub(crate) const READY: &str = "oncegate_ready";
pub(crate) const QUARANTINE: &str = "oncegate_quarantine";
pub(crate) const LAG: &str = "oncegate_replication_lag_entries";
pub(crate) const COMPACTION_DEBT: &str = "oncegate_compaction_debt_bytes";
pub(crate) const DISK_FREE: &str = "oncegate_disk_free_bytes";
pub(crate) const DISK_RESERVE: &str = "oncegate_disk_reserve_bytes";
pub(crate) const STORE_BYTES: &str = "oncegate_store_bytes";
pub(crate) const LEVEL0_RUNS: &str = "oncegate_store_level0_runs";
pub(crate) const DISK_READS: &str = "oncegate_store_disk_reads_total";
pub(crate) const SHARD_SHORTFALL: &str = "oncegate_shard_shortfall";
pub(crate) const RECORDS: &str = "oncegate_records";
pub(crate) const RECORD_BYTES: &str = "oncegate_record_bytes";
pub(crate) const STORAGE_USED: &str = "oncegate_storage_used_bytes";
pub(crate) const STORAGE_LIMIT: &str = "oncegate_storage_limit_bytes";
pub(crate) const STORAGE_USAGE: &str = "oncegate_storage_usage_ratio";
pub(crate) const STORAGE_GROWTH: &str = "oncegate_storage_growth_bytes_per_second";
pub(crate) const TENANT_KEYS: &str = "oncegate_tenant_keys";
pub(crate) const TENANT_BYTES: &str = "oncegate_tenant_bytes";
pub(crate) const QUOTA_USAGE: &str = "oncegate_quota_usage_ratio";
pub(crate) const STORAGE_REFUSALS: &str = "oncegate_storage_refusals_total";
pub(crate) const ROLLED_BACK: &str = "oncegate_replicas_rolled_back";
pub(crate) const UNVERIFIED_COPIES: &str = "oncegate_unverified_copies";
pub(crate) const DIVERGED: &str = "oncegate_replicas_diverged";
pub(crate) const CLOCK_OFFSET: &str = "oncegate_clock_offset_seconds";
pub(crate) const CLOCK_STEP: &str = "oncegate_clock_step_seconds";
pub(crate) const TRANSITIONS: &str = "oncegate_indeterminate_transitions_total";
pub(crate) const OVERLOAD: &str = "oncegate_overload_total";
pub(crate) const ROLLBACKS: &str = "oncegate_rollbacks_detected_total";
pub(crate) const REBUILT: &str = "oncegate_replicas_rebuilt_total";
pub(crate) const CLOCK_JUMPS: &str = "oncegate_clock_jumps_total";
pub(crate) const REFUSED: &str = "oncegate_transport_refused_total";
pub(crate) const STRANGERS: &str = "oncegate_transport_strangers_total";
pub(crate) const WAL_FSYNC: &str = "oncegate_wal_fsync_seconds";
pub(crate) const ENTRY_COMMANDS: &str = "oncegate_entry_commands";
pub(crate) const BACKUP_LAG: &str = "oncegate_backup_lag_seconds";
pub(crate) const BACKUP_BYTES: &str = "oncegate_backup_bytes";
pub(crate) const BACKUP_STOPPED: &str = "oncegate_backup_stopped";
pub(crate) const BACKUP_FAILURES: &str = "oncegate_backup_failures_total";

/// The values of the `what` label of [`STRANGERS`].
const STRANGER_CAUSES: [&str; 11] = [
    "certificate expected",
    "message too long for a handshake",
    "message without a seal",
    "needless plaintext",
    "no TLS",
    "no hello",
    "no opening",
    "no proof in time",
    "no verdict",
    "proof of another secret or another cluster",
    "too many without proof",
];

/// Describes the cluster's metrics and creates its counters at zero. Call it after installing the
/// metrics recorder.
pub fn register_metrics() {
    MetricCatalog(include_str!("metric_catalog.txt")).describe();

    for name in [TRANSITIONS, ROLLBACKS, REBUILT, CLOCK_JUMPS] {
        counter!(name).increment(0);
    }
    for by in ["us", "peer"] {
        counter!(REFUSED, "by" => by).increment(0);
    }
    for what in STRANGER_CAUSES {
        counter!(STRANGERS, "what" => what).increment(0);
    }
    counter!(DISK_READS).increment(0);
    for resource in ["shard_queue", "link", "disk"] {
        counter!(OVERLOAD, "resource" => resource).increment(0);
    }
}

/// The `node` label, which separates the nodes of a development cluster in one process. A gateway's
/// id is random, and would start new series with each restart.
pub(crate) fn node_label(id: NodeId) -> String {
    if id.is_gateway() { "gateway".to_owned() } else { id.to_string() }
}
