//! Runs stages 3 to 7 of the pipeline on one request, without a cluster or an upstream.

use bytes::Bytes;
use http::request::Parts;
use protocol::Timestamp;

pub(crate) use super::decision::Reason;
use super::decision::{Buffered, Decision, EntryPoint, Facts, Pass, Routed, decide};
use crate::admission::{BodyMemory, Reservation};
use crate::auth::tenant::Identity;
use crate::config::RouteMatch;
use crate::net::body::decompress::Content;
use crate::problem::Problem;
use crate::service::claim_input::HttpRequest;
use crate::service::naming::{ClusterPolicy, NamedRecord};

/// The largest body that a gateway can be configured to accept.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 20;

/// What the gateway would do with a request.
pub(crate) struct DryRun<'a> {
    pub(crate) route: RouteMatch<'a>,
    pub(crate) verdict: Result<Verdict, Problem>,
    pub(crate) caller: Identity,
    pub(crate) identification: Identification,
    /// The record that it has for `caller`, if it has a valid key.
    pub(crate) record: Option<NamedRecord>,
}

/// What happens to a request that is not rejected.
pub(crate) enum Verdict {
    Protect,
    Pass(Pass),
}

/// How far the caller is known.
pub(crate) enum Identification {
    Known,
    /// The caller is a placeholder, because the server that this setting names would decide.
    Remote(&'static str),
    /// The caller is a placeholder, because the request has no valid credential.
    Failed(Problem),
}

impl<'a> DryRun<'a> {
    pub(crate) async fn of(
        policy: &'a ClusterPolicy,
        head: &Parts,
        body: &Bytes,
        now: Timestamp,
    ) -> Self {
        let route = policy.matching_request(&head.method, head.uri.path(), &head.headers);
        let tenants = policy.authenticator();
        let identified = tenants.identify_offline(head, &route.settings.callers, now).await;
        let (caller, identification) = match identified {
            Ok((caller, None)) => (caller, Identification::Known),
            Ok((caller, Some(setting))) => (caller, Identification::Remote(setting)),
            Err(problem) => (tenants.typical_caller(), Identification::Failed(problem)),
        };
        let record = decode(head, body).and_then(|it| NamedRecord::current(&route, &caller, &it));
        let (request, mut facts) =
            (Routed::new(EntryPoint::Gateway, policy, &route, head), Facts::none());
        let verdict = loop {
            match decide(&request, &facts) {
                Decision::NeedBody(extent) => {
                    let (bytes, limit) = (Some(body.clone()), BODY_BYTES_MAX as u64);
                    let body = Buffered { extent, bytes, limit, reservation: reservation() };
                    facts.body = Some(body.read(route.settings, HttpRequest::of_head(head)));
                }
                Decision::NeedFormerRecord => facts.has_former_record = Some(false),
                Decision::NeedCaller => {
                    facts.caller = Some(match &identification {
                        Identification::Known | Identification::Remote(_) => Ok(()),
                        Identification::Failed(problem) => Err(problem.clone()),
                    });
                }
                Decision::Protect { .. } => break record.clone().map(|_| Verdict::Protect),
                Decision::Pass(pass) => break Ok(Verdict::Pass(pass)),
                Decision::Reject(problem) => break Err(problem),
            }
        };
        Self { route, verdict, caller, identification, record: record.ok() }
    }
}

fn reservation() -> Reservation {
    BodyMemory::new(BodyMemory::DEFAULT).for_new_work()
}

fn decode(head: &Parts, body: &Bytes) -> Result<HttpRequest, Problem> {
    let content = Content::held(&head.headers, body, BODY_BYTES_MAX as u64, reservation())?;
    Ok(HttpRequest { content, ..HttpRequest::of_head(head) })
}
