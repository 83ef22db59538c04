//! The resources of a process, as values in its report.

use std::cmp::Reverse;

use cluster::stats::{INTERVAL, Values};
use cluster::{Client, received_reports};

use super::{PROCESS, process_id, process_name};
use crate::admission::usage::{self, Holding};

// Each is followed by a resource. Processes of different releases exchange these names.
pub(crate) const USED: &str = "used:";
pub(crate) const LIMIT: &str = "limit:";
/// Counts the last minute.
pub(crate) const REFUSED: &str = "refused:";
/// The resource is followed by a tenant and perhaps an operation, each on a line of its own.
const HELD: &str = "held:";

/// Replaces the use, the limits and the holders in `values` with this process's present ones.
pub(super) fn update(values: &mut Values) {
    values.retain(|name, _| [USED, LIMIT, HELD].iter().all(|kind| !name.starts_with(kind)));
    for usage in usage::current() {
        let resource = usage.resource;
        values.insert(format!("{USED}{resource}"), usage.used);
        values.insert(format!("{LIMIT}{resource}"), usage.limit);

        for Holding { tenant, operation, amount } in usage.holdings {
            let operation = operation.map(|name| format!("\n{name}")).unwrap_or_default();
            values.insert(format!("{HELD}{resource}\n{tenant}{operation}"), amount);
        }
    }
}

/// The name and the values of this process, and of those that report to it. It waits for no peer.
pub(crate) fn by_process(client: &Client) -> Vec<(String, Values)> {
    let mut reports = received_reports(client);
    let own = reports.remove(&process_id()).and_then(|mut own| own.operations.remove(PROCESS));
    let mut own = own.unwrap_or_default();
    update(&mut own);

    let mut others = Vec::from_iter(reports.into_values());
    others.retain(|report| client.wall().since(report.at) <= INTERVAL.times(3));
    others.sort_by_key(|report| Reverse(report.at));

    // A node that has restarted has two reports, of which the newer comes first.
    let mut all = vec![(process_name(client), own)];
    for mut report in others {
        all.extend(report.operations.remove(PROCESS).map(|values| (report.name, values)));
    }
    all.sort_by(|(left, _), (right, _)| left.cmp(right));
    all.dedup_by(|(left, _), (right, _)| left == right);
    all
}

/// Who holds most of `resource`, largest first.
pub(crate) fn holdings(values: &Values, resource: &str) -> Vec<Holding> {
    let prefix = format!("{HELD}{resource}\n");
    let mut holdings = Vec::from_iter(values.iter().filter_map(|(name, amount)| {
        let mut names = name.strip_prefix(&prefix)?.splitn(2, '\n').map(str::to_owned);
        Some(Holding { tenant: names.next()?, operation: names.next(), amount: *amount })
    }));
    holdings.sort_by_key(|holding| Reverse(holding.amount));
    holdings
}
