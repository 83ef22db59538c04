//! Buffers and decompresses HTTP bodies within a process-wide memory budget.

pub mod budget;
pub(crate) mod buffer;
pub(crate) mod decompress;
pub(crate) mod headroom;
pub(crate) mod intake;
pub(crate) mod peek;
