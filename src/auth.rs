//! Authenticates tenants and administrators.

pub mod admin;
mod discovery;
mod endpoint;
mod jwks_url;
pub mod tenant;
mod token;
