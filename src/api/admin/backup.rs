//! The continuous backup in the cluster status.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::record_view::time;
use crate::store::Store;

/// The state of the continuous backup.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct BackupView {
    pub(crate) location: String,
    /// The backup has every write before this time; `null` until a complete one is known.
    pub(crate) complete_until: Option<String>,
    /// How far it is behind. Without `complete_until`, the time since the node started.
    pub(crate) lag_ms: u64,
    pub(crate) bytes: u64,
    /// Why the latest update failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// It has keys that the cluster lacks, and continues only in a new location.
    #[serde(default)]
    pub(crate) stopped: bool,
}

impl BackupView {
    /// `None` if the cluster has no continuous backup.
    pub(super) async fn load(backend: &Store) -> Option<Self> {
        let status = backend.backup_status().await?;
        Some(Self {
            lag_ms: u64::try_from(status.lag(backend.time()).as_millis()).unwrap_or(u64::MAX),
            location: status.location,
            complete_until: status.complete_until.map(time),
            bytes: status.bytes,
            error: status.error,
            stopped: status.is_stopped,
        })
    }
}
