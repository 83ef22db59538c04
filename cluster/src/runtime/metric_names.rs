//! Names and descriptions of the cluster's metrics.

use metrics::{counter, describe_counter, describe_gauge, describe_histogram};

use crate::types::NodeId;

pub(crate) const INDETERMINATE: &str = "oncegate_indeterminate_records";
pub(crate) const OLDEST_AGE: &str = "oncegate_indeterminate_oldest_age_seconds";
pub(crate) const LEADERS: &str = "oncegate_shard_leaders";
pub(crate) const SHARDS: &str = "oncegate_shards";
pub(crate) const WITHOUT_QUORUM: &str = "oncegate_shards_without_quorum";
pub(crate) const UNDER_REPLICATED: &str = "oncegate_shards_under_replicated";
pub(crate) const DRAINING_SHARDS: &str = "oncegate_shards_draining";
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
pub(crate) const BACKUP_FAILURES: &str = "oncegate_backup_failures_total";

/// The values of the `what` label of [`STRANGERS`].
const STRANGER_CAUSES: [&str; 9] = [
    "message too long for a handshake",
    "message without a seal",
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
    describe_gauge!(INDETERMINATE, "Indeterminate records in the shards that the node leads");
    describe_gauge!(OLDEST_AGE, "Age of the oldest indeterminate record");
    describe_gauge!(LEADERS, "Shards that the node leads");
    describe_gauge!(SHARDS, "Shards in the cluster");
    describe_gauge!(WITHOUT_QUORUM, "Shards with no reachable leader that has a quorum");
    describe_gauge!(UNDER_REPLICATED, "Shards with a replica that is unreachable or stalled");
    describe_gauge!(DRAINING_SHARDS, "Shards that take no new records and still have old ones");
    describe_gauge!(PEERS, "Other cluster members, by connection state");
    describe_gauge!(ROUND_TRIP, "Longest round trip of the working links between two regions");
    describe_gauge!(
        TROUBLED_LINKS,
        "Links between nodes that are broken, slow, lossy or recovering"
    );
    describe_gauge!(LINK_LOSS, "Highest share of packets resent from one region to another");
    describe_gauge!(LINK_BACKLOG, "Longest wait of data that is queued from one region to another");
    describe_gauge!(LEADER_REASONS, "Shards that the node leads, by the reason for their place");
    describe_gauge!(READY, "1 if the readiness check passes");
    describe_gauge!(QUARANTINE, "1 while the cluster is in quarantine after a restore");
    describe_gauge!(LAG, "Committed log entries that a follower lacks");
    describe_gauge!(COMPACTION_DEBT, "Size of the level-0 tables that await compaction");
    describe_gauge!(DISK_FREE, "Free space in the data directory");
    describe_gauge!(DISK_RESERVE, "Free space that the node needs to accept claims");
    describe_gauge!(STORE_BYTES, "Size of the record store on disk");
    describe_gauge!(LEVEL0_RUNS, "Highest number of level-0 runs in a shard");
    describe_counter!(DISK_READS, "Lookups outside the log that memory could not decide");
    describe_gauge!(SHARD_SHORTFALL, "Shards to add by resharding");
    describe_gauge!(RECORDS, "Records on the node, by state");
    describe_gauge!(RECORD_BYTES, "Size of the records as counted for quotas");
    describe_gauge!(STORAGE_USED, "Disk or memory that the records take");
    describe_gauge!(STORAGE_LIMIT, "Disk or memory that the records may take");
    describe_gauge!(STORAGE_USAGE, "Used share of the scarcer of disk and memory for keys");
    describe_gauge!(STORAGE_GROWTH, "Net growth of the records over up to an hour");
    describe_gauge!(TENANT_KEYS, "A large tenant's keys in the whole cluster");
    describe_gauge!(TENANT_BYTES, "Size of a large tenant's records as counted for quotas");
    describe_gauge!(QUOTA_USAGE, "How near a tenant is to having new keys refused, at 1");
    describe_counter!(STORAGE_REFUSALS, "Claims refused for a quota or a full disk, by cause");
    describe_gauge!(ROLLED_BACK, "Replicas excluded after a rollback");
    describe_gauge!(DIVERGED, "Replicas stopped because they diverged");
    describe_gauge!(CLOCK_OFFSET, "Wall clock offset from the cluster median");
    describe_gauge!(CLOCK_STEP, "How far the wall clocks are ahead of cluster time");
    describe_gauge!(BACKUP_LAG, "How far the continuous backup is behind");
    describe_gauge!(BACKUP_BYTES, "Size of the continuous backup");
    describe_counter!(BACKUP_FAILURES, "Rounds of the continuous backup that failed");
    describe_counter!(TRANSITIONS, "Records that became indeterminate");
    describe_counter!(OVERLOAD, "Rejections at a limit of this process, by resource");
    describe_counter!(ROLLBACKS, "Data directory rollbacks detected");
    describe_counter!(REBUILT, "Damaged replicas that were emptied to be rebuilt from their peers");
    describe_counter!(CLOCK_JUMPS, "Jumps of the wall clock");
    describe_counter!(REFUSED, "Rejected peer handshakes");
    describe_counter!(STRANGERS, "Unauthenticated connections to the peer port");
    describe_histogram!(WAL_FSYNC, "Latency of write-ahead log syncs");
    describe_histogram!(ENTRY_COMMANDS, "Commands per log entry");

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
