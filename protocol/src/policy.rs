//! Classifies upstream responses and selects the headers to store.
//!
//! An operation's `store` and `store_headers` settings are validated when the policy is loaded, so
//! they cannot fail when a response arrives.

mod classify;
mod header;

pub use self::classify::{
    Effect, ResponseSource, StoreRuleError, StoreRules, classify, is_never_stored,
};
pub use header::{
    NeverCompared, NeverStored, STORED_HEADERS, check_compared_header, check_stored_header,
    is_stored_header,
};
