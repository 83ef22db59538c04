//! The configuration of openraft.

use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};

use crate::error::StartError;
use crate::timings::{ELECTION_MAX, ELECTION_MIN, HEARTBEAT, ms};

/// How long a leader stays silent after losing quorum contact. This lets the followers' leases and
/// election timeouts expire if the leader can send but not receive.
const SILENCE_MS: u64 = 4 * ms(ELECTION_MAX);
/// Most entries in one append; its bytes are bounded by the log store.
const APPEND_ENTRIES_MAX: u64 = 256;
/// Bounds of openraft's own queues. The actor proposes few entries at a time and a peer's appends
/// are windowed, so these are never near full; they only keep a fault from growing without end.
const QUEUE_MAX: u64 = 1024;

/// Whether to resend entries that a follower acknowledged and lost; otherwise it would never catch
/// up. Simulated disks honour fsync, so there such a loss is a bug and panics, unless the run
/// rebuilds replicas.
fn forgives_followers() -> bool {
    #[cfg(feature = "testing")]
    if let Some(machine) = crate::testing::simulation::Machine::current() {
        return machine.allows_log_reversion();
    }
    true
}

/// The settings of every replica. `elects` says whether it may stand for election from the start.
///
/// # Errors
/// When openraft does not take them.
pub(super) fn config(elects: bool) -> Result<Arc<Config>, StartError> {
    let config = Config {
        enable_elect: elects,
        cluster_name: "oncegate".to_owned(),
        heartbeat_interval: ms(HEARTBEAT),
        election_timeout_min: ms(ELECTION_MIN),
        election_timeout_max: ms(ELECTION_MAX),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Checkpoints and purges are triggered by `checkpoint`, which also counts bytes.
        max_in_snapshot_log_to_keep: u64::MAX,
        snapshot_policy: SnapshotPolicy::Never,
        api_channel_size: Some(QUEUE_MAX),
        notification_channel_size: Some(QUEUE_MAX),
        state_machine_channel_size: Some(QUEUE_MAX),
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(SILENCE_MS),
        // A restarted leader would otherwise campaign at once, although it may have a successor.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(forgives_followers()),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| StartError::Engine(error.to_string()))
}
