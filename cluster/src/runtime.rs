//! What every part of a process runs on: threads, tasks, randomness, metric names and failpoints.
//! The simulation replaces the first three.

pub(crate) mod batcher;
pub(crate) mod engine;
pub mod failpoint;
pub(crate) mod memory;
pub(crate) mod metric_catalog;
pub(crate) mod metric_names;
pub(crate) mod priority;
pub(crate) mod random;
pub(crate) mod task;
