//! Counts the records that previous key schemes still have, and raises retention on the way.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use cluster::{CensusGroup, CensusRequest, Client, RecordCount, SubmitError};
use protocol::record::Retention;
use protocol::{Fence, Timestamp};

use crate::config::{Mode, OperationSettings};
use crate::recovery::journal;
use crate::schemes::ClusterPolicy;
use crate::schemes::{FoundVariants, NO_BOUNDARY, PreviousScheme, SchemeHistory};

/// The timeout for one page, including the retention changes in it.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Bounds the operations whose retention one request raises. Each unlisted path is one.
const RAISED_MAX: usize = 2000;

/// Which records get the raised retention.
#[derive(Clone, Copy)]
pub(super) enum Raise {
    None,
    /// Those that expire before this time.
    Before(Timestamp),
    /// Every one. Such a census fails during a restore.
    All,
}

/// The records of each previous key scheme.
pub(super) struct Census<'a> {
    /// The policy that `history` belongs to, with its previous key schemes attached.
    policy: &'a ClusterPolicy,
    history: &'a SchemeHistory,
    /// For each naming with rules: the entries that have records, and all its records.
    rules: HashMap<u64, (BTreeSet<String>, RecordCount)>,
    /// For each naming with rules: the unusual spellings in its records' names.
    spellings: HashMap<u64, FoundVariants>,
    /// For the tenants of changed API keys and homes, and for `None`: the records by boundary.
    tenants: HashMap<Option<String>, BTreeMap<Fence, RecordCount>>,
    /// The latest boundary of those tenants.
    latest: HashMap<Option<String>, Fence>,
    /// Whether revoked API keys are kept without records. After a restore, they may own requests
    /// whose records were lost, and the gateway must not take their holders for new callers.
    keeps_revoked_keys: bool,
    /// The records of any naming.
    pub(super) total: RecordCount,
}

impl<'a> Census<'a> {
    /// Reads every shard, which must have reached the naming version `naming`. Calls `visit` with
    /// each group of records.
    ///
    /// # Errors
    ///
    /// If a shard is unavailable.
    pub(super) async fn take(
        client: &Client,
        policy: &'a ClusterPolicy,
        history: &'a SchemeHistory,
        naming: u64,
        raise: Raise,
        mut visit: impl FnMut(&CensusGroup),
    ) -> Result<Self, SubmitError> {
        let (mut census, store) = (Self::new(policy, history), client.clone().into());
        let is_quarantined = client.with_quarantine(|it, _| it.ended.is_none()) == Some(true);
        census.keeps_revoked_keys = policy.auth.delegates()
            && (is_quarantined || policy.listed().any(|it| journal::may_be_lost(&store, it)));
        let mut request = CensusRequest::default();
        let boundaries: BTreeSet<_> = history.namings.iter().map(boundary).collect();
        (request.naming, request.boundaries) = (naming, boundaries.into_iter().collect());
        // Only a complete census retires namings.
        request.during_restore = !matches!(raise, Raise::All);
        if let Raise::Before(time) = raise {
            request.raise_before = Some(time);
        }
        for shard in client.status().shards.into_iter().map(|it| it.shard) {
            loop {
                let page = client.census(shard, &request, Instant::now() + PAGE_TIMEOUT).await?;
                let groups = page.groups.keys().filter(|_| !matches!(raise, Raise::None));
                let wanted =
                    groups.filter_map(|it| Some((it.operation.clone(), census.raised(it)?)));
                let wanted: BTreeMap<_, _> = wanted.collect();
                if wanted.keys().any(|operation| !request.raise.contains_key(operation)) {
                    // Reads the page again, and this time raises its retention.
                    request.raise.retain(|operation, _| wanted.contains_key(operation));
                    request.raise.extend(wanted);
                    continue;
                }
                for (group, count) in &page.groups {
                    visit(group);
                    census.add(group, census.after_raise(group, *count));
                }
                if request.raise.len() > RAISED_MAX {
                    request.raise.clear();
                }
                request.after = page.next;
                if request.after.is_none() {
                    break;
                }
            }
        }
        Ok(census)
    }

    fn new(policy: &'a ClusterPolicy, history: &'a SchemeHistory) -> Self {
        let tenants = history.namings.iter().flat_map(|naming| {
            naming.tenants().into_iter().map(|it| (it.map(str::to_owned), boundary(naming)))
        });
        let (rules, total) = (HashMap::new(), RecordCount::default());
        Self {
            policy,
            history,
            rules,
            spellings: HashMap::new(),
            tenants: HashMap::new(),
            latest: tenants.collect(),
            keeps_revoked_keys: false,
            total,
        }
    }

