//! Finds the record of a request that has an authority instead of a `Host` header.
//!
//! Old middleware did not report the authority, so its records are named without a host.
//! Such a request therefore has two possible records, and uses the one that exists. A new key gets
//! the name with the host.
//!
//! No barrier separates the two names, so a new grant is delivered only if the other name is still
//! free after the claim. Of two requests that race under different names, at least one yields.

use std::sync::Arc;

use futures_util::future::try_join;
use http::HeaderValue;
use http::header::HOST;
use http::uri::Authority;
use protocol::decide::{RecordStatus, standing};
use protocol::{Millis, Record, RecordName};

use super::routing::Routing;
use crate::api::Api;
use crate::api::claims::Call;
use crate::config::OperationSettings;
use crate::config::policy::services::request_host;
use crate::gateway::embedded::Incoming;
use crate::problem::Problem;
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// A request with or without its host, and its record if it is protected and valid.
pub(super) struct Interpretation {
    incoming: Arc<Incoming>,
    record: Option<(RecordName, Store)>,
}

/// What a name holds. The name with more decides the request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Occupancy {
    Free,
    /// A released request, whose retry inherits its upstream key and journal.
    Released,
    Live,
}

impl Interpretation {
    async fn of(
        api: &Arc<Api>,
        call: &Call,
        routing: &Routing,
        sent: Incoming,
    ) -> Result<Self, Problem> {
        let mut incoming = Arc::new(sent);
        routing.apply(api, call, &mut incoming).await?;
        let located = match incoming.locate(&api.policy, &api.backend, call.deadline).await {
            Err(problem) if problem.status().is_server_error() => return Err(problem),
            located => located.ok().flatten(),
        };
        Ok(Self { incoming, record: located.map(|it| (it.record.name, it.store)) })
    }

    fn name(&self) -> Option<&RecordName> {
        self.record.as_ref().map(|(name, _)| name)
    }

    async fn occupancy(&self, call: &Call) -> Result<Occupancy, Problem> {
        let Some((name, store)) = &self.record else { return Ok(Occupancy::Free) };
        let found = store.read(name, call.deadline).await?;
        let record = found.record.as_ref();
        Ok(match standing(found.basis.time, record) {
            RecordStatus::Released if record.and_then(Record::occupant).is_some() => {
                Occupancy::Released
            }
            RecordStatus::Absent | RecordStatus::Released => Occupancy::Free,
            _ => Occupancy::Live,
        })
    }
}

/// Replaces `incoming` with the interpretation to decide. Returns the other one, for [`yield_to`].
pub(super) async fn select(
    api: &Arc<Api>,
    call: &Call,
    routing: &Routing,
    incoming: &mut Arc<Incoming>,
) -> Result<Option<Interpretation>, Problem> {
    let is_named_by_host = || {
        names_by_host(&api.policy)
            || api.policy.previous.policies().iter().any(|it| names_by_host(&it.policy))
    };
    if request_host(&incoming.head.headers).is_empty() {
        if is_named_by_host() {
            return Box::pin(select_by_authority(api, call, routing, incoming)).await;
        }
        // It names no record, but belongs to the request's context.
        if let Some(host) = routing.authority.as_deref().and_then(host_of) {
            Arc::make_mut(incoming).head.headers.insert(HOST, host);
        }
    }
    routing.apply(api, call, incoming).await.map(|()| None)
}

async fn select_by_authority(
    api: &Arc<Api>,
    call: &Call,
    routing: &Routing,
    incoming: &mut Arc<Incoming>,
) -> Result<Option<Interpretation>, Problem> {
    let mut sent = Incoming::clone(incoming);
    let hostless = Interpretation::of(api, call, routing, sent.clone()).await?;
    *incoming = Arc::clone(&hostless.incoming);
    let Some(host) = routing.authority.as_deref().and_then(host_of) else {
        return refuse_new_key(api, call, &hostless).await.map(|()| None);
    };
    sent.head.headers.insert(HOST, host);
    let hosted = Interpretation::of(api, call, routing, sent).await?;
    if hosted.name() == hostless.name() {
        *incoming = hosted.incoming;
        return Ok(None);
    }
    let (with, without) = try_join(hosted.occupancy(call), hostless.occupancy(call)).await?;
    let uses_host = with >= without;
    let (chosen, other) = if uses_host { (hosted, hostless) } else { (hostless, hosted) };
    *incoming = chosen.incoming;
    Ok(Some(other))
}

/// Fails if the request's other name got a record while this one was claimed.
pub(super) async fn yield_to(rival: Option<Interpretation>, call: &Call) -> Result<(), Problem> {
    match rival {
        Some(rival) if Box::pin(rival.occupancy(call)).await? == Occupancy::Live => {
            Err(Problem::in_progress(Millis::ZERO))
        }
        _ => Ok(()),
    }
}

/// Without its host, a new key would be shared by all hosts, and a retry would miss the record that
/// another instance of the application stored.
async fn refuse_new_key(api: &Api, call: &Call, request: &Interpretation) -> Result<(), Problem> {
    let (route, _) = request.incoming.matched(&api.policy);
    let needs_host = is_scoped_by_host(route.settings)
        || api.policy.services.selects_by_host(request.incoming.head.uri.path());
    let is_checked = needs_host && request.record.is_some();
    if is_checked && request.occupancy(call).await? != Occupancy::Live {
        let detail = "this operation's keys depend on the host, and the request has none; for \
                      HTTP/2, upgrade the middleware to 0.4.0 or later";
        return Err(Problem::invalid(detail).may_have_executed());
    }
    Ok(())
}

fn host_of(authority: &str) -> Option<HeaderValue> {
    let authority: Authority = authority.parse().ok()?;
    authority.host().parse().ok().filter(|host: &HeaderValue| !host.is_empty())
}

fn names_by_host(policy: &ClusterPolicy) -> bool {
    policy.services.lists_hosts()
        || policy.listed().chain([policy.defaults()]).any(is_scoped_by_host)
}

fn is_scoped_by_host(operation: &OperationSettings) -> bool {
    operation.scope_by.iter().any(|source| source.header() == Some(&HOST))
}
