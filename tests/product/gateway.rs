//! Requests and responses on their way through the gateway.

pub(crate) mod bodies;
mod connections;
mod escapes;
pub(crate) mod expect;
mod late_responses;
pub(crate) mod latency;
pub(crate) mod limits;
mod mismatches;
mod outages;
pub(crate) mod real_servers;
mod releases;
pub(crate) mod response_timing;
pub(crate) mod responses;
pub(crate) mod routes;
pub(crate) mod services;
pub(crate) mod shadow;
mod shares;
mod slow_clients;
pub(crate) mod stored_errors;
pub(crate) mod streams;
mod surrogates;
pub(crate) mod transparency;
mod uploads;
pub(crate) mod upstream_cors;
pub(crate) mod upstreams;
pub(crate) mod websockets;
