//! Runs stages 3 to 7 of the pipeline on one request, without a cluster or an upstream.

use bytes::Bytes;
use http::request::Parts;
use protocol::Timestamp;

pub(crate) use super::decision::Reason;
use super::decision::{BodyFacts, Buffered, Routed};
pub(crate) use super::prepare::Verdict;
use super::prepare::{Admitted, Mode, Request, Source};
use crate::admission::{BodyMemory, Reservation};
use crate::auth::tenant::Identity;
use crate::config::RouteMatch;
use crate::net::body::decompress::Content;
use crate::problem::Problem;
use crate::protocols::Extent;
use crate::request::input::HttpRequest;
use crate::request::naming::NamedRecord;
use crate::schemes::ClusterPolicy;

/// The largest body that a gateway can be configured to accept.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 20;

/// What the gateway would do with a request.
pub(crate) struct DryRun<'a> {
    pub(crate) route: RouteMatch<'a>,
    pub(crate) verdict: Result<Verdict<()>, Problem>,
    pub(crate) caller: Identity,
    pub(crate) identification: Identification,
    /// The record that it has for `caller`, if it has a valid key.
    pub(crate) record: Option<NamedRecord>,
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

        let identity = match &identification {
            Identification::Known | Identification::Remote(_) => Ok(caller.clone()),
            Identification::Failed(problem) => Err(problem.clone()),
        };
        let source = Offline { body, identity };
        let mut request = Request::new(Mode::Gateway, policy, &route, head, source);
        let verdict = request.admit(None).await.and_then(|verdict| match verdict {
            Verdict::Protect(_) => record.clone().map(|_| Verdict::Protect(())),
            Verdict::Pass(pass) => Ok(Verdict::Pass(pass)),
        });
        Self { route, verdict, caller, identification, record: record.ok() }
    }
}

/// A request's body, and its caller as far as the policy shows it.
struct Offline<'a> {
    body: &'a Bytes,
    identity: Result<Identity, Problem>,
}

impl Source for Offline<'_> {
    async fn peek(&mut self, request: &Routed<'_>, extent: Extent) -> Result<BodyFacts, Problem> {
        let bytes = Some(self.body.clone());
        let limit = BODY_BYTES_MAX as u64;
        let body = Buffered { extent, bytes, limit, reservation: reservation() };
        body.parse(request.route, request.head).await
    }

    async fn read(&mut self, request: &Routed<'_>, _: &Admitted) -> Result<HttpRequest, Problem> {
        decode(request.head, self.body)
    }

    async fn identify(&mut self, _: &Routed<'_>) -> Result<Identity, Problem> {
        self.identity.clone()
    }
}

fn reservation() -> Reservation {
    BodyMemory::new(BodyMemory::DEFAULT).for_new_work()
}

fn decode(head: &Parts, body: &Bytes) -> Result<HttpRequest, Problem> {
    let content = Content::held(&head.headers, body, BODY_BYTES_MAX as u64, reservation())?;
    Ok(HttpRequest { content, ..HttpRequest::of_head(head) })
}
