//! Keys, their records and how operators resolve them.

pub(crate) mod claims_api;
mod decisions;
pub(crate) mod default_quota;
pub(crate) mod entry_points;
mod error_pages;
pub(crate) mod fingerprint_rules;
pub(crate) mod incident;
pub(crate) mod keys;
pub(crate) mod natural_keys;
mod on_call;
pub(crate) mod order_search;
mod outages;
mod pairs;
pub(crate) mod quota;
pub(crate) mod reconciler;
pub(crate) mod reconciler_identity;
mod reconciler_misses;
mod reconciler_references;
mod reconciler_switch;
pub(crate) mod record_details;
pub(crate) mod resolution;
pub(crate) mod resume;
pub(crate) mod retention;
pub(crate) mod search;
