//! End-to-end tests of the real binary over HTTP.
//!
//! Tests that reproduce a known failure of another system have its case number in their names.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test that cannot go on has failed, and says so"
)]

mod audit;
mod authentication;
mod backups;
mod bench;
mod bodies;
mod claims_api;
mod clients;
mod clocks;
mod console;
mod damaged_files;
mod deployment;
mod dev_upstream;
mod django;
mod draining;
mod encryption;
mod entry_points;
mod event_recipes;
mod expect;
mod files;
mod fingerprint_rules;
mod first_policy;
mod from_openapi;
mod full_disk;
mod graphql;
mod grpc;
mod guarantees;
mod healing;
mod homes;
mod incident;
mod keys;
mod latency;
mod leadership;
mod limits;
mod load_balancers;
mod lookup_secrets;
mod lost_payments;
mod mcp;
mod membership;
mod monitoring;
mod namings;
mod natural_keys;
mod open_files;
mod order_search;
mod outside_providers;
mod passthrough_auth;
mod policies;
mod policy_tools;
mod probe;
mod process_file;
mod profiles;
mod proxies;
mod published_terms;
mod quarantine;
mod quickstart;
mod quota;
mod readiness;
mod reconciler;
mod reconciler_identity;
mod record_details;
mod released;
mod resharding;
mod resolution;
mod response_timing;
mod responses;
mod resume;
mod retention;
mod rollback;
mod rotation;
mod routes;
mod search;
mod second_approval;
mod services;
mod shadow;
mod signals;
mod single_node;
mod spellings;
mod sso;
mod standalone_gateways;
mod startup;
mod storage_logs;
mod stored_errors;
mod streams;
mod support;
mod tenant_admins;
mod terminal;
mod threads;
mod tls;
mod traffic_readiness;
mod transparency;
mod unreadable_policy;
mod upstream_cors;
mod upstreams;
mod verify;
mod webhook_deliveries;
mod websockets;
mod zones;
