//! The databases that hold the API's journals: a primary, its standby, and one of a replica's own.

use std::collections::BTreeSet;

use super::journal::Journals;

pub(super) struct Databases {
    primary: Journals,
    /// What the primary had when its standby stopped following it.
    standby: Journals,
    /// The second replica's database, once it has one of its own.
    second: Option<Journals>,
    /// The steps that a failover has lost, by provider key.
    lost: BTreeSet<String>,
}

impl Default for Databases {
    fn default() -> Self {
        let primary = Journals::new("primary");
        Self { standby: primary.clone(), primary, second: None, lost: BTreeSet::new() }
    }
}

impl Databases {
    pub(super) fn of(&mut self, replica: usize) -> &mut Journals {
        match &mut self.second {
            Some(second) if replica == 1 => second,
            _ => &mut self.primary,
        }
    }

    pub(super) fn add_second(&mut self) {
        self.second.get_or_insert_with(|| Journals::new("second"));
    }

    pub(super) fn stop_replication(&mut self) {
        self.standby = self.primary.clone();
    }

    /// Promotes the standby, and returns its new identity.
    pub(super) fn fail_over(&mut self) -> String {
        self.lost.extend(self.primary.rewind_to(&self.standby));
        self.primary.identity.clone()
    }

    /// Whether this transaction only writes again what a failover has lost.
    pub(super) fn replaces_lost(&mut self, step_key: &str) -> bool {
        self.lost.remove(step_key)
    }
}
