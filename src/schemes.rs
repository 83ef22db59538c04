//! Keeps track of previous key schemes, so that a retry finds its record after a policy change.
//!
//! A record's name is derived from the request and the policy: it includes the tenant, the
//! operation and the key. Suppose that a payment runs under the operation `payouts`, and an
//! operator renames the operation to `transfers` before the client retries. The retry now gets a
//! different record name. If it looked only there, it would find nothing and pay again.
//!
//! A policy change never renames a record. Instead, the cluster keeps the replaced settings as a
//! *previous key scheme*, which commands call a former naming. Every request is also named by each
//! previous key scheme, until that scheme has no records left. `request::naming` performs those
//! lookups. The submodules use three further terms:
//!
//! - The *barrier* is the step of a policy change in which every shard switches to the new scheme.
//! - A scheme's *boundary* is the highest fence that had been granted when the scheme was replaced.
//! - The *census* counts each scheme's remaining records in the background, so that empty schemes
//!   can be dropped.
//!
//! # Where to find things
//!
//! - `cluster_policy` joins a parsed policy and this state.
//! - `changes` decides what to keep of a replaced policy, `document` is the stored form of that,
//!   and `previous` indexes it for requests.
//! - `links`, `paths` and `sets` supply the other operation names, paths and shard sets under which
//!   a request may have a record. `isolation` hides old shared records from new credentials.
//! - `workers` warns of changes that no previous key scheme can make safe.
//! - `precedents`, `ancestry` and `tenant_moves` compare policies after a restore. A request that
//!   the backup lacks has no record to find, so `recovery::quarantine` relies on these instead.

mod ancestry;
mod changes;
mod cluster_policy;
mod document;
mod isolation;
mod links;
mod paths;
mod precedents;
mod previous;
mod scopes;
mod sets;
mod tenant_moves;
#[cfg(test)]
mod tests;
mod workers;

pub(crate) use ancestry::Ancestry;
pub(crate) use changes::{Barrier, PolicyChange};
pub(crate) use cluster_policy::ClusterPolicy;
pub(crate) use document::{ApiKeyOwner, PreviousRules, PreviousScheme, RULES_MAX, SchemeHistory};
pub(crate) use links::LinkedName;
pub(crate) use paths::FoundVariants;
pub(crate) use precedents::{LookupReach, Precedent, Precedents};
pub(crate) use previous::{NO_BOUNDARY, PreviousPolicy, PreviousSchemes, SchemeEnd};
pub(crate) use sets::SetNames;
pub(crate) use tenant_moves::{MoveTo, TenantSource};
