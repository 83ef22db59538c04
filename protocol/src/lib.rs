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

pub mod cause;
pub mod derived;
pub mod fields;
pub mod fingerprint;
#[doc(hidden)]
pub mod internal;
pub mod key;
pub mod lease;
pub mod policy;
pub mod response;
pub mod scope;
pub mod time;

mod compat;
mod legacy;

pub use legacy::{
    annex, command, decide, execution, extension, machine, naming, reconcile, record,
};

pub use command::{Batch, Claim, Command, CommandOutput, Outcome, ShardPosition};
pub use fingerprint::Fingerprint;
pub use key::IdempotencyKey;
pub use lease::{Fence, HolderId, Token};
pub use legacy::decide::decide;
pub use machine::{Machine, RecordStore};
pub use record::{Record, RecordPolicy};
pub use response::StoredResponse;
pub use scope::{RecordName, Scope};
pub use time::{Millis, Timestamp};

#[doc(hidden)]
pub use crate::compat::root::*;
