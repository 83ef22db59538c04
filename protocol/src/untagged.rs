//! Records and commands without tagged sections: the stored format of feature versions 5 to 7.
//!
//! Data directories and backups hold the serde encoding of these types, so their fields and
//! variants never change. Records are also still written this way: a replica stores a record in the
//! encoding of the log entry that changed it, and digests compare bytes. A type whose encoding is
//! the same today is shared with the rest of the crate.

mod annex;
mod command;
mod convert;
mod extension;
mod record;
mod request_digest;

#[cfg(test)]
mod tests;

pub use annex::Trail;
pub use command::{Batch, Claim, Command, Import, LogEntry, Verdict};
pub use convert::to_untagged;
pub use record::{Generation, Record, RecordPolicy, Tombstone};
pub use request_digest::RequestDigest;
