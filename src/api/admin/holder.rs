//! Says when an outcome is unknown only because the gateway that ran the request is unreachable.
//!
//! Such a gateway may be cut off with the API's response in its hands. An operator who released the
//! key now would let the request run twice.

use cluster::{Client, received_reports};
use protocol::cause::Cause;
use protocol::{Record, RecordName, Timestamp};

use super::stats::is_current;
use crate::request::details::{Details, Place};
use crate::stats::{GATEWAY, PROCESS};

/// The gateway that holds a record's latest grant.
pub(super) struct Holder {
    name: String,
    pub(super) node: Option<u64>,
    pub(super) region: Option<String>,
    /// Whether its lease has ended without an outcome, and this process cannot reach it.
    pub(super) is_cut_off: bool,
}

impl Holder {
    /// `None` for a worker's record, and for one of an earlier release.
    pub(super) fn of(
        client: &Client,
        name: &RecordName,
        record: &Record,
        now: Timestamp,
    ) -> Option<Self> {
        let Record::Live(generation) = record else { return None };
        // A generation keeps the details of its first claim, and its lineage those of the later.
        let attempts = generation.timeline(now);
        let details = Details::of_attempt(name, attempts.last()?);
        let place = details.place?;
        let name = details.gateway?.to_owned();

        let members = client.status().members;
        let mut nearby = members.iter().filter(|member| match place {
            Place::Node(id) => member.peer.id.0 == id,
            Place::Region(region) => member.peer.region == region,
        });
        let (node, region) = match place {
            Place::Node(id) => (Some(id), nearby.clone().next().map(|it| it.peer.region.clone())),
            Place::Region(region) => (None, Some(region.to_owned())),
        };

        let has_lapsed =
            record.indeterminate_since().is_some() && generation.cause() == Cause::LeaseExpired;
        let is_cut_off = has_lapsed && {
            let reports = node.is_none().then(|| is_reporting(client, &name)).flatten();
            let has_nodes = nearby.clone().next().is_some();
            reports.map_or(has_nodes && !nearby.any(|member| member.connected), |does| !does)
        };
        Some(Self { name, node, region, is_cut_off })
    }

    /// The warning that precedes the usual advice.
    pub(super) fn warning(&self) -> String {
        let process = match self.node {
            Some(id) => format!("node {id} ({})", self.name),
            None => format!("the gateway {}", self.name),
        };
        let region = self.region.as_ref().map(|region| format!(" in region {region}"));
        format!(
            "The request was sent by {process}{}, which is unreachable. If it is only cut off, it \
             may hold the API's response, which may still arrive and complete this record. Restore \
             its connection first.",
            region.unwrap_or_default()
        )
    }
}

/// Whether a standalone gateway still sends its statistics. `None` if it never has.
fn is_reporting(client: &Client, gateway: &str) -> Option<bool> {
    let name = format!("{GATEWAY}{gateway}");
    let reports = received_reports(client).into_values();
    let own =
        reports.filter(|it| it.operations.get(PROCESS).is_some_and(|it| it.contains_key(&name)));
    own.map(|report| is_current(&report, client.wall())).max()
}