    /// The retention that a group's records should have, if it is longer than theirs.
    fn raised(&self, group: &CensusGroup) -> Option<Retention> {
        let raises = |it: &&PreviousScheme| group.boundary <= boundary(it) && !it.raised.is_empty();
        let namings = self.history.namings.iter().filter(raises);
        namings.clone().next().filter(|_| !group.is_shadow)?;
        let origin = self.policy.origin_of(&group.operation, group.boundary);
        let named = origin.of_record(&group.operation);
        let routes = self.policy.framework_routes(&named).into_iter();
        let operations = routes.chain(self.policy.successor(&named)).map(|it| it.settings.as_ref());
        let is_raised =
            |of: &&OperationSettings| namings.clone().any(|it| it.raised.contains(&of.name));
        let longest = operations.filter(is_raised).map(|it| it.retention).max();
        longest.filter(|it| *it > group.retention)
    }

    /// A group's count as it will be once its retention is raised.
    fn after_raise(&self, group: &CensusGroup, mut count: RecordCount) -> RecordCount {
        match (group.retention, self.raised(group)) {
            (_, Some(Retention::Forever)) => count.permanent = count.records,
            (Retention::For(old), Some(Retention::For(new))) => {
                count.expires_at = count.expires_at.plus(new.minus(old));
            }
            _ => {}
        }
        count
    }

    fn add(&mut self, group: &CensusGroup, count: RecordCount) {
        let mut is_counted = false;

        // A later policy may be the only link from the records' name to the one that workers send.
        let mut names = BTreeSet::from([group.operation.clone()]);
        let oldest_first = self.policy.previous.policies().iter().rev();
        for former in oldest_first.filter(|it| group.boundary <= it.boundary) {
            let needed = Vec::from_iter(names.iter().flat_map(|name| former.needed_by(name)));
            former.policy.add_linked_names(&mut names);

            let successor = || self.policy.successor(&former.policy.of_record(&group.operation));
            // Enforcement never consults shadow records.
            if group.is_shadow && successor().is_some_and(|it| it.settings.mode == Mode::Enforce) {
                continue;
            }
            if !needed.is_empty() {
                let (entries, total) = self.rules.entry(former.id).or_default();
                entries.extend(needed.into_iter().map(str::to_owned));
                total.add(count);
                is_counted = true;
                self.spellings.entry(former.id).or_default().add(
                    former,
                    self.policy,
                    &group.operation,
                );
            }
        }
        for tenant in [Some(group.tenant.clone()), None] {
            if self.latest.get(&tenant).is_some_and(|latest| group.boundary <= *latest) {
                self.tenants
                    .entry(tenant)
                    .or_default()
                    .entry(group.boundary)
                    .or_default()
                    .add(count);
                is_counted = true;
            }
        }
        if is_counted {
            self.total.add(count);
        }
    }

    /// The records of a tenant, or of all, from before a naming's boundary.
    fn of_tenant(&self, naming: &PreviousScheme, tenant: Option<&str>) -> RecordCount {
        let mut total = RecordCount::default();
        let counts = self.tenants.get(&tenant.map(str::to_owned));
        counts
            .iter()
            .flat_map(|it| it.range(..=boundary(naming)))
            .for_each(|(_, it)| total.add(*it));
        total
    }

    /// A naming's records. If it has both rules and tenants, the larger count stands for both.
    pub(super) fn of(&self, naming: &PreviousScheme) -> RecordCount {
        let (tenants, mut total) = (naming.tenants(), RecordCount::default());
        let is_any = tenants.contains(&None);
        let counted = tenants.into_iter().filter(|it| !is_any || it.is_none());
        counted.for_each(|tenant| total.add(self.of_tenant(naming, tenant)));
        let of_rules = self.rules.get(&naming.id).map(|(_, count)| *count).unwrap_or_default();
        if of_rules.records > total.records { of_rules } else { total }
    }

    /// The history without the operations, API keys and homes that have no records left.
    pub(super) fn remaining(&self) -> SchemeHistory {
        let mut history = self.history.clone();
        for (naming, counted) in history.namings.iter_mut().zip(&self.history.namings) {
            let live = self.rules.get(&naming.id).map(|(entries, _)| entries);
            naming.rules = naming.rules.take().zip(live).map(|(mut rules, live)| {
                rules.operations.retain(|it| live.contains(it));
                rules.listed.retain(|it| live.contains(it));
                rules
            });
            let tenants = counted.tenants().into_iter();
            let live: BTreeSet<_> =
                tenants.filter(|it| self.of_tenant(counted, *it).records > 0).collect();
            naming.api_keys.retain(|key| {
                live.contains(&key.tenant.as_deref()) || (key.is_revoked && self.keeps_revoked_keys)
            });
            naming.homes.retain(|home| live.contains(&Some(home.tenant.as_str())));
        }
        self.note_spellings(&mut history);
        history
    }

    /// Tells each naming which unusual spellings its records have.
    pub(super) fn note_spellings(&self, history: &mut SchemeHistory) {
        for naming in &mut history.namings {
            if let Some((rules, found)) = naming.rules.as_mut().zip(self.spellings.get(&naming.id))
            {
                found.note_in(rules);
            }
        }
    }
}

fn boundary(naming: &PreviousScheme) -> Fence {
    naming.boundary.unwrap_or(NO_BOUNDARY)
}
