//! End-to-end tests of the real binary over HTTP, grouped by subject.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a test that cannot go on has failed, and says so"
)]

mod access;
mod configuration;
mod gateway;
mod guarantees;
mod integrations;
mod operations;
mod records;
mod recovery;
mod replication;
mod support;
mod tools;
