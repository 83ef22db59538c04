//! How full each node's storage is, and what that means for default quotas.
//!
//! A default quota exists so that strangers cannot fill a disk. It therefore binds only while some
//! replica of a shard is getting short of disk, or of the memory that its keys take. Each node
//! measures itself (`meter`), and every process keeps each node's last [`StorageReport`]. A node
//! that falls silent changes nothing.

mod allowance;
mod meter;
mod report;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use protocol::Claim;

use self::allowance::Allowance;
pub(crate) use self::meter::{Meter, Reading};
pub use self::report::{Pressure, StorageReport, StorageUse, TenantUse};
use crate::runtime::metric_names::STORAGE_REFUSALS;
use crate::types::{NodeId, Quota};

/// How often a node measures its storage, and how often the others fetch the result.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// What the cluster cannot read from a stored policy. Each node derives it from the policy's text,
/// so it also exists for a policy that an earlier release stored.
pub struct DefaultQuotas {
    /// The quotas that no user wrote, by tenant.
    pub tenants: BTreeMap<String, Quota>,
    /// Whether a claim belongs to an operation with `money`.
    pub moves_money: Box<dyn Fn(&Claim) -> bool + Send + Sync>,
}

/// Why a leader had no room for a new key.
#[derive(Clone, Copy)]
pub(crate) enum Shortage {
    Quota,
    DefaultQuota,
    DiskFull,
}

/// What one process knows about the storage of all nodes.
#[derive(Default)]
pub(crate) struct Capacity {
    reports: Mutex<BTreeMap<NodeId, StorageReport>>,
    defaults: Mutex<Option<Arc<DefaultQuotas>>>,
    refusals: AtomicU64,
    allowance: Mutex<Allowance>,
}

impl Shortage {
    pub(crate) const ALL: [Self; 3] = [Self::Quota, Self::DefaultQuota, Self::DiskFull];

    pub(crate) fn counter(self) -> metrics::Counter {
        let cause = match self {
            Self::Quota => "quota",
            Self::DefaultQuota => "default_quota",
            Self::DiskFull => "disk_full",
        };
        metrics::counter!(STORAGE_REFUSALS, "cause" => cause)
    }
}

impl Capacity {
    /// The last report of each node.
    pub(crate) fn reports(&self) -> MutexGuard<'_, BTreeMap<NodeId, StorageReport>> {
        self.reports.lock().expect("no holder panics")
    }

    /// The highest pressure that any of `nodes` last reported.
    pub(crate) fn pressure(&self, nodes: &[NodeId]) -> Pressure {
        let reports = self.reports();
        let reported = nodes.iter().filter_map(|node| reports.get(node));
        reported.map(|report| report.pressure).max().unwrap_or_default()
    }

    /// Whether all of `nodes` can spare `bytes` that need not be stored. If so, counts them.
    pub(crate) fn take_spare(&self, nodes: &[NodeId], bytes: u64, now: Instant) -> bool {
        let room = nodes.iter().map(|node| allowance::room(self.reports().get(node))).min();
        let room = room.unwrap_or_else(|| allowance::room(None));
        self.allowance.lock().expect("no holder panics").spend(bytes, room, now)
    }

    pub(crate) fn set_defaults(&self, defaults: DefaultQuotas) {
        *self.defaults.lock().expect("no holder panics") = Some(Arc::new(defaults));
    }

    /// `None` until the process has read a policy.
    pub(crate) fn defaults(&self) -> Option<Arc<DefaultQuotas>> {
        self.defaults.lock().expect("no holder panics").clone()
    }

    pub(crate) fn count_refusal(&self, shortage: Shortage) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
        shortage.counter().increment(1);
    }

    /// The claims that this node has refused since it started.
    pub(crate) fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }
}
