//! What identifies a request, for every entry point.
//!
//! | Question | Module |
//! |---|---|
//! | Which record decides it? | `naming`, with `field_key`, `record_key`, `sub_account` and `redirect` |
//! | Is it the request that this record has? | `input`, with `context` |
//! | If it has another sender, may it still run? | `other_sender` |
//! | What do records and reports keep of it? | `details`, `site` |

pub(crate) mod context;
pub(crate) mod details;
pub(crate) mod field_key;
pub(crate) mod input;
pub(crate) mod naming;
pub(crate) mod other_sender;
pub(crate) mod record_key;
pub(crate) mod redirect;
pub(crate) mod site;
pub(crate) mod sub_account;
