//! The gateway's rules for middleware, which calls the application itself.
//!
//! The claims API runs stages 3 to 8 of `pipeline` before the application, and stages 10 and 11
//! after it. Nothing is kept in between, so different processes can serve the two halves.

use std::sync::Arc;
use std::time::Instant;

use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, Uri, request, response};
use protocol::cause::Cause;
use protocol::command::{Grant, Replay};
use protocol::execution::{ClientResponse, Disposition, UnknownCause};
use protocol::journal::{Expectation, Marker, Progress};
use protocol::policy::{Effect, ResponseSource};
use protocol::response::StoredBody;
use protocol::steps::Report;
use protocol::{
    Command, CommandOutput, Fence, Outcome, Record, RecordName, ReleaseEvidence, Timestamp,
};

use super::decision::{BodyFacts, Buffered, Coverage, EntryPoint, Pass, Routed};
use super::exchange::{UpstreamBody, UpstreamResponse};
use super::headers::{self, Attempt, ProtectionHeaders};
use super::pipeline::response_options;
use super::prepare::{
    Admitted, Forwarding, Mode, Owner, Prepared, Records, Request, Source, Verdict,
};
use super::request::key_receipt;
use super::response::render;
use super::store_policy::StorePolicy;
use crate::admission::BodyMemory;
use crate::advice::Advisor;
use crate::auth::tenant::Identity;
use crate::config::policy::reserved::ANONYMOUS_CREDENTIAL;
use crate::config::{CallerKind, OperationSettings, RouteMatch};
use crate::net::body::decompress::Content;
use crate::net::json_rpc::Call;
use crate::net::offload;
use crate::problem::{Code, Problem};
use crate::protocols::{Extent, Protocol, RequestShape};
use crate::recovery::journal::{self, ResumingOperation};
use crate::request::input::HttpRequest;
use crate::request::naming::{
    Caller, FormerHeader, FormerInput, Framework, Located, former_header, former_input,
};
use crate::request::redirect::RedirectSource;
use crate::schemes::ClusterPolicy;
use crate::stats::traffic::{OperationTraffic, Traffic};
use crate::store::Store;

/// The request body limit, equal to the gateway's default.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// A request that middleware received.
#[derive(Clone)]
pub(crate) struct Incoming {
    pub(crate) head: request::Parts,
    /// The path that selects the operation's settings, if it is not the path in `head`. The path
    /// in `head` still names the record.
    pub(crate) route_path: Option<String>,
    pub(crate) framework: Option<Arc<Framework>>,
    /// Whether the path was chosen while the request had a former record. If that record ends, the
    /// path must be chosen again.
    pub(crate) is_former: bool,
    /// `None` if it was too large to buffer.
    pub(crate) body: Option<Bytes>,
    /// The identity of the application.
    pub(crate) service: Identity,
    /// The user that the application authenticated.
    pub(crate) caller: Option<String>,
    pub(crate) attempt: String,
    /// The database of the application's journal, if it declares one.
    pub(crate) journal_database: Option<String>,
    pub(crate) memory: BodyMemory,
    /// Whether the call is being served again after a policy change.
    pub(crate) is_retry: bool,
}

