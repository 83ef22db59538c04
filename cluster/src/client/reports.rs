//! The statistics that other processes have sent to this one.

use std::collections::BTreeMap;

use super::Client;
use crate::control::stats::Report;

/// The latest report of each process, without a request to any peer.
pub fn received_reports(client: &Client) -> BTreeMap<u64, Report> {
    client.stats().received()
}
