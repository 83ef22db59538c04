//! Shorter forms of the values that every key has: its name, its claim, its completion and its
//! completed record. They need feature version 12.
//!
//! A compact form leaves out what is usual or can be derived, and loses nothing. A value that it
//! cannot hold keeps its [envelope](super::envelope). The conversions name every field, so the
//! compiler asks about each new one.

mod command;
pub mod hex;
pub mod name;
mod record;
mod request;

pub use command::CompactCommand;
pub use record::CompactRecord;