impl Incoming {
    /// The request's operation, and the headers to add to every response.
    pub(crate) fn matched<'a>(&self, policy: &'a ClusterPolicy) -> (RouteMatch<'a>, HeaderMap) {
        let (route, sent) = (self.route(policy), &self.head.headers);
        let entry = EntryPoint::Middleware;
        let request = Routed { entry, policy, route: &route, head: &self.head, path: self.path() };
        let mut added = route.settings.echo.of_request(sent);
        added.extend(match request.coverage() {
            Coverage::Protected => key_receipt(sent, route.settings),
            Coverage::Unprotected(reason) => {
                request.ignores_header(reason).then_some((headers::STATUS, headers::IGNORED))
            }
        });
        (route, added)
    }

    fn path(&self) -> &str {
        self.route_path.as_deref().unwrap_or(self.head.uri.path())
    }

    fn route<'a>(&self, policy: &'a ClusterPolicy) -> RouteMatch<'a> {
        policy.matching_request(&self.head.method, self.path(), &self.head.headers)
    }

    /// Builds the request's claim, or finds the reason to let it [`pass`].
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        policy: &Arc<ClusterPolicy>,
        store: &Store,
        deadline: Instant,
    ) -> Result<Verdict<Box<Prepared>>, Problem> {
        let route = self.route(policy);
        let records = Records { policy, store, owner: Owner::Named(self.caller()) };
        Ok(self.request(policy, &route, deadline).prepare(records).await?)
    }

    /// Only finds the request's record. Returns `None` if the request would pass.
    pub(crate) async fn locate(
        self: &Arc<Self>,
        policy: &Arc<ClusterPolicy>,
        store: &Store,
        deadline: Instant,
    ) -> Result<Option<Located>, Problem> {
        let route = self.route(policy);
        let records = Records { policy, store, owner: Owner::Named(self.caller()) };
        let mut request = self.request(policy, &route, deadline);
        match request.admit(Some(records)).await? {
            Verdict::Protect(admitted) => request.locate(records, &admitted).await.map(Some),
            Verdict::Pass(_) => Ok(None),
        }
    }

    fn request<'a>(
        self: &'a Arc<Self>,
        policy: &'a ClusterPolicy,
        route: &'a RouteMatch<'a>,
        deadline: Instant,
    ) -> Request<'a, Arc<Self>> {
        let mode = Mode::Middleware {
            attempt: self.attempt.clone(),
            journal_database: self.journal_database.clone(),
            needs_former: self.is_former,
            deadline,
        };
        let mut request = Request::new(mode, policy, route, &self.head, Arc::clone(self));
        request.routed.path = self.path();
        request.is_retry = self.is_retry;
        request
    }

    /// The target as the client has sent it.
    pub(crate) fn received_target(&self) -> &Uri {
        self.framework.as_ref().map_or(&self.head.uri, |framework| &framework.received)
    }

    async fn decoded(self: &Arc<Self>) -> Result<HttpRequest, Problem> {
        let incoming = Arc::clone(self);
        offload::run(self.body.as_ref().map_or(0, Bytes::len), move || incoming.decode()).await
    }

    /// The call that responses to this request have to name, if its protocol has one.
    pub(crate) async fn call(self: &Arc<Self>, protocol: Protocol) -> Option<Call> {
        let incoming = protocol.has_envelope().then(|| Arc::clone(self))?;
        let read = move || protocol.message(&incoming.decode().ok()?.content.body).call().cloned();
        offload::run(self.body.as_ref()?.len(), read).await
    }

    /// Whether the application has not authenticated the caller of a protected request.
    pub(crate) fn is_unverified(&self, route: &RouteMatch<'_>) -> bool {
        self.caller.is_none() && route.is_unverified(ANONYMOUS_CREDENTIAL)
    }

    fn caller(&self) -> Caller<'_> {
        Caller::Application { service: &self.service, user: self.caller.as_deref() }
    }

    fn decode(&self) -> Result<HttpRequest, Problem> {
        let Some(body) = self.body.as_ref().filter(|body| body.len() <= REQUEST_BYTES_MAX) else {
            return Err(Problem::new(Code::BodyTooLarge, "the request body exceeds 1 MiB"));
        };
        let (head, reservation) = (&self.head, self.memory.for_new_work());
        let content = Content::held(&head.headers, body, REQUEST_BYTES_MAX as u64, reservation)?;
        Ok(HttpRequest { content, ..self.without_body() })
    }

    fn without_body(&self) -> HttpRequest {
        let (route_path, framework) = (self.route_path.clone(), self.framework.clone());
        HttpRequest { route_path, framework, ..HttpRequest::of_head(&self.head) }
    }
}

impl Source for Arc<Incoming> {
    async fn peek(&mut self, request: &Routed<'_>, extent: Extent) -> Result<BodyFacts, Problem> {
        let bytes = self.body.clone().filter(|body| body.len() <= REQUEST_BYTES_MAX);
        let reservation = self.memory.for_new_work();
        let body = Buffered { extent, bytes, limit: REQUEST_BYTES_MAX as u64, reservation };
        body.parse(request.route, request.head).await
    }

    async fn peek_former(&mut self, request: &Routed<'_>) -> Result<Option<HttpRequest>, Problem> {
        let without_body = self.without_body();
        let Some(input) = former_input(request.policy, &without_body) else { return Ok(None) };
        let too_large = match self.decoded().await {
            Err(problem) if problem.code() == Code::BodyTooLarge => problem,
            decoded => return decoded.map(Some),
        };

        // A gateway accepts larger bodies, and may have protected the first attempt.
        match former_header(request.policy, &without_body) {
            Some(FormerHeader::NeedsBody) => Err(too_large),
            None if input != FormerInput::Head => Ok(None),
            Some(FormerHeader::NamesRecord) | None => Ok(Some(without_body)),
        }
    }

    async fn read(&mut self, _: &Routed<'_>, _: &Admitted) -> Result<HttpRequest, Problem> {
        self.decoded().await
    }

