//! Runs the former namings on a request.

use std::sync::Arc;

use cluster::failpoint::is_armed;
use protocol::Fence;

use super::call::Call;
use super::caller::Caller;
use super::record::{NamedRecord, RequestKey, Subject};
use crate::config::naming::NamingEnd;
use crate::config::{Mode, Policy, RouteMatch};
use crate::net::offload;
use crate::problem::Problem;
use crate::service::backend::ClaimStore;

/// A record that a former naming gives a request.
pub(super) struct Candidate {
    /// It has the current set name of its home, whichever of the home's sets stores it.
    pub(super) record: NamedRecord,
    /// The policy that named it, which determines its stored name.
    pub(super) policy: Arc<Policy>,
    pub(super) service: Option<String>,
    /// The ends of the rules, the owner of the API key and the home that named it, oldest first.
    pub(super) ends: [NamingEnd; 3],
    /// Whether the API key may have got its owner only after that naming had ended. The record may
    /// then be that of the owner's previous key.
    pub(super) predates_owner: bool,
    /// Whether it was named through a revoked API key.
    pub(super) is_revoked: bool,
}

impl Candidate {
    /// The current name, for the draining sets of its home. Nothing starts in those, so they need
    /// no boundary.
    pub(super) fn current(record: NamedRecord, active: &Arc<Policy>) -> Self {
        let (policy, ends) = (Arc::clone(active), [NamingEnd::OPEN; 3]);
        Self { record, policy, service: None, ends, predates_owner: false, is_revoked: false }
    }

    pub(super) fn is_current(&self) -> bool {
        self.ends[0] == NamingEnd::OPEN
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
    active: &Arc<Policy>,
    caller: Caller<'_>,
    subject: &Arc<Subject>,
    mode: Mode,
    store: &impl ClaimStore,
) -> Result<Vec<Candidate>, Problem> {
    let active_route = routes(active, subject, None).into_iter().next();
    let former = active.former.policies().iter().enumerate();
    let former = former.map(|(index, it)| (Some(index), &it.policy, it.end()));
    let mut candidates = Vec::new();
    // The active rules name former records too, for a former owner of the API key or a former home.
    for (index, policy, end) in former.chain([(None, active, NamingEnd::OPEN)]) {
        let predecessor_of = active_route.as_ref().filter(|_| index.is_some());
        for (position, route) in routes(policy, subject, predecessor_of).iter().enumerate() {
            let is_kept =
                index.is_none_or(|it| active.former.policies()[it].kept_for(route).is_some());
            if !is_kept || route.operation.mode != mode || is_skipped(active, index) {
                continue;
            }
            let under = (&**active, active_route.as_ref());
            let identities = caller.former_identities(under, (index, route), store).await?;
            let mut callers = Vec::new();
            for identity in &identities {
                let tenant = &*identity.caller.identity.tenant;
                let homes = [(active.home_of(tenant), NamingEnd::OPEN)].into_iter();
                for (home, home_end) in homes.chain(active.former.homes(tenant)) {
                    let mut ends = [end, identity.end, home_end];
                    ends.sort_unstable();
                    callers.extend((ends[0] != NamingEnd::OPEN).then_some((identity, home, ends)));
                }
            }
            if callers.is_empty() {
                continue;
            }
            for key in keys((active, index), position, subject).await {
                candidates.extend(callers.iter().map(|(identity, home, ends)| Candidate {
                    record: key.record(route, &identity.caller, active.sets.of_home(*home)),
                    policy: Arc::clone(policy),
                    service: route.service.map(str::to_owned),
                    ends: *ends,
                    predates_owner:
                        identities.iter().any(|it| (ends[0]..identity.end).contains(&it.end)),
                    is_revoked: identity.is_revoked,
                }));
            }
        }
    }
    Ok(candidates)
}

/// The keys that route number `position` of a policy finds in the request.
async fn keys(
    (active, index): (&Arc<Policy>, Option<usize>),
    position: usize,
    subject: &Arc<Subject>,
) -> Vec<RequestKey> {
    let (active, subject) = (Arc::clone(active), Arc::clone(subject));
    offload::run(subject.bytes(), move || {
        let active_route = routes(&active, &subject, None).into_iter().next();
        let policy = index.map_or(&active, |index| &active.former.policies()[index].policy);
        let predecessor_of = active_route.as_ref().filter(|_| index.is_some());
        let route = &routes(policy, &subject, predecessor_of)[position];
        match &*subject {
            Subject::Request(_) => RequestKey::of(route, &subject).into_iter().collect(),
            Subject::Call(call) => {
                let spellings = call.spellings(active_route.as_ref(), route).into_iter();
                spellings.filter_map(|call| RequestKey::of_call(route, &call).ok()).collect()
            }
        }
    })
    .await
}

/// The operations of `policy` that may have protected the request. A call may have been written for
/// the operation `successor` of a later policy.
fn routes<'a>(
    policy: &'a Policy,
    subject: &Subject,
    successor: Option<&RouteMatch<'_>>,
) -> Vec<RouteMatch<'a>> {
    let mut routes = match subject {
        Subject::Request(request) => vec![request.route(policy)],
        Subject::Call(call) => call_routes(policy, call, successor),
    };
    routes.retain(|route| policy.honours(route));
    routes
}

fn call_routes<'a>(
    policy: &'a Policy,
    call: &Call,
    successor: Option<&RouteMatch<'_>>,
) -> Vec<RouteMatch<'a>> {
    let mut routes: Vec<_> = policy.named(&call.operation).into_iter().collect();
    if let Some(successor) = successor.filter(|it| it.has_route()) {
        let service = successor.service.and_then(|it| policy.services.names().get(it).copied());
        let pattern = successor.operation.route.as_ref();
        let same_route = pattern.map(|it| policy.matching_in(service, it.method(), it.path()));
        // The name of a service that the policy lacks is not part of the operation's name.
        let unprefixed = successor.service.and_then(|_| policy.named(successor.name_in_policy()));
        let others = [same_route, unprefixed, call.route_of_request(policy, service)];
        for route in others.into_iter().flatten() {
            if routes.iter().all(|known| known.name != route.name) {
                routes.push(route);
            }
        }
    }
    routes
}

/// Whether a test has injected the bug of skipping this former policy.
fn is_skipped(active: &Policy, index: Option<usize>) -> bool {
    let oldest = active.former.policies().len().saturating_sub(1);
    (index == Some(0) && is_armed("NewestNamingSkipped"))
        || (index == Some(oldest) && is_armed("OldestNamingSkipped"))
}
