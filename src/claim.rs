//! Builds claims, submits them and interprets the answers, for the gateway and the claims API.
//!
//! A claim passes `rate_limit`, `builder`, `submit` and `review`. The other modules make a response
//! of what the shard has answered.

pub(crate) mod blocked_key;
mod builder;
pub(crate) mod misrouted;
pub(crate) mod other_operation;
mod other_sender;
pub(crate) mod rate_limit;
pub(crate) mod replay;
pub(crate) mod review;
pub(crate) mod submit;

pub(crate) use self::builder::{ClaimBuilder, PreparedClaim, require_keys};
