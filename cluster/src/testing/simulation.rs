//! Deterministic simulation of whole nodes, on one thread with tokio's paused time.
//!
//! The node, router, shards, replicas, WAL writer and recovery are production code. The disk
//! ([`Host`]), record storage engine, network ([`Network`]), clocks and randomness ([`Machine`])
//! are simulated. All derive from one seed, so runs are reproducible.
//!
//! Killing a machine stops all its tasks at once, and none is polled again. Pausing it suspends
//! them while time advances, like SIGSTOP. Work that uses threads in production runs as tasks.

mod host;
mod machine;
mod network;

pub use self::host::{DirectoryCopy, Host, HostTuning};
pub(crate) use self::machine::MachineRng;
pub use self::machine::{Machine, take_steps};
pub use self::network::{Network, Traffic};
