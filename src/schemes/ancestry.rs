//! Traces an operation back through the policies that have been active since a backup.
//!
//! After a restore, an operation's quarantine depends on the earlier operations whose requests it
//! now receives, its *ancestors*. A request that the backup lacks has no record, so only the
//! policies say which operation its retry reaches.
//!
//! Comparing each earlier policy with the active one is not enough. Suppose that `payouts` on
//! `/payouts` is renamed to `transfers` on the same route, and a second change moves `transfers` to
//! `/transfers`. The first and the last policy have neither a name nor a route in common. Only the
//! policy in between shows that they describe the same operation.

use protocol::Timestamp;

use super::precedents::has_same_route;
use super::{ClusterPolicy, PolicyChange};
use crate::config::OperationSettings;

/// The ancestors of one active operation, in each policy since the backup.
#[derive(Clone, Debug)]
pub(crate) struct Ancestry {
    /// Newest first. The first period is the active policy's, and has only the operation itself.
    periods: Vec<Period>,
}

/// The ancestors in one policy.
#[derive(Clone, Debug)]
pub(crate) struct Period {
    /// When the policy was replaced. `Timestamp::MAX` for the active policy.
    pub(crate) until: Timestamp,
    pub(crate) operations: Vec<Ancestor>,
}

/// An operation of one policy, whose requests may now reach the active operation.
#[derive(Clone, Debug)]
pub(crate) struct Ancestor {
    pub(crate) name: String,
    /// The operations of the previous policy whose requests this one took over, as indexes into the
    /// `operations` of that policy's period.
    pub(crate) sources: Vec<usize>,
    /// The index of the previous policy's operation with the same name and route, if there is one.
    pub(crate) unchanged: Option<usize>,
    /// Whether this operation's name leads to the active operation, through any number of renames.
    /// If not, this operation has only lost a route to the active one.
    passes_on_name: bool,
}

impl Ancestor {
    fn new(operation: &OperationSettings, passes_on_name: bool) -> Self {
        Self { name: operation.name.clone(), sources: Vec::new(), unchanged: None, passes_on_name }
    }
}

impl Ancestry {
    /// Returns the ancestry of `operation` if the active policy has been the only one.
    pub(super) fn new(operation: &OperationSettings) -> Self {
        let operations = vec![Ancestor::new(operation, true)];
        Self { periods: vec![Period { until: Timestamp::MAX, operations }] }
    }

    pub(crate) fn oldest_first(&self) -> impl Iterator<Item = &Period> {
        self.periods.iter().rev()
    }

    /// Extends the ancestry one policy further into the past, and returns the ancestors of `active`
    /// in that policy.
    ///
    /// `change` compares the policy to add (`old`) with the active policy (`new`). `next` is the
    /// policy that replaced `change.old`, at the time `until`. It must be the policy that was added
    /// last, or the active policy on the first call.
    pub(super) fn add<'a>(
        &mut self,
        active: &OperationSettings,
        change: &PolicyChange<'a>,
        next: &'a ClusterPolicy,
        until: Timestamp,
    ) -> Vec<&'a OperationSettings> {
        let step = PolicyChange { old: change.old, new: next };
        // For each ancestor in `next`, find the operations of the added policy that it took over.
        let mut in_next = Vec::new();
        for later in self.periods.last_mut().into_iter().flat_map(|period| &mut period.operations) {
            let settings = next.with_unlisted().find(|operation| operation.name == later.name);
            in_next.extend(settings.map(|settings| (later, settings, step.sources(settings))));
        }

        // A direct comparison with the active policy finds some of the ancestors. The others are
        // linked to `active` only by a chain of renames that passes through `next`.
        let mut ancestors = change.sources(active);
        let mut namesakes = ancestors.clone();
        namesakes.retain(|old| change.passes_on_name(old, active));
        for (_, settings, sources) in in_next.iter().filter(|(later, ..)| later.passes_on_name) {
            // After an operation is removed, its name belongs to the unlisted routes until a policy
            // declares it as a former name. The chain must continue through that gap.
            let stands_for_removed = settings.route.is_none() && active.route.is_some();
            let is_namesake =
                |old: &&OperationSettings| stands_for_removed || step.passes_on_name(old, settings);
            namesakes.extend(sources.iter().copied().filter(is_namesake));
        }
        for namesake in &namesakes {
            if position(&ancestors, namesake).is_none() {
                ancestors.push(namesake);
            }
        }

        // Link the period of `next` to the period that is being added.
        for (later, settings, sources) in in_next {
            let is_unchanged = |old: &&OperationSettings| {
                old.name == settings.name && has_same_route(old, settings)
            };
            later.sources = sources.iter().filter_map(|old| position(&ancestors, old)).collect();
            later.unchanged = ancestors.iter().position(is_unchanged);
        }

        let operations =
            ancestors.iter().map(|old| Ancestor::new(old, position(&namesakes, old).is_some()));
        self.periods.push(Period { until, operations: operations.collect() });
        ancestors
    }
}

impl PolicyChange<'_> {
    /// Whether the workers of `old` continue as workers of `new`: either a name leads to both
    /// operations, or both have the same route.
    fn passes_on_name(&self, old: &OperationSettings, new: &OperationSettings) -> bool {
        self.shares_name(old, new) || has_same_route(old, new)
    }
}

fn position(operations: &[&OperationSettings], wanted: &OperationSettings) -> Option<usize> {
    operations.iter().position(|operation| operation.name == wanted.name)
}
