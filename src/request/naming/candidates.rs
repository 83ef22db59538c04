//! Runs the previous key schemes on a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::failpoint::is_armed;
use protocol::{Fence, RecordName};

use super::call::Call;
use super::caller::{Caller, FormerIdentity};
use super::readings::{Reading, readings};
use super::record::{NamedRecord, RequestKey, Subject};
use crate::auth::tenant::Identity;
use crate::config::{Mode, OperationSettings, Route, RouteMatch};
use crate::problem::Problem;
use crate::request::input::{ClaimContent, HttpRequest};
use crate::schemes::{ClusterPolicy, SchemeEnd};
use crate::store::Store;

/// A record that a previous key scheme gives a request.
pub(super) struct Candidate {
    /// It has the current set name of its home, whichever of the home's sets stores it.
    pub(super) record: NamedRecord,
    /// The policy that named it, which determines its stored name.
    pub(super) policy: Arc<ClusterPolicy>,
    pub(super) service: Option<String>,
    /// The targets that a former policy may have put in its fingerprint, the most likely first.
    pub(super) targets: Vec<String>,
    /// See [`Reading::is_other_path`].
    pub(super) is_other_path: bool,
    /// See [`Reading::linked_since`].
    pub(super) linked_since: Option<SchemeEnd>,
    /// Whether a catch-all named it, although the request now has another operation.
    pub(super) is_of_catch_all: bool,
    /// The ends of the rules, the owner of the API key and the home that named it, oldest first.
    pub(super) ends: [SchemeEnd; 3],
    /// Whether the API key may have got its owner only after that naming had ended. The record may
    /// then be that of the owner's previous key.
    pub(super) predates_owner: bool,
    /// Whether it takes the API key for a passthrough credential, as before the key was listed.
    pub(super) is_unlisted: bool,
    /// Whether it does so while the key's later owner has the same name for the request.
    pub(super) shares_name_with_owner: bool,
    /// Whether it was named through a revoked API key.
    pub(super) is_revoked: bool,
}

impl Candidate {
    /// The current name, for the draining sets of its home. Nothing starts in those, so they need
    /// no boundary.
    pub(super) fn current(record: NamedRecord, active: &Arc<ClusterPolicy>) -> Self {
        let (policy, ends) = (Arc::clone(active), [SchemeEnd::OPEN; 3]);
        Self {
            record,
            policy,
            service: None,
            targets: Vec::new(),
            is_other_path: false,
            linked_since: None,
            is_of_catch_all: false,
            ends,
            predates_owner: false,
            is_unlisted: false,
            shares_name_with_owner: false,
            is_revoked: false,
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.ends[0] == SchemeEnd::OPEN
    }

    /// Orders records by when the request could first find them. A record that it had before
    /// `former_names` joined another to it stays its own, since its worker may hold a grant.
    pub(super) fn seniority(&self) -> (SchemeEnd, bool, [SchemeEnd; 3]) {
        let since = self.linked_since.map_or(self.ends[0], |since| since.max(self.ends[0]));
        (since, self.linked_since.is_some(), self.ends)
    }

    /// Only a generation up to this fence was started under this name.
    pub(super) fn boundary(&self) -> Fence {
        self.ends[0].boundary
    }
}

/// The request's former names, in no order and possibly equal to its current one.
///
/// # Errors
///
/// If a former name cannot be computed now.
pub(super) async fn candidates(
    active: &Arc<ClusterPolicy>,
    caller: Caller<'_>,
    subject: &Subject,
    keys: &FormerKeys,
    mode: Mode,
    store: &Store,
) -> Result<Vec<Candidate>, Problem> {
    let active_route = readings(active, None, subject).into_iter().next().map(|it| it.route);
    let successor = subject.settings(active).ok();
    let former = active.previous.policies().iter().enumerate().map(Some);
    let mut candidates = Vec::new();
    // The active rules name former records too, for a former owner of the API key or a former home.
    for (index, former) in former.chain([None]).map(Option::unzip) {
        // Most policies that were replaced to list a route have nothing to do with this request.
        if !keys.has_any_of(index) {
            continue;
        }
        let (policy, end) = former.map_or((active, SchemeEnd::OPEN), |it| (&it.policy, it.end()));
        for (position, reading) in readings(active, index, subject).iter().enumerate() {
            let route = &reading.route;
            // An operation in shadow mode has real records too, from imports and workers.
            let has_records = mode == Mode::Enforce || route.settings.mode == mode;
            let Some(keys) = keys.0.get(&(index, position)).filter(|_| has_records) else {
                continue;
            };
            let mut identities = caller
                .former_identities(active, active_route.as_ref(), index, route, store)
                .await?;
            if let Some((former, successor)) = former.zip(successor.as_ref()) {
                identities.retain(|it| {
                    let Identity { tenant, credential } = &it.caller.identity;
                    route.key_space(credential).is_some()
                        || !former.isolation.excludes(tenant, credential, successor.settings)
                });
            }
            let callers = with_homes(active, &identities, end);
            let target = reading.request.as_ref().map(HttpRequest::canonical_target);
            let is_of_catch_all = route.settings.routes().any(Route::has_rest)
                && active_route
                    .as_ref()
                    .is_some_and(|now| now.settings.name != route.settings.name);
            for key in keys {
                for (identity, home, ends) in &callers {
                    let record = key.record(route, &identity.caller, active.sets.of_home(*home));
                    let owners = owner_names(identity, &identities, key, route);
                    candidates.push(Candidate {
                        policy: Arc::clone(policy),
                        service: route.service.map(str::to_owned),
                        targets: Vec::from_iter(target.map(str::to_owned)),
                        is_other_path: reading.is_other_path,
                        linked_since: reading.linked_since,
                        is_of_catch_all,
                        ends: *ends,
                        predates_owner: identities
                            .iter()
                            .any(|it| (ends[0]..identity.end).contains(&it.end)),
                        is_unlisted: !owners.is_empty(),
                        shares_name_with_owner: owners
                            .iter()
                            .any(|it| *it == key.record(route, &identity.caller, None).name),
                        is_revoked: identity.is_revoked,
                        record,
                    });
                }
            }
        }
    }
    Ok(merged(candidates))
}

/// The request's names under the later owners of its API key, if `identity` takes that key for an
/// unverified credential.
fn owner_names(
    identity: &FormerIdentity,
    identities: &[FormerIdentity],
    key: &RequestKey,
    route: &RouteMatch<'_>,
) -> Vec<RecordName> {
    let later = identities.iter().filter(|it| it.end > identity.end && !it.is_revoked);
    let names = later.filter_map(|owner| {
        let [own, of_owner] = [identity, owner].map(|it| key.record(route, &it.caller, None));
        (own.is_bound && !of_owner.is_bound).then_some(of_owner.name)
    });
    names.collect()
}

/// Saves the lookups of other paths that lead to the same record.
fn merged(candidates: Vec<Candidate>) -> Vec<Candidate> {
    let mut merged = Vec::<Candidate>::new();
    for next in candidates {
        let is_same = |it: &&mut Candidate| {
            (&it.record, it.ends, it.is_revoked) == (&next.record, next.ends, next.is_revoked)
                && Arc::ptr_eq(&it.policy, &next.policy)
        };
        match merged.iter_mut().filter(|_| next.is_other_path).find(is_same) {
            Some(known) => known.targets.extend(next.targets),
            None => merged.push(next),
        }
    }
    merged
}

/// Pairs each identity with each home that its tenant has had, and with the ends of both and of the
/// rules. Leaves out the pair that gives the current name.
fn with_homes<'a>(
    active: &'a ClusterPolicy,
    identities: &'a [FormerIdentity],
    rules_end: SchemeEnd,
) -> Vec<(&'a FormerIdentity, Option<&'a str>, [SchemeEnd; 3])> {
    let mut callers = Vec::new();
    for identity in identities {
        let tenant = &*identity.caller.identity.tenant;
        let homes = [(active.home_of(tenant), SchemeEnd::OPEN)].into_iter();
        for (home, home_end) in homes.chain(active.previous.homes(tenant)) {
            let mut ends = [rules_end, identity.end, home_end];
            ends.sort_unstable();
            callers.extend((ends[0] != SchemeEnd::OPEN).then_some((identity, home, ends)));
        }
    }
    callers
}

