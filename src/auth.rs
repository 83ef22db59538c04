//! Authenticates tenants and administrators.

pub mod admin;
mod discovery;
mod endpoint;
mod jwks_url;
pub(crate) mod published;
pub mod tenant;
mod token;
