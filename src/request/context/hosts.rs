//! Tells a host name that may select an account from one that only selects a way to the cluster.

use std::net::IpAddr;

use http::header::HOST;
use http::{HeaderMap, HeaderName};

use crate::config::policy::services::{canonical_host, without_port};
use crate::request::details::{machine_name, own_gateway};
use crate::store::Store;

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// The host that the client has asked for, if a retry must ask for it too. A proxy that replaces
/// `Host`, perhaps with the name of a replica, keeps the client's in `X-Forwarded-Host`.
pub(super) fn compared(headers: &HeaderMap, store: &Store) -> Option<String> {
    let line = headers.get(FORWARDED_HOST).or(headers.get(HOST))?;
    let host = without_port(line.to_str().ok()?.split(',').next()?.trim());

    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if is_address || host.is_empty() {
        return None;
    }
    let host = canonical_host(host);
    (host != "localhost" && has_one_region(store) && !is_of_node(&host, store)).then_some(host)
}

/// The region of a standalone gateway. The metadata does not list it, so hosts are compared only
/// among the requests of one such region.
pub(super) fn own_region(store: &Store) -> &'static str {
    let meta = store.meta().borrow().clone();
    let region = own_gateway().map_or("", |gateway| &gateway.region);
    if meta.nodes.values().any(|node| node.region == region) { "" } else { region }
}

/// Each of several regions may have a name of its own for the same API.
fn has_one_region(store: &Store) -> bool {
    let meta = store.meta().borrow().clone();
    let mut regions = meta.nodes.values().map(|node| &node.region);
    regions.next().is_none_or(|first| regions.all(|region| region == first))
}

/// Whether `host` is the name of this machine or of a node, with or without its domain.
fn is_of_node(host: &str, store: &Store) -> bool {
    let addresses = store.addresses();
    // A lone machine may be called `api`, and serve that name in the domain of each tenant.
    let may_add_domain = addresses.len() > 1;
    let names = addresses.values().filter_map(|address| address.host_name());
    names
        .chain([machine_name()])
        .any(|name| abbreviates(host, name) || (may_add_domain && abbreviates(name, host)))
}

/// Whether `short` is `name`, or its first labels.
fn abbreviates(short: &str, name: &str) -> bool {
    let start = name.get(..short.len()).filter(|start| start.eq_ignore_ascii_case(short));
    start.is_some() && matches!(name.as_bytes().get(short.len()), None | Some(b'.'))
}
