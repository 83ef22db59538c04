//! Deploying, starting, watching and stopping processes.

pub(crate) mod deployment;
pub(crate) mod draining;
pub(crate) mod files;
pub(crate) mod monitoring;
pub(crate) mod open_files;
pub(crate) mod readiness;
mod regional_apis;
pub(crate) mod signals;
pub(crate) mod single_node;
pub(crate) mod startup;
pub(crate) mod threads;
pub(crate) mod traffic_readiness;
