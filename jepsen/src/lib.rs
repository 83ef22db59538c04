//! Jepsen-style fault injection tests for oncegate.
//!
//! The system under test is a black box, driven through its binary, its scripts and HTTP. The
//! harness imports none of its code, so the checkers cannot share a bug with it.
//!
//! A [`workload`] produces operations from a seeded [`generator`]. A [`client`] records each one in
//! the [`history`] as an invocation followed by *ok* (took effect), *fail* (did not and never will)
//! or *info* (outcome unknown). Meanwhile the [`nemesis`] injects process, network, disk and clock
//! faults, and an [`operator`] reconfigures the cluster. The [`upstream`] writes every execution to
//! a durable ledger. A [`run`] applies load under faults, heals the cluster, performs final reads
//! and passes the history and the ledger to every [`checker`].
//!
//! The `scenario` module replaces the random nemesis with scripted fault sequences. The `swarm`
//! module is workload w6, which varies the features and the operator's procedures instead.

#![forbid(unsafe_code)]

pub mod checker;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod dialer;
mod fingerprint;
mod former_hosts;
mod forwarder;
pub mod generator;
pub mod history;
pub mod http;
pub mod layout;
pub mod matrix;
pub mod model;
pub mod nemesis;
pub mod operation;
pub mod operator;
pub mod policy;
pub mod proxy;
mod readiness;
pub mod report;
pub mod restored;
pub mod run;
mod scenario;
pub mod script;
mod skips;
mod swarm;
pub mod tool;
pub mod upstream;
pub mod workload;
