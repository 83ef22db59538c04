//! Support for deterministic simulation and fuzzing. No release build includes it.

pub mod formats;
pub mod simulation;

pub use crate::backup::objects::{index_without_proofs, untagged_index};
