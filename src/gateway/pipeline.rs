//! The stages of a gateway request, in order.
//!
//! | Stage | Where |
//! |---|---|
//! | 1. Parse and validate HTTP | `net::listener` |
//! | 2. Select the active policy; apply CORS | `policy`, `cors` |
//! | 3. Match the route: protect, observe or pass through | `prepare`, then `shadow` or `passthrough` |
//! | 4. Authenticate and rate limit | `prepare`, with `admission` |
//! | 5. Parse the idempotency key | `prepare` |
//! | 6. Buffer the body; reserve capacity for the response | `prepare`, with `proxied` |
//! | 7. Find the record, fingerprint, build the claim | `prepare` |
//! | 8. Claim the key; a replay or a conflict skips to 11 | `driver`, `waiting` |
//! | 9. Call the upstream | `exchange`, `headers`, `upstream` |
//! | 10. Classify the response and commit the outcome | `protocols::effect`, `driver` |
//! | 11. Render the response | `response`, `live_stream`, `protocols`, `compression` |
//!
//! Stages 8 to 11 run in their own task, so a client that disconnects does not cancel them.

use std::borrow::Cow;
use std::mem::take;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri};
use protocol::Millis;
use tokio::sync::oneshot;
use tracing::Instrument;

use super::cancellation::RunningCall;
use super::compression::AcceptedEncodings;
use super::decision::{Facts, Pass, Reason};
use super::driver::{Job, Watch};
use super::exchange::{ClientPresence, UpstreamRequest};
use super::headers::{self, Caller};
use super::prepare::{self, Forwarding, Mode, Phase, Prepared, Rejection, Verdict};
use super::proxied::{Proxied, Reserved, Sender};
use super::response::ResponseOptions;
use super::store_policy::StorePolicy;
use super::waiting::{Duplicate, Reply};
use super::{Gateway, cors, live_stream, loops, passthrough, prefix, request, shadow};
use crate::admission::{BodyMemory, Holder, InFlight};
use crate::advice::{Advisor, declared_length};
use crate::auth::tenant::Identity;
use crate::claim::PreparedClaim;
use crate::config::{OperationSettings, RouteMatch};
use crate::net::header_case::HeaderCase;
use crate::net::listener::Client;
use crate::policy::retry::{self, BufferedRequest, Handled};
use crate::problem::{Code, Problem};
use crate::protocols::{Message, Recipient, RequestShape, grpc};
use crate::request::details::Origin;
use crate::request::redirect::RedirectSource;
use crate::stats::request_log;
use crate::stats::traffic::Traffic;
use crate::telemetry::request_id::RequestId;
use crate::telemetry::trace;

/// The route and client of a request that has been decided.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) matched: &'a RouteMatch<'a>,
    client: &'a Client,
    message: &'a Message,
}

impl<'a> Context<'a> {
    /// For a stored request, which `client` once sent.
    pub(super) fn without_client(matched: &'a RouteMatch<'a>, client: &'a Client) -> Self {
        Self { matched, client, message: &Message::Plain }
    }

    fn recipient(&self) -> Recipient<'a> {
        Recipient::new(self.matched.settings.protocol(), self.message.call())
    }
}

/// How one run of stages 6 to 11 ends.
pub(super) enum Ending {
    Done(Handled),
    Wait(Box<Duplicate>),
}

impl Ending {
    fn after(reply: Reply, request: BufferedRequest, identity: Identity) -> Self {
        match reply {
            Reply::Respond(response) => Self::Done(request.retry_if_outdated(response)),
            Reply::Wait(conflict) => {
                Self::Wait(Box::new(Duplicate { conflict: *conflict, request, identity }))
            }
        }
    }
}

/// A claim or a rejection, and what its request holds.
type Preparation = (Result<Box<Prepared>, Rejection>, Option<Reserved>);

impl Gateway {
    /// Stage 3: matches a request to its operation.
    pub(super) async fn handle(&self, request: Request, client: &Client) -> Handled {
        let (head, body) = request.into_parts();
        let policy = &self.shared.policy;
        let terms = &self.shared.terms;
        if let Some(terms) = terms.answer(policy, &head.method, head.uri.path(), &head.headers) {
            return Handled::Respond(terms);
        }
        if let Err(problem) = loops::check(&head) {
            return Handled::Respond(problem.into_response());
        }
        let matched = policy.matching_request(&head.method, head.uri.path(), &head.headers);
        request_log::note_route(&matched, &head.headers);
        let echoed = matched.settings.echo.of_request(&head.headers);
        let money = matched.settings.money.then(|| self.shared.traffic.of(&matched.settings.name));
        let unanswered = money.map(|traffic| traffic.money.begin());
        let mut next = self.route(head, body, &matched, client).await;
        if let Some(request) = unanswered {
            request.answer();
        }
        self.shared.traffic.count_if_failed(&matched.settings.name, next.response_mut());
        let headers = next.response_mut().headers_mut();
        matched.settings.echo.set_defaults(headers);
        headers.extend(echoed);
        if policy.cors.is_some() {
            cors::expose_matched(headers, matched.settings);
        }
        next
    }

