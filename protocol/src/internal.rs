//! The types and state machines that oncegate itself runs.
//!
//! **This module is unstable.** It is public only for the other crates of oncegate, and any release
//! may change it. The same holds for hidden methods elsewhere that take its types.

pub mod annex;
pub mod background;
pub mod command;
pub mod compact;
pub mod decide;
pub mod envelope;
mod evidence;
pub mod execution;
mod formats;
pub mod journal;
pub mod lineage;
pub mod machine;
pub mod naming;
pub mod next;
pub mod packed;
pub mod reconcile;
pub mod record;
mod replay;
pub mod steps;
pub mod stored;

pub use command::{Batch, Claim, Command, CommandOutput, Outcome, ReleaseEvidence};
pub use decide::decide;
pub use machine::{Machine, RecordStore};
pub use record::{Record, RecordPolicy};

pub use crate::fingerprint::request_digest::RequestDigest;
pub use crate::legacy::convert::{NoLegacyForm, to_legacy};

/// The holder of a claim without an attempt ID. Nobody can name it again, so it needs no digest,
/// and the claim's random token identifies it. A [compact] form stores those bytes once.
pub fn anonymous_holder(token: crate::Token) -> crate::HolderId {
    crate::HolderId(*token.as_bytes())
}
