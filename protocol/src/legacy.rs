//! The released types, which are also the formats of feature versions 5 to 7.
//!
//! Programs build these types as literals and match them exhaustively, so they never change. They
//! are views: each function converts its arguments, calls [`crate::internal`] and converts the
//! result. The cluster uses the same conversions to read old data, and to write it during a rolling
//! upgrade. A type that has never needed to change is shared with `internal` and re-exported here.

pub mod annex;
pub mod command;
pub(crate) mod convert;
pub mod decide;
pub mod execution;
pub mod extension;
pub mod machine;
pub mod naming;
pub mod reconcile;
pub mod record;
pub(crate) mod request_digest;

#[cfg(test)]
mod tests;