    /// Stages 3 to 7, and then what they lead to. Large branches are boxed, because this future is
    /// moved often.
    async fn route(
        &self,
        mut head: Parts,
        body: Body,
        matched: &RouteMatch<'_>,
        client: &Client,
    ) -> Handled {
        let open = self.open_requests().begin();
        let sender = if retry::is_retry(&head.extensions) { Sender::Again } else { Sender::Client };
        let mut request = self.request(&head, body, matched, sender);
        let verdict = request.prepare(self.records()).await;

        let prepare::Request { facts, source, .. } = request;
        let route = Context { matched, client, message: facts.message() };
        let prepared = match verdict {
            Ok(Verdict::Protect(prepared)) => Ok(prepared),
            Err(rejection) => Err(rejection),
            Ok(Verdict::Pass(pass)) => {
                let passed = self.unprotected(&mut head, source.body, route, pass);
                let mut response = Box::pin(passed).await;
                self.open_requests().end_unless_stream(open, &mut response);
                return Handled::Respond(response);
            }
        };
        let limit = source.limit.unwrap_or_else(|| self.body_limit(&head, matched.settings));
        let protected = self.protected(head, (prepared, source.reserved), route, &facts, limit);
        let mut next = Box::pin(protected).await;
        open.end_with(next.response_mut());
        next
    }

    fn request<'a, 'g>(
        &'g self,
        head: &'a Parts,
        body: Body,
        matched: &'a RouteMatch<'a>,
        sender: Sender<'g>,
    ) -> prepare::Request<'a, Proxied<'g>>
    where
        'g: 'a,
    {
        let source = Proxied::new(self, sender, body);
        let mut request =
            prepare::Request::new(Mode::Gateway, &self.shared.policy, matched, head, source);
        request.is_retry = retry::is_retry(&head.extensions);
        request
    }

    /// Passes a request through.
    async fn unprotected(
        &self,
        head: &mut Parts,
        body: Body,
        route: Context<'_>,
        pass: Pass,
    ) -> Response {
        let Context { matched, client, message } = route;
        let operation = matched.settings;
        let running = &self.shared.resources.running_calls;
        if message.cancelled_call().is_some_and(|id| running.contains(&head.headers, id)) {
            return StatusCode::ACCEPTED.into_response();
        }
        if let Err(problem) = self.admit_unprotected(head).await {
            return route.recipient().deliver(operation.render_problem(problem)).await;
        }
        let traffic = self.shared.traffic.of(&operation.name);
        let exposed = pass.is_exposed(operation).then(|| self.advisor(matched, head));
        let unprotected = traffic.unprotected(exposed.is_some());
        pass.count(&head.headers, operation, traffic, || match &exposed {
            Some(advisor) => Cow::Borrowed(advisor),
            None => Cow::Owned(self.advisor(matched, head)),
        });
        let (body, watch) = match pass.reason {
            Reason::Observed => shadow::observe(self, head, body, matched),
            _ => (body, None),
        };
        let (upstream, caller) = (self.upstream(matched), self.caller(client, None, operation));
        let is_write = Advisor::counts(&head.method);
        let ignored = pass.tells_ignored(&head.headers, operation);
        let response =
            passthrough::pass(upstream, head, body, &caller, operation.style, ignored, watch).await;
        let status = response.status().as_u16();
        unprotected.answer(status);
        if let Some(advisor) = exposed {
            advisor.answered_unprotected(status);
        }
        if response.extensions().get::<Code>().is_some() {
            traffic.passed_errors.increment(1);
            return route.recipient().deliver(response).await;
        }
        // Any stranger can send such requests, so they all count as one caller's.
        if is_write {
            traffic.money.count_response(status, ());
        }
        response
    }

