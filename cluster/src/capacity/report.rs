//! What a node reports about its storage.

use serde::{Deserialize, Serialize};

use crate::types::Quota;

/// The fullness from which a default quota stops operations without `money`, and all operations.
/// The rest is left to the tenants that the policy lists.
const SHORT_FROM: f64 = 0.8;
const CRITICAL_FROM: f64 = 0.9;

/// A pressure ends this far below its mark, so that it does not flap.
const HYSTERESIS: f64 = 0.02;

/// A smaller disk is judged as if it had this size, because a tenth of it would not last from one
/// report to the next.
const DISK_BYTES_MIN: u64 = 512 << 20;

/// How short of storage a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pressure {
    /// Default quotas do not bind.
    #[default]
    Ample,
    /// They bind for operations without `money`.
    Short,
    /// They bind for all operations.
    Critical,
}

/// The storage of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StorageReport {
    /// The record store, and the size at which it would leave only the reserve free.
    pub disk: StorageUse,
    /// The memory that its keys take.
    pub memory: StorageUse,
    /// What follows from both.
    pub pressure: Pressure,
    /// Whether the disk has reached its reserve, so that the node accepts no claims.
    pub is_full: bool,
    /// Its records, including tombstones.
    pub keys: u64,
    /// The net growth of its records' stored size, over up to an hour.
    pub bytes_per_hour: i64,
    /// Likewise for their number.
    pub keys_per_hour: i64,
    /// The claims that it has refused for lack of room in the last five minutes.
    pub recent_refusals: u64,
    /// The tenants that hold most, and those that are closest to their quotas.
    pub tenants: Vec<TenantUse>,
}

/// The use of one resource, in bytes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct StorageUse {
    /// What the records take.
    pub used: u64,
    /// What they may take.
    pub limit: u64,
}

/// A tenant's records in the whole cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TenantUse {
    /// Its name.
    pub tenant: String,
    /// Its live records.
    pub keys: u64,
    /// Their size before compression.
    pub bytes: u64,
    /// Its quota, which may be unlimited.
    pub quota: Quota,
    /// Whether that is a default quota, which binds only under [`Pressure`].
    pub is_default: bool,
}

impl Pressure {
    /// The pressure that follows this one at `fullness`.
    pub(super) fn next(self, fullness: f64) -> Self {
        let reaches = |level: Self, mark: f64| {
            fullness >= if self >= level { mark - HYSTERESIS } else { mark }
        };
        if reaches(Self::Critical, CRITICAL_FROM) {
            Self::Critical
        } else if reaches(Self::Short, SHORT_FROM) {
            Self::Short
        } else {
            Self::Ample
        }
    }
}

impl StorageReport {
    /// The used share of the scarcer resource, from 0 to 1.
    pub fn fullness(&self) -> f64 {
        let room = self.disk.limit.saturating_sub(self.disk.used);
        let disk = 1.0 - ratio(room, self.disk.limit.max(DISK_BYTES_MIN));
        disk.max(ratio(self.memory.used, self.memory.limit)).min(1.0)
    }

    /// How near the node is to making default quotas bind, which they do from 1.
    fn shortness(&self) -> f64 {
        let least = if self.pressure == Pressure::Ample { 0.0 } else { 1.0 };
        (self.fullness() / SHORT_FROM).max(least)
    }
}

impl TenantUse {
    /// The used share of its quota, whether or not that binds.
    pub(crate) fn share(&self) -> f64 {
        let share = |used, most: Option<u64>| most.map_or(0.0, |most| ratio(used, most));
        share(self.keys, self.quota.records).max(share(self.bytes, self.quota.bytes))
    }

    /// How near the tenant is to having new keys refused, which they are from 1.
    pub fn quota_usage<'a>(&self, nodes: impl Iterator<Item = &'a StorageReport>) -> f64 {
        if !self.is_default {
            return self.share();
        }
        self.share().min(nodes.map(StorageReport::shortness).fold(0.0, f64::max))
    }
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
