//! The deterministic core of oncegate's claim protocol.
//!
//! A *record* is the state stored for one [`RecordName`]. [`decide()`] maps a record and a
//! [`Command`] to the next record and an outcome. [`Machine`] applies the commands of a log entry
//! to a [`RecordStore`]. [`execution`] is the gateway's state machine for one upstream request.
//!
//! This crate has no clocks, randomness, I/O or async code. Time, identity and random values are
//! arguments, so replicas that apply the same log hold the same records, and the model checker runs
//! the production code.

#![forbid(unsafe_code)]

pub mod annex;
pub mod background;
pub mod cause;
pub mod command;
pub mod compact;
pub mod decide;
pub mod derived;
pub mod envelope;
pub mod execution;
pub mod fields;
pub mod fingerprint;
pub mod journal;
pub mod key;
pub mod lease;
pub mod lineage;
pub mod machine;
pub mod naming;
pub mod next;
pub mod packed;
pub mod policy;
pub mod reconcile;
pub mod record;
pub mod response;
pub mod scope;
pub mod steps;
pub mod stored;
pub mod time;
pub mod untagged;

mod evidence;
mod formats;
mod replay;

pub use command::{Batch, Claim, Command, CommandOutput, Outcome, ReleaseEvidence, ShardPosition};
pub use decide::decide;
pub use fingerprint::{Fingerprint, RequestDigest};
pub use key::IdempotencyKey;
pub use lease::{Fence, HolderId, Token, anonymous_holder};
pub use machine::{Machine, RecordStore};
pub use record::{Record, RecordPolicy};
pub use response::StoredResponse;
pub use scope::{RecordName, Scope};
pub use time::{Millis, Timestamp};
