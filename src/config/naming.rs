//! Former namings: how earlier policies named the records that may still exist.
//!
//! A policy change never renames a record. What it replaces is kept, as a [`FormerNaming`], and is
//! run on each request until none of its records is left. See `service::naming`.

mod ancestry;
mod changes;
mod document;
mod former;
mod isolation;
mod links;
mod paths;
mod precedents;
mod sets;
mod tenant_moves;
#[cfg(test)]
mod tests;
mod workers;

pub(crate) use ancestry::Ancestry;
pub(crate) use changes::{Barrier, PolicyChange, identifies_alike};
pub(crate) use document::{ApiKeyOwner, FormerNaming, FormerRules, NamingHistory, RULES_MAX};
pub(crate) use former::{FormerNamings, FormerPolicy, NO_BOUNDARY, NamingEnd};
pub(crate) use links::LinkedName;
pub(crate) use paths::FoundSpellings;
pub(crate) use precedents::{LookupReach, Precedent, Precedents};
pub(crate) use sets::SetNames;
pub(crate) use tenant_moves::{MoveTo, TenantSource};
