//! An explicit-state model of changing the naming under traffic: one key, up to two callers,
//! several shards, and a sequence of policies.
//!
//! The shards run the production [`Machine`](protocol::Machine) with its
//! [qualifiers](protocol::naming::Qualifier), and replicas use the production
//! [`NameStatus`](protocol::naming::NameStatus) and
//! [`answer_applied`](protocol::decide::answer_applied). The [`gateway`], the
//! [`coordinator`] and [`restore`] are specifications of code outside this crate.
//!
//! Callers retry without limit. A run is bounded by its number of grants, and the
//! [invariants](invariant::Invariant) are checked on the first grant beyond the bound too. An
//! attempt keeps the metadata that it started with and may stall before any step, which covers
//! stale gateways and delayed commands.
//!
//! Every claim is admitted, every grant counts as an execution until it is released, and time
//! advances in steps that end all leases and retentions. The one-key model covers those rules.
//!
//! Each [variant](config::Variant) removes one rule. [`runs::detecting`] returns the run that must
//! then violate an invariant.
//!
//! The model has two concurrent attempts and three policies that move, revert, reuse, split or
//! merge names across two shards. Its events are stale gateways and replicas, releases, takeovers,
//! expiry, imports, retirement, crashes of gateways and coordinators, and a restore into one or
//! three shards. Each run combines some of them, and allows any number of retries but at most three
//! grants.

pub(crate) mod config;
pub(crate) mod coordinator;
pub(crate) mod explore;
pub(crate) mod gateway;
pub(crate) mod invariant;
pub(crate) mod restore;
pub(crate) mod runs;
pub(crate) mod shard;
pub(crate) mod world;
