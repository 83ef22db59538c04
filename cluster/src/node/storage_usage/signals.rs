//! Shows a node's storage in its metrics and its log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use metrics::gauge;

use crate::capacity::{Pressure, Shortage, StorageReport, TenantUse};
use crate::clock;
use crate::runtime::metric_names as names;
use crate::types::NodeId;

/// A series lasts as long as the process, so later tenants share the empty label.
const LABELS_MAX: usize = 100;

/// How often the log repeats which tenants are at their quotas.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Signals {
    node: String,
    /// The tenants with gauges, which must return to zero.
    labels: BTreeSet<String>,
    pressure: Pressure,
    logged_at: Option<Instant>,
}

impl Signals {
    pub(super) fn new(node: NodeId) -> Self {
        for shortage in Shortage::ALL {
            shortage.counter().increment(0);
        }
        Self {
            node: node.to_string(),
            labels: BTreeSet::new(),
            pressure: Pressure::Ample,
            logged_at: None,
        }
    }

    /// Takes the node's `own` report, and the last reports of `all` nodes.
    pub(super) fn update(&mut self, own: &StorageReport, all: &BTreeMap<NodeId, StorageReport>) {
        let usages = own.tenants.iter().map(|tenant| (tenant, tenant.quota_usage(all.values())));
        let mut usages = Vec::from_iter(usages);
        usages.sort_by(|one, other| one.1.total_cmp(&other.1));

        self.export_node(own);
        self.export_tenants(&usages);
        self.log_pressure(own);
        if own.recent_refusals > 0 {
            self.log_quotas(&usages);
        }
    }

    fn export_node(&self, report: &StorageReport) {
        for (resource, usage) in [("disk", report.disk), ("memory", report.memory)] {
            let labels = [("node", self.node.clone()), ("resource", resource.to_owned())];
            gauge!(names::STORAGE_USED, &labels).set(usage.used as f64);
            gauge!(names::STORAGE_LIMIT, &labels).set(usage.limit as f64);
        }

        let labels = [("node", self.node.clone())];
        gauge!(names::STORAGE_USAGE, &labels).set(report.fullness());
        gauge!(names::STORAGE_GROWTH, &labels).set(report.bytes_per_hour as f64 / 3600.0);
    }

    /// Of the tenants that share a label, the last one is shown.
    fn export_tenants(&mut self, usages: &[(&TenantUse, f64)]) {
        let mut values = BTreeMap::new();
        for (tenant, usage) in usages {
            let has_label = self.labels.len() < LABELS_MAX || self.labels.contains(&tenant.tenant);
            let label = if has_label { tenant.tenant.as_str() } else { "" };
            self.labels.insert(label.to_owned());
            values.insert(label, (tenant.keys, tenant.bytes, *usage));
        }

        for label in &self.labels {
            let (keys, bytes, usage) = values.get(label.as_str()).copied().unwrap_or_default();
            let labels = [("node", self.node.clone()), ("tenant", label.clone())];
            gauge!(names::TENANT_KEYS, &labels).set(keys as f64);
            gauge!(names::TENANT_BYTES, &labels).set(bytes as f64);
            gauge!(names::QUOTA_USAGE, &labels).set(usage);
        }
    }

    fn log_pressure(&mut self, report: &StorageReport) {
        if std::mem::replace(&mut self.pressure, report.pressure) == report.pressure {
            return;
        }

        let used_percent = (report.fullness() * 100.0) as u8;
        match report.pressure {
            Pressure::Ample => tracing::info!(used_percent, "storage is no longer short"),
            Pressure::Short => tracing::warn!(
                used_percent,
                "storage is getting short, so default quotas bind, except for operations with \
                 `money`; see `oncegate cluster status`"
            ),
            Pressure::Critical => tracing::warn!(
                used_percent,
                "storage is almost used up, so default quotas bind for all operations; see \
                 `oncegate cluster status`"
            ),
        }
    }

    fn log_quotas(&mut self, usages: &[(&TenantUse, f64)]) {
        if self.logged_at.is_some_and(|at| clock::now() < at + LOG_INTERVAL) {
            return;
        }

        for (tenant, _) in usages.iter().filter(|(_, usage)| *usage >= 1.0) {
            let TenantUse { tenant, keys, bytes, is_default, .. } = tenant;
            let remedy = if *is_default { "add storage" } else { "raise its `quota`" };
            tracing::warn!(tenant, keys, bytes, "a tenant's quota refuses new keys; {remedy}");
            self.logged_at = Some(clock::now());
        }
    }
}
