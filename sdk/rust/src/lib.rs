//! A client for the oncegate claims API.
//!
#![doc = include_str!("../README.md")]

mod batcher;
mod client;
mod error;
mod in_flight;
mod key;
mod layer;
mod lease;
mod memory;
mod message;
mod outcome;
mod pacer;
mod protocol;
mod recovery;
#[cfg(test)]
mod tests;
mod transport;
mod unsent;

pub use client::Client;
pub use error::{BoxError, Error, NothingSent, Problem};
pub use key::encode_key;
pub use layer::{Idempotency, IdempotencyLayer};
pub use lease::Grant;
pub use message::Body;
pub use outcome::{FinalError, Outcome};
