//! Protocols, frameworks, proxies and clients of other projects.

pub(crate) mod clients;
pub(crate) mod django;
pub(crate) mod event_recipes;
pub(crate) mod graphql;
pub(crate) mod grpc;
pub(crate) mod load_balancers;
pub(crate) mod mcp;
pub(crate) mod outside_providers;
pub(crate) mod proxies;
pub(crate) mod webhook_deliveries;
