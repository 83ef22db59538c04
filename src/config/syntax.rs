//! Reads TOML files, tables and values, and reports errors with their positions.

pub(crate) mod diagnostic;
pub(super) mod duration;
pub(super) mod file;
pub(crate) mod limits;
mod misplaced;
pub(crate) mod pasted;
pub(super) mod reads;
pub(super) mod section;
pub(super) mod time;
