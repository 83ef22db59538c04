//! The databases in which applications keep required journals.

use std::collections::{BTreeMap, BTreeSet};

use protocol::Timestamp;
use protocol::journal::{Database, Replacement, origin_of};
use serde::{Deserialize, Serialize};

/// The most identities and acceptances. Replicas must agree on both. The oldest are dropped, after
/// which their requests wait for an operator.
const SEEN_MAX: usize = 2000;
const ACCEPTED_MAX: usize = 500;

/// When a request first ran in each database, by identity.
pub(crate) type SeenDatabases = BTreeMap<String, Timestamp>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Databases {
    /// Backups keep these.
    pub(crate) seen: SeenDatabases,
    /// Those that were in use when the restored backup was taken.
    restored: BTreeSet<String>,
    accepted: Vec<Acceptance>,
}

/// An operator's permission for requests to continue in a database that may lack their steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acceptance {
    /// The operation's name in the policy.
    pub operation: String,
    /// `None` stands for all tenants.
    pub tenant: Option<String>,
    /// The identity of the accepted database.
    pub database: String,
    /// The requests that it applies to.
    pub replaces: Replacement,
}

protocol::envelope! { struct Databases { seen, restored, accepted } }
protocol::envelope! { struct Acceptance { operation, tenant, database, replaces } }

/// Each change is safe to repeat. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DatabaseChange {
    Seen(String),
    /// The databases of a backup that is being restored.
    Restored(SeenDatabases),
    Accepted(Acceptance),
}

impl Databases {
    pub(super) fn apply(&mut self, at: Timestamp, change: DatabaseChange) {
        match change {
            DatabaseChange::Seen(id) => {
                self.seen.entry(id).or_insert(at);
                if self.seen.len() > SEEN_MAX {
                    let oldest = self.seen.values().min().copied();
                    self.seen.retain(|_, seen_at| Some(*seen_at) != oldest);
                }
            }
            DatabaseChange::Restored(seen) => {
                self.restored = latest_copies(&seen);
                self.seen = seen;
                self.accepted.clear();
            }
            DatabaseChange::Accepted(acceptance) => {
                self.accepted.retain(|earlier| *earlier != acceptance);
                self.accepted.push(acceptance);
                self.accepted.drain(..self.accepted.len().saturating_sub(ACCEPTED_MAX));
            }
        }
    }

    /// Which of a tenant's requests to an operation may move to the database `id`.
    pub(crate) fn describe(&self, id: &str, operation: &str, tenant: &str) -> Database {
        let applies = |acceptance: &&Acceptance| {
            acceptance.database == id
                && acceptance.operation == operation
                && acceptance.tenant.as_ref().is_none_or(|only| only == tenant)
        };
        let accepted = self.accepted.iter().filter(applies);
        let replaces = Vec::from_iter(accepted.map(|acceptance| acceptance.replaces.clone()));
        let spans_restore = self.restored.contains(id) || !replaces.is_empty();
        Database { id: id.to_owned(), spans_restore, replaces, has_journal: false }
    }
}

/// Leaves out the databases that a failover has replaced.
fn latest_copies(seen: &SeenDatabases) -> BTreeSet<String> {
    let mut by_age = Vec::from_iter(seen.keys());
    by_age.sort_by_key(|id| seen[*id]);
    let mut latest = BTreeMap::new();
    for id in by_age {
        latest.insert(origin_of(id), id.clone());
    }
    latest.into_values().collect()
}
