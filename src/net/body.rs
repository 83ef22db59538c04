//! Buffers and decompresses HTTP bodies within a process-wide memory budget.

pub(crate) mod buffer;
pub(crate) mod decompress;
pub(crate) mod peek;