    async fn identify(&mut self, _: &Routed<'_>) -> Result<Identity, Problem> {
        Ok(self.service.clone())
    }

    fn check_caller(&self, request: &Routed<'_>, _: &Identity) -> Result<(), Problem> {
        // A previous key scheme may accept a user that the active one rejects.
        if !request.policy.previous.is_empty() {
            return Ok(());
        }
        self.caller().identify(request.route).map(drop)
    }
}

impl Forwarding {
    /// The request headers to set for an attempt. `sent` are the client's.
    pub(crate) fn headers(
        self,
        sent: &HeaderMap,
        fence: Fence,
        generation: Fence,
        attempt_no: u32,
    ) -> HeaderMap {
        let (mut all, attempt) = (sent.clone(), Attempt { fence, generation, attempt_no });
        self.origin.request_id.add_to(&mut all);
        headers::protect(&mut all, &ProtectionHeaders { key: self.key, attempt }, 0);
        all.remove(http::header::CONTENT_LENGTH);
        let changed = all.iter().filter(|(name, _)| all.get_all(*name) != sent.get_all(*name));
        changed.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

/// Counts a request that has no record, and returns the headers to add to its response.
pub(crate) fn pass(
    pass: Pass,
    sent: &HeaderMap,
    operation: &OperationSettings,
    traffic: &OperationTraffic,
    advisor: impl FnOnce() -> Advisor,
) -> HeaderMap {
    pass.count(sent, operation, traffic, advisor);
    // Middleware does not report the response to such a request.
    drop(traffic.unprotected(pass.is_exposed(operation)));
    let is_ignored = pass.tells_ignored(sent, operation);
    HeaderMap::from_iter(is_ignored.then_some((headers::STATUS, headers::IGNORED)))
}

/// The client's response for a completed key.
pub(crate) fn replay(
    operation: &OperationSettings,
    replay: Replay,
    now: Timestamp,
    traffic: &Traffic,
) -> Response {
    let replay = crate::claim::replay::without_looks(operation.replay, replay);
    let options = response_options(operation, traffic);
    let response = render(ClientResponse::Replay(Box::new(replay)), None, &options, now);
    traffic.count_if_failed(&operation.name, &response);
    response
}

/// Whether the operation stores the rejections of a request with this shape.
pub(crate) fn stores_rejections(route: &RouteMatch<'_>, shape: RequestShape) -> bool {
    let rules = route.effect_rules(CallerKind::Named, ResponseSource::Application);
    rules.for_request(shape).stores_rejections()
}

/// An execution that has ended.
pub(crate) struct Finished<'a> {
    pub(crate) route: RouteMatch<'a>,
    pub(crate) name: RecordName,
    pub(crate) grant: Grant,
    pub(crate) attempt_no: u32,
    pub(crate) shape: RequestShape,
    /// See [`StorePolicy::redirects`].
    pub(crate) redirects: Option<RedirectSource>,
    /// `None` if the application did not respond. The body is `None` if it was too large to buffer.
    pub(crate) response: Option<(response::Parts, Option<Bytes>)>,
    /// See [`StorePolicy::journal`].
    pub(crate) journal: Option<Expectation>,
    /// What the attempt showed about its journal.
    pub(crate) progress: Option<Progress>,
    pub(crate) steps: Option<Box<Report>>,
}

/// What the client receives after an execution.
pub(crate) enum Delivery {
    /// The application's response, with these headers.
    Own(HeaderMap),
    Replaced(Response),
}

impl Finished<'_> {
    /// Reads the response's marker. `reported` is the marker of a handler that did not respond.
    pub(crate) fn read_marker(
        &mut self,
        store: &Store,
        reported: Option<&str>,
        memory: BodyMemory,
    ) {
        let Some(expected) = &self.journal else { return };
        self.progress = match &self.response {
            Some((head, body)) => {
                let policy = self.store_policy(memory);
                self.steps = policy.steps(head, body.as_deref());
                policy.progress(head, body.as_deref())
            }
            None => reported.map(|marker| expected.read(503, Some(marker), None)),
        };
        if let (Some(_), Some(progress)) = (self.route.settings.resume(), &mut self.progress) {
            ResumingOperation::named(&self.route.settings.name)
                .observe(store, &self.name, expected, progress);
        }
    }

    /// Whether the attempt has left its request to an operator.
    pub(crate) fn is_blocked(&self, outcome: &Outcome) -> bool {
        match &self.progress {
            Some(Progress::Marked(Marker::Blocked(_))) => {
                matches!(outcome, Outcome::Unknown { .. })
            }
            Some(Progress::Missed(_)) => *outcome == Outcome::Unknown { takeover: false },
            _ => false,
        }
    }

