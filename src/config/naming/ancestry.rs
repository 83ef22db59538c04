//! Traces an operation back through the policies since a backup.
//!
//! A request that the backup lacks has no record, so only the policies say which operation its
//! retry reaches. Comparing each of them with the active one is not enough. After two renames, they
//! may have neither a name nor a route in common, and only the policy in between links them.

use protocol::Timestamp;

use super::PolicyChange;
use super::precedents::has_same_route;
use crate::config::{OperationSettings, Policy};

/// The operations whose requests an active one has taken over, in each policy since the backup.
#[derive(Clone, Debug)]
pub(crate) struct Ancestry {
    /// Newest first. The first has only the operation itself.
    periods: Vec<Period>,
}

/// The time of one policy.
#[derive(Clone, Debug)]
pub(crate) struct Period {
    pub(crate) until: Timestamp,
    pub(crate) operations: Vec<Ancestor>,
}

/// One operation of one policy.
#[derive(Clone, Debug)]
pub(crate) struct Ancestor {
    pub(crate) name: String,
    /// The operations whose requests it took, as positions in the period before.
    pub(crate) sources: Vec<usize>,
    /// The one of them that had its name and its route.
    pub(crate) unchanged: Option<usize>,
    /// Whether its name leads to the active operation. Otherwise it has only lost a route to that.
    passes_on_name: bool,
}

impl Ancestor {
    fn new(operation: &OperationSettings, passes_on_name: bool) -> Self {
        Self { name: operation.name.clone(), sources: Vec::new(), unchanged: None, passes_on_name }
    }
}

impl Ancestry {
    /// The ancestry if the active policy has been the only one.
    pub(super) fn new(operation: &OperationSettings) -> Self {
        let operations = vec![Ancestor::new(operation, true)];
        Self { periods: vec![Period { until: Timestamp::MAX, operations }] }
    }

    pub(crate) fn oldest_first(&self) -> impl Iterator<Item = &Period> {
        self.periods.iter().rev()
    }

    /// Adds the old policy of `change`, which `next` replaced at `until`, and returns its ancestors
    /// of `active`. The policy `next` must be the one that was added last, or else the active one.
    pub(super) fn add<'a>(
        &mut self,
        active: &OperationSettings,
        change: &PolicyChange<'a>,
        next: &'a Policy,
        until: Timestamp,
    ) -> Vec<&'a OperationSettings> {
        let step = PolicyChange { old: change.old, new: next };
        let mut heirs = Vec::new();
        for heir in self.periods.last_mut().into_iter().flat_map(|period| &mut period.operations) {
            let settings = next.with_unlisted().find(|operation| operation.name == heir.name);
            heirs.extend(settings.map(|settings| (heir, settings, step.sources(settings))));
        }

        let mut ancestors = change.sources(active);
        let mut namesakes = ancestors.clone();
        namesakes.retain(|old| change.passes_on_name(old, active));
        for (_, settings, sources) in heirs.iter().filter(|(heir, ..)| heir.passes_on_name) {
            // The name of a removed operation is an unlisted one until a policy declares it.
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

        for (heir, settings, sources) in heirs {
            let is_unchanged = |old: &&OperationSettings| {
                old.name == settings.name && has_same_route(old, settings)
            };
            heir.sources = sources.iter().filter_map(|old| position(&ancestors, old)).collect();
            heir.unchanged = ancestors.iter().position(is_unchanged);
        }

        let operations =
            ancestors.iter().map(|old| Ancestor::new(old, position(&namesakes, old).is_some()));
        self.periods.push(Period { until, operations: operations.collect() });
        ancestors
    }
}

impl PolicyChange<'_> {
    /// Whether the workers of `old` reach `new`, by a declaration or through the route of both.
    fn passes_on_name(&self, old: &OperationSettings, new: &OperationSettings) -> bool {
        self.shares_name(old, new) || has_same_route(old, new)
    }
}

fn position(operations: &[&OperationSettings], wanted: &OperationSettings) -> Option<usize> {
    operations.iter().position(|operation| operation.name == wanted.name)
}
