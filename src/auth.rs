//! Authenticates tenants and administrators.

pub(crate) mod admin;
mod discovery;
mod endpoint;
mod jwks_url;
pub(crate) mod published;
pub(crate) mod tenant;
mod token;
