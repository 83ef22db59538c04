//! Callers, admins and the protection of their data.

pub(crate) mod audit;
pub(crate) mod authentication;
mod certificates;
mod context;
pub(crate) mod encryption;
pub(crate) mod erasure;
pub(crate) mod lookup_secrets;
pub(crate) mod passthrough_auth;
mod published;
pub(crate) mod rotation;
pub(crate) mod second_approval;
pub(crate) mod split_cookies;
pub(crate) mod sso;
pub(crate) mod tenant_admins;
pub(crate) mod tls;