    /// The command that records the outcome.
    pub(crate) fn command(&self, memory: BodyMemory) -> Command {
        let (name, grant) = (self.name.clone(), self.grant);
        let status = self.response.as_ref().map(|(head, _)| head.status.as_u16());
        let command = match self.disposition(memory) {
            Disposition::Store(response) => Command::Complete { name, grant, response },
            Disposition::Retryable => {
                Command::Release { name, grant, evidence: ReleaseEvidence::Response }
            }
            Disposition::Unknown => Command::Unknown {
                name,
                grant,
                cause: status.map_or(Cause::HandlerError, Cause::UpstreamStatus),
            },
        };
        journal::reported(command, self.progress.as_ref(), self.steps.as_deref())
    }

    fn store_policy(&self, memory: BodyMemory) -> StorePolicy {
        // Middleware callers are named or anonymous, and both kinds have the same rules.
        let rules = self.route.effect_rules(CallerKind::Named, ResponseSource::Application);
        let mut policy =
            StorePolicy::new(self.route.settings, rules.for_request(self.shape), memory);
        policy.journal.clone_from(&self.journal);
        policy.redirects.clone_from(&self.redirects);
        policy
    }

    fn disposition(&self, memory: BodyMemory) -> Disposition {
        let Some((head, body)) = &self.response else { return Disposition::Unknown };
        let policy = self.store_policy(memory);
        let effect = policy.effect(head, body.as_deref(), self.attempt_no);
        match policy.disposition(&without_body(head.clone(), effect)) {
            Disposition::Store(mut stored) => {
                stored.body =
                    body.as_ref().map_or(StoredBody::Omitted, |it| policy.stored_body(it));
                Disposition::Store(stored)
            }
            other => other,
        }
    }

    /// Selects the client's response from the shard's decision about [`Self::command`].
    pub(crate) fn delivery(
        self,
        decided: CommandOutput,
        store: &Store,
        traffic: &Traffic,
    ) -> Delivery {
        let (now, operation) = (decided.basis.time, self.route.settings);
        let mut options = response_options(operation, traffic);
        // Middleware reports a response without its request, so a scope stands for its callers.
        if operation.money {
            options.caller = super::upstream::Source::new(self.name.scope(), ()).caller();
        }
        if decided.outcome != Outcome::Completed {
            options.log_id = Some(store.log_id(&self.name));
        }
        if let Some(stored) = self.other_outcome(&decided) {
            return Delivery::Replaced(replay(operation, stored, now, traffic));
        }
        if self.is_blocked(&decided.outcome) {
            let problem = options.traffic.failed(journal::blocked(options.indeterminate_status));
            return Delivery::Replaced(options.render_problem(problem));
        }
        let unknown = |cause, head: Option<response::Parts>| {
            let reply = head.map(|head| Box::new(without_body(head, Effect::Unknown)));
            let response = render(ClientResponse::OutcomeUnknown(cause), reply, &options, now);
            traffic.count_if_failed(&operation.name, &response);
            Delivery::Replaced(response)
        };
        let Some((head, _)) = self.response else { return unknown(UnknownCause::Reset, None) };
        let (reply, effect) = match decided.outcome {
            Outcome::Completed => {
                let status = head.status.as_u16();
                options.traffic.count_stored(status, status, options.caller);
                (ClientResponse::Own, Effect::Store)
            }
            Outcome::Released => (ClientResponse::PassThrough, Effect::Release),
            Outcome::Unknown { .. } => return unknown(UnknownCause::Ambiguous, Some(head)),
            _ => return unknown(UnknownCause::GrantLost, None),
        };
        let response = render(reply, Some(Box::new(without_body(head, effect))), &options, now);
        Delivery::Own(response.into_parts().0.headers)
    }

    /// The outcome that an operator or a later attempt stored for this execution's generation.
    fn other_outcome(&self, decided: &CommandOutput) -> Option<Replay> {
        let Outcome::Stale { record: Some(record) } = &decided.outcome else { return None };
        let Record::Live(generation) = &**record else { return None };
        let is_own = (generation.id..generation.fence).contains(&self.grant.fence);
        let is_live = |it: &Replay| it.retain_until.is_none_or(|until| decided.basis.time < until);
        Replay::stored_in(generation).filter(|replay| is_own && is_live(replay))
    }
}

fn without_body(head: response::Parts, effect: Effect) -> UpstreamResponse {
    UpstreamResponse { head, effect, body: UpstreamBody::Whole(Bytes::new()) }
}