    /// Stages 8 to 11. A request that was rejected skips to the last one. `limit` is its body's.
    async fn protected(
        &self,
        head: Parts,
        preparation: Preparation,
        route: Context<'_>,
        facts: &Facts,
        limit: u64,
    ) -> Handled {
        let operation = route.matched.settings;
        let receipt = request::key_receipt(&head.headers, operation);
        let encodings = operation.compress.then(|| AcceptedEncodings::of(&head.headers));
        let recipient = route.recipient().connected(&head, headers::response_headers);
        let advisor = self.advisor(route.matched, &head);
        let length = declared_length(&head.headers);
        if let (Err(Rejection { phase: Phase::Admit, problem }), _) = &preparation {
            if !retry::is_retry(&head.extensions) {
                advisor.received(&head.headers);
            }
            advisor.refused(problem, &head.headers);
            request_log::note_request_id(&Origin::of(&head.headers).request_id.0);
        }

        let served = match self.protect(head, preparation, route, operation.answer_within).await {
            Ok(Ending::Done(next)) => Ok(next),
            Ok(Ending::Wait(duplicate)) => Box::pin(self.wait(duplicate, route, facts)).await,
            Err(problem) => Err(problem),
        };
        let mut next = served.unwrap_or_else(|it| Handled::Respond(operation.render_problem(it)));
        if let Handled::Respond(response) = &next {
            advisor.answered(response);
        }
        let response = next.response_mut();
        if response.extensions().get() == Some(&Code::BodyTooLarge) {
            advisor.too_large(length, limit);
        }
        *response = recipient.deliver(take(response)).await;
        if let Some(encodings) = encodings {
            *response = Box::pin(encodings.compress(take(response))).await;
        }
        if let Some((name, value)) = receipt {
            response.headers_mut().insert(name, value);
        }
        next
    }

    /// Runs stages 6 to 11 again, for a request that has waited.
    pub(super) async fn protect_again(
        &self,
        buffered: BufferedRequest,
        route: Context<'_>,
        facts: &Facts,
        answer_within: Millis,
    ) -> Result<Ending, Problem> {
        let (head, body) = buffered.into_parts();
        let mut request = self.request(&head, body, route.matched, Sender::Again);
        request.facts = facts.clone();
        let prepared = request.prepare(self.records()).await.map(|verdict| match verdict {
            Verdict::Protect(prepared) => prepared,
            Verdict::Pass(_) => unreachable!("the same facts lead to the same decision"),
        });
        let reserved = request.source.reserved;
        self.protect(head, (prepared, reserved), route, answer_within).await
    }

    /// One run of stages 8 to 11.
    async fn protect(
        &self,
        head: Parts,
        preparation: Preparation,
        route: Context<'_>,
        answer_within: Millis,
    ) -> Result<Ending, Problem> {
        let Context { matched, client, message } = route;
        let operation = matched.settings;
        let head = Arc::new(head);
        let (prepared, Reserved { body, slot, memory, response }) = match preparation {
            (Ok(prepared), reserved) => (prepared, reserved.expect("a claim needs the body")),
            // A newer policy may find the record.
            (Err(Rejection { phase: Phase::Locate, problem }), Some(reserved)) => {
                let request = BufferedRequest::new(head, reserved.body);
                let next = request.retry_if_outdated(operation.render_problem(problem));
                return Ok(Ending::Done(next));
            }
            (Err(rejection), _) => return Err(rejection.problem),
        };

        let identity = prepared.caller.clone();
        let mut job = self.job(&head, body.clone(), route, prepared, memory).await;
        if operation.resume_for().is_some() {
            Box::pin(self.store_request(&mut job, &head, matched, (client, &identity))).await?;
        }
        let running = self.shared.resources.running_calls.register(&head.headers, message.call());
        let buffered = BufferedRequest::new(head, body);
        // Dropped with this future, on response or client disconnect.
        let (_waits, waiting) = ClientPresence::new();
        (job.waiting, job.answer_within, job.reservation) =
            (waiting, answer_within, Some(response));
        Ok(Ending::after(execute(job, matched, slot, running)?.await?, buffered, identity))
    }

    /// The inputs of stages 8 to 11, as if no client waited.
    pub(super) async fn job(
        &self,
        head: &Arc<Parts>,
        body: Bytes,
        Context { matched, client, .. }: Context<'_>,
        prepared: Box<Prepared>,
        memory: BodyMemory,
    ) -> Box<Job> {
        let shape = prepared.claim.input.shape().await;
        let Prepared { claim, store: backend, caller, forwarding } = *prepared;
        let PreparedClaim { mut claim, input } = claim;
        let Forwarding { key, origin: Origin { request_id, .. } } = forwarding;
        let identity = &caller;
        let operation = matched.settings;
        let claimant = memory.holder().map(Holder::claimant);
        let store_policy = self
            .store_policy(matched, identity, (&head.uri, shape), memory)
            .with_latency(self.shared.latencies.of(&operation.name));
        // The record may require a journal although the policy no longer does.
        if let Some(journal) = &mut claim.journal
            && prefix::check_prefixable(head).is_err()
        {
            journal.forbid_prefix();
        }
        let outgoing = UpstreamRequest {
            method: head.method.clone(),
            target: request::target(head),
            forwarded: Arc::new(self.forwarding(head, client, identity, operation, request_id)),
            token: claim.token,
            journal: None,
            key,
            body,
        };
        let upstream = self.upstream_for(matched, head, client, identity);
        let mut terms = response_options(operation, &self.shared.traffic);
        terms.caller = upstream.caller();
        Box::new(Job {
            backend,
            upstream,
            policy: Arc::clone(&self.shared.policy),
            claim,
            input,
            answer_within: operation.max_execution.plus(operation.lease),
            listens: operation.money,
            timing: matched.settings.timing,
            watch: Watch::new(self.advisor(matched, head).of_caller(&identity.credential)),
            resumes: matched.settings.resume().map(|_| operation.name.clone()),
            outgoing,
            store_policy,
            terms,
            waiting: ClientPresence::default(),
            reservation: None,
            claimant,
        })
    }