/// The keys that the namings find in a request, by the index of the policy and the position of its
/// reading. Readings without a key are left out.
#[derive(Default)]
pub(super) struct FormerKeys(BTreeMap<(Option<usize>, usize), Vec<RequestKey>>);

impl FormerKeys {
    /// Reads the request once for each distinct set of key settings. This may parse its body.
    pub(super) fn of(active: &ClusterPolicy, subject: &Subject) -> Self {
        let (former, mut all) = (active.previous.policies(), BTreeMap::new());
        let mut known: Vec<(&OperationSettings, Option<String>, Vec<RequestKey>)> = Vec::new();
        for index in (0..former.len()).map(Some).chain([None]) {
            for (position, reading) in readings(active, index, subject).iter().enumerate() {
                let (route, request) = (&reading.route, reading.request.as_ref());
                let request = request.filter(|_| route.settings.names_by_path());
                let target = request.map(|it| it.canonical_target().to_owned());
                let is_retired = index.is_some_and(|it| former[it].kept_for(route).is_none());
                if is_retired || is_skipped(active, index) {
                    continue;
                }
                let same = known.iter().find(|(settings, of, _)| {
                    *of == target && RequestKey::is_read_alike(settings, route.settings)
                });
                let keys = same.map_or_else(|| keys(active, subject, reading), |it| it.2.clone());
                all.extend((!keys.is_empty()).then(|| ((index, position), keys.clone())));
                known.push((route.settings, target, keys));
            }
        }
        Self(all)
    }

    fn has_any_of(&self, index: Option<usize>) -> bool {
        self.0.range((index, 0)..=(index, usize::MAX)).next().is_some()
    }

    /// Whether a former policy found any of them.
    pub(super) fn has_former(&self) -> bool {
        self.0.keys().any(|(index, _)| index.is_some())
    }
}

fn keys(
    active: &ClusterPolicy,
    subject: &Subject,
    Reading { route, request, .. }: &Reading<'_>,
) -> Vec<RequestKey> {
    match subject {
        Subject::Request(own) => {
            RequestKey::of_request(route, request.as_ref().unwrap_or(own)).into_iter().collect()
        }
        Subject::Call(call) => {
            let request = request.clone().map(|it| ClaimContent::Request(it.into()));
            let call = Call { content: request.or(call.content.clone()), ..*call.clone() };
            let spellings = call.spellings(active.named(&call.operation).as_ref(), route);
            spellings.iter().filter_map(|call| RequestKey::of_call(route, call).ok()).collect()
        }
    }
}

/// Whether a test has injected the bug of skipping this former policy.
fn is_skipped(active: &ClusterPolicy, index: Option<usize>) -> bool {
    let oldest = active.previous.policies().len().saturating_sub(1);
    (index == Some(0) && is_armed("NewestNamingSkipped"))
        || (index == Some(oldest) && is_armed("OldestNamingSkipped"))
}
