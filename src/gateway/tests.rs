//! Black-box gateway tests, with real sockets and a backend that runs the real state machine.

pub(in crate::gateway) mod http2_stub;
pub(in crate::gateway) mod stub;

mod any;
mod authentication;
mod background;
mod bodies;
mod callers;
mod client;
mod compression;
mod context;
mod cors;
mod expect;
mod fairness;
mod fallback_header;
mod field_keys;
mod fingerprint;
mod graphql;
mod grpc;
mod http2;
mod json_rpc;
mod lifecycle;
mod limits;
mod natural_keys;
mod neighbours;
mod ordinary_api;
mod outage;
mod passthrough;
mod profiles;
mod protobuf_keys;
mod refresh;
mod released_keys;
mod scarce_memory;
mod serving;
mod shadow;
mod shared_connections;
mod split_cookies;
mod storage_rules;
mod streams;
mod sub_accounts;
mod timing;
mod tls;

use std::path::Path;

use crate::config::{OperationSettings, Policy};
use crate::schemes::ClusterPolicy;

/// The API key of the tenant `acme`, and its SHA-256.
const API_KEY: &str = "acme-key";
const API_KEY_SHA256: &str = "afacab3575137afa4e00d9cbcafcb14c9ae25f779d964eb0ea5b2c4eb5dfd163";

/// A policy with the tenant `acme` and these operations.
pub(in crate::gateway) fn policy(operations: &str) -> ClusterPolicy {
    let text = format!(
        "{operations}\n[[tenant]]\nname = \"acme\"\n\
         credentials = [{{ name = \"web\", api_key_sha256 = \"{API_KEY_SHA256}\", \
         use = [\"gateway\"] }}]\n",
    );
    match Policy::parse_at_startup(Path::new("policy.toml"), &text) {
        Ok((policy, _)) => policy.into(),
        Err(refused) => panic!("{refused:?}"),
    }
}

/// An operation with the default settings.
pub(in crate::gateway) fn settings() -> OperationSettings {
    let policy = policy("[[operation]]\nmatch = \"POST /orders\"\nname = \"orders\"\n");
    policy.listed().next().unwrap().clone()
}
