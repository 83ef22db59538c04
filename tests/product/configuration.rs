//! Policies and process files, and changes to them.

pub(crate) mod first_policy;
pub(crate) mod from_openapi;
pub(crate) mod namings;
pub(crate) mod policies;
mod policy_files;
pub(crate) mod policy_init;
pub(crate) mod policy_tools;
pub(crate) mod process_file;
pub(crate) mod profiles;
pub(crate) mod published_terms;
pub(crate) mod spellings;
pub(crate) mod unreadable_policy;