    /// What to store of the response to a request of this caller, target and shape.
    pub(super) fn store_policy(
        &self,
        route: &RouteMatch<'_>,
        identity: &Identity,
        (target, shape): (&Uri, RequestShape),
        memory: BodyMemory,
    ) -> StorePolicy {
        let caller = route.caller_kind(&identity.credential);
        let rules = route.effect_rules(caller, self.shared.settings.answers_from);
        let mut policy = StorePolicy::new(route.settings, rules.for_request(shape), memory);
        policy.is_unverified = route.is_unverified(&identity.credential);
        policy.redirects = Some(RedirectSource::new(&self.shared.policy, route, target.clone()));
        policy
    }

    /// Returns a function that builds the headers with which a protected request is forwarded.
    fn forwarding(
        &self,
        head: &Arc<Parts>,
        client: &Client,
        identity: &Identity,
        operation: &Arc<OperationSettings>,
        request_id: RequestId,
    ) -> impl Fn() -> (HeaderMap, HeaderCase) + use<> {
        let gateway = self.clone();
        let head = Arc::clone(head);
        let client = client.clone();
        let tenant = Arc::clone(&identity.tenant);
        let operation = Arc::clone(operation);
        move || {
            let caller = gateway.caller(&client, Some(&tenant), &operation);
            let mut headers = headers::request_headers(&head.headers, &caller);
            loops::mark(&mut headers, &head);
            grpc::adapt_headers(&mut headers, operation.max_execution);
            request_id.add_to(&mut headers);
            (headers, headers::client_case(&head, &caller))
        }
    }

    fn caller<'a>(
        &'a self,
        client: &'a Client,
        tenant: Option<&'a str>,
        operation: &'a OperationSettings,
    ) -> Caller<'a> {
        Caller {
            address: client.address.ip(),
            secure: client.secure,
            names: &client.names,
            tenant,
            tenant_header: operation.forward.tenant_header.as_ref(),
            tenant_headers: &self.shared.policy.tenant_headers,
            authorization: operation.forward.authorization,
            tenants: &self.shared.tenants,
            auth: &self.shared.policy.auth,
            policy: &self.shared.policy,
            read: operation.read_headers().collect(),
        }
    }
}

/// Starts stages 8 to 11, and returns their response.
fn execute(
    mut job: Box<Job>,
    matched: &RouteMatch<'_>,
    in_flight: InFlight,
    running: Option<RunningCall>,
) -> Result<impl Future<Output = Result<Reply, Problem>> + use<>, Problem> {
    // A client that has part of a response could not get that of a resend.
    let is_live = matched.settings.stream
        || (matched.settings.protocol().relays_progress() && job.resumes.is_none());
    let stream = is_live.then(|| live_stream::attach(&mut job)).transpose()?;
    // An early response is delivered while the execution still holds a copy of it.
    let mut copy = job.store_policy.memory.for_new_work();
    copy.grow(if job.timing.early { job.store_policy.max_snapshot as usize } else { 0 })?;
    request_log::note_operation(&matched.name);
    request_log::note_record(&job.backend, &job.claim.name);
    let (client, response) = oneshot::channel();
    let span = tracing::info_span!("execution", operation = %matched.name);
    let run = job.run(client, in_flight).map(|()| drop((copy, running)));
    tokio::spawn(run.instrument(trace::protect()).instrument(span));
    let failed = || Problem::new(Code::Internal, "internal execution error");
    Ok(live_stream::response(stream, response).map(move |it| it.ok_or_else(failed)))
}

pub(super) fn response_options(
    operation: &OperationSettings,
    traffic: &Traffic,
) -> ResponseOptions {
    ResponseOptions {
        retention: operation.retention,
        indeterminate_status: operation.indeterminate_status,
        replay: operation.replay,
        style: operation.style,
        redelivery: operation.redelivery,
        log_id: None,
        caller: 0,
        traffic: Arc::clone(traffic.of(&operation.name)),
    }
}
