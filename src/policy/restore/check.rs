//! Finds out, without a cluster, whether a restore would refuse its policies.

use std::collections::BTreeSet;
use std::path::Path;

use cluster::meta::{Meta, PlacementError, PolicyDocument};
use protocol::decide::{RecordStatus, standing};
use protocol::record::OnUnknown;
use protocol::{Record, RecordName, Timestamp};

use super::homes::{Regions, RestoredHomes};
use super::{PolicyChoice, RestoreError, installation, policies};
use crate::policy::apply::{NAMED_MAX, listed};
use crate::policy::plan::Plan;
use crate::policy::{ApplyError, BackupNamings, PolicyUpdate};
use crate::schemes::PolicyChange;

/// The policy changes of a restore, and the records that stand in their way.
pub(crate) struct PolicyCheck {
    plan: Plan,
    unprotected: BTreeSet<String>,
    pub(crate) warnings: Vec<String>,
    /// Set if the nodes lack the zones that a home needs.
    pub(crate) misplaced: Option<PlacementError>,
}

impl PolicyCheck {
    /// Plans the changes for a new cluster with nodes in `regions`.
    pub(crate) fn new(
        backup: &PolicyDocument,
        namings: &BackupNamings,
        choice: &PolicyChoice,
        regions: &Regions,
        folder: &Path,
    ) -> Result<Self, RestoreError> {
        let (stored, replacement) = policies(backup, choice, folder)?;
        let last = replacement.as_ref().unwrap_or(&stored);
        let (warnings, misplaced) = match RestoredHomes::plan(last, &stored, &namings.sets, regions)
        {
            Ok(homes) => (homes.warnings, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let metadata = Meta { policy: Some(backup.clone()), ..Meta::default() };
        let plan_for =
            |update, policy| Plan::new(update, policy, Vec::new(), &metadata, &namings.former);
        let install = installation(backup, namings.clone(), folder);
        let mut plan = plan_for(install.clone(), stored).map_err(RestoreError::Backup)?;
        if let PolicyChoice::Replacement { text, abandon_old_names } = choice
            && let Some(policy) = replacement
        {
            let (text, abandon_old_names) = (text.clone(), *abandon_old_names);
            let update = PolicyUpdate { text, abandon_old_names, from_backup: None, ..install };
            plan = plan_for(update, policy).map_err(RestoreError::InvalidReplacement)?;
        }
        Ok(Self { plan, unprotected: BTreeSet::new(), warnings, misplaced })
    }

    /// Whether the result depends on the records. Only then must they be [added](Self::add).
    pub(crate) fn needs_records(&self) -> bool {
        self.plan.unprotecting().is_some()
    }

    /// Notes a record of the backup, unless it has expired by `now`.
    pub(crate) fn add(&mut self, name: &RecordName, record: &Record, now: Timestamp) {
        let Some((generation, scope)) = record.occupant().zip(name.scope()) else { return };
        let operation = scope.operation.or_else(|| generation.operation.clone());
        // An empty operation marks an approval request.
        let is_key = operation.as_deref() != Some("");
        let operation = operation.unwrap_or_default();
        let change =
            self.plan.replaced.as_ref().map(|old| PolicyChange { old, new: &self.plan.policy });
        if is_key
            && self.unprotected.len() <= NAMED_MAX
            && generation.terms.on_unknown != OnUnknown::Forget
            && standing(now, Some(record)) != RecordStatus::Absent
            && change.is_some_and(|it| it.ends_protection(&operation))
        {
            self.unprotected.insert(operation);
        }
    }

    /// Fails if the replacement would stop protecting a record.
    pub(crate) fn finish(self) -> Result<(), RestoreError> {
        if self.unprotected.is_empty() {
            return Ok(());
        }
        Err(RestoreError::InvalidReplacement(ApplyError::OldNames(listed(&self.unprotected))))
    }
}
