//! The lines about storage in `oncegate cluster status`.

use bytesize::ByteSize;

use crate::api::responses::{NodeStorageView, StorageView, TenantStorageView};
use crate::telemetry::text::printable;

pub(super) fn lines(storage: &StorageView) -> String {
    let total = storage.keys.map(|keys| format!("storage of the cluster: about {keys} keys\n"));
    let mut lines = total.unwrap_or_default();
    lines.extend(storage.nodes.iter().map(node_line));
    lines.extend(storage.tenants.iter().map(tenant_line));
    lines.extend(storage.tenants.iter().filter_map(quota_notice));

    let refusals = storage.recent_refusals;
    if refusals > 0 {
        lines += &format!("claims refused for storage in the last five minutes: {refusals}\n");
    }
    lines
}

/// What a node's line says in place of "healthy".
pub(super) fn node_trouble(storage: &StorageView, id: u64) -> Option<&'static str> {
    let is_short = storage.nodes.iter().any(|node| node.id == id && node.state != "ok");
    is_short.then_some("short of storage")
}

fn node_line(node: &NodeStorageView) -> String {
    if node.state == "unknown" {
        let last = node.usage * 100.0;
        return format!("storage of node {}: unknown; it last reported {last:.0}% used\n", node.id);
    }

    let sign = if node.growth_bytes_per_hour < 0 { '-' } else { '+' };
    format!(
        "storage of node {}: {:.0}% used; disk {} of {}, {sign}{} an hour; key memory {} of {}\n",
        node.id,
        node.usage * 100.0,
        ByteSize::b(node.disk_bytes),
        ByteSize::b(node.disk_limit_bytes),
        ByteSize::b(node.growth_bytes_per_hour.unsigned_abs()),
        ByteSize::b(node.memory_bytes),
        ByteSize::b(node.memory_limit_bytes),
    )
}

fn tenant_line(tenant: &TenantStorageView) -> String {
    let keys = tenant.quota_keys.map(|keys| format!("{keys} keys"));
    let bytes = tenant.quota_bytes.map(|bytes| ByteSize::b(bytes).to_string());
    let limits = Vec::from_iter(keys.into_iter().chain(bytes)).join(" or ");
    let quota = match (limits.is_empty(), tenant.default_quota) {
        (true, _) => "no quota".to_owned(),
        (false, true) => format!("quota {limits}, only while storage is short"),
        (false, false) => format!("quota {limits}"),
    };

    let name = printable(&tenant.tenant);
    let size = ByteSize::b(tenant.bytes);
    format!("storage of tenant {name}: {} keys, {size} uncompressed; {quota}\n", tenant.keys)
}

fn quota_notice(tenant: &TenantStorageView) -> Option<String> {
    let (headline, state) = match tenant.state.as_str() {
        "filling" => ("QUOTA FILLING", "is near its quota"),
        "money_only" => ("NEW KEYS ARE REFUSED", "gets them only for operations with money"),
        "refused" => ("NEW KEYS ARE REFUSED", "is at its quota"),
        _ => return None,
    };
    let remedy = if tenant.default_quota { "add storage" } else { "raise it in the policy" };
    Some(format!("{headline}: tenant {} {state}; {remedy}\n", printable(&tenant.tenant)))
}
