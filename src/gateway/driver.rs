//! Performs the I/O for one [`Resender`] state machine.
//!
//! The driver connects the state machine to the clock, shard, upstream and client. It runs in its
//! own task, so a client disconnect does not cancel it.

use std::future::Future;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use cluster::{ClaimError, Claimant};
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use http::header::RETRY_AFTER;
use protocol::command::{Claim, Command, Grant, Replay};
use protocol::execution::resend::{Input, OperationState, Output, Resender};
use protocol::execution::{
    Action, ClientResponse, Disposition, Event, Failure, Upstream as UpstreamEvent,
};
use protocol::policy::Effect;
use protocol::steps::Report;
use protocol::{Millis, Outcome, RequestDigest};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::submission::{SUBMIT_WAIT, failure};
pub(super) use self::watch::Watch;
use super::body_digest;
use super::exchange::{
    self, ClientPresence, ExchangeEvent, UpstreamBody, UpstreamRequest, UpstreamResponse,
};
use super::headers::Attempt;
use super::live_stream::StreamWriter;
use super::refresh::Refresh;
use super::response::{self, ResponseOptions};
use super::store_policy::StorePolicy;
use super::upstream::{Connection, Upstream};
use super::waiting::{self, Reply};
use crate::admission::{InFlight, Reservation, Turn};
use crate::claim::blocked_key;
use crate::claim::review::{self, Decided, ReviewError, Reviewed, review};
use crate::config::ResponseTiming;
use crate::net::offload;
use crate::problem::{Code, Problem, ServeAgain};
use crate::recovery::journal;
use crate::request::input::{ClaimInput, Mismatch};
use crate::schemes::ClusterPolicy;
use crate::store::Store;

/// Timeout for reading a record's expiry after a takeover: two global round trips. On timeout the
/// response only lacks the expiry header.
const EXPIRY_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The inputs of one execution.
pub(crate) struct Job {
    /// Decides commands.
    pub(crate) backend: Store,
    /// The user's API.
    pub(crate) upstream: Upstream,
    /// The policy under which the request was matched.
    pub(crate) policy: Arc<ClusterPolicy>,
    /// The claim, with `seen` set to the backend's current position.
    pub(crate) claim: Claim,
    /// Whose share of a full link the claim uses, if its name does not say.
    pub(crate) claimant: Option<Claimant>,
    /// The content from which the claim's fingerprint was computed.
    pub(crate) input: Arc<ClaimInput>,
    /// How long the client waits.
    pub(crate) answer_within: Millis,
    /// Whether a response may complete the key long after its timeout.
    pub(crate) listens: bool,
    /// When to respond.
    pub(crate) timing: ResponseTiming,
    /// The operation's name, if it resumes.
    pub(crate) resumes: Option<String>,
    /// Notices where the policy does not fit.
    pub(crate) watch: Watch,
    /// The request.
    pub(crate) outgoing: UpstreamRequest,
    /// What to store from the response.
    pub(crate) store_policy: StorePolicy,
    /// How to render the client's response.
    pub(crate) terms: ResponseOptions,
    /// Whether the client still waits.
    pub(crate) waiting: ClientPresence,
    /// Memory reserved for the response body until it is delivered.
    pub(crate) reservation: Option<Reservation>,
}

/// A running job.
struct Driver {
    job: Box<Job>,
    resender: Resender,
    operation: Option<Arc<journal::ResumingOperation>>,
    /// `None` once the response is dispatched.
    client: Option<oneshot::Sender<Reply>>,
    /// In-flight submissions and reads. Each has a deadline, and there are only a few at a time.
    replies: FuturesUnordered<BoxFuture<ShardReply>>,
    /// A persistent claim error to report to the client.
    refusal: Option<Box<Problem>>,
    /// Why the latest reply shows that the key belongs to another request.
    mismatch: Option<Box<Mismatch>>,
    /// When to retry, if the request was not sent because its route is failing.
    held_back: Option<Duration>,
    /// Whether a reply showed that an earlier attempt of this request may have executed.
    is_retry: bool,
    /// The report in the latest marker.
    steps: Option<Box<Report>>,
    /// Whether the latest response came from a replica that cannot run the request.
    is_declined: bool,
    successor: Option<Box<resend::Successor>>,
    exchange: Exchange,
    /// The current upstream attempt.
    attempt: Option<Attempt>,
    /// The upstream response, until it is passed to the client.
    upstream_reply: Option<Box<UpstreamResponse>>,
    /// Counts that response's copies until it is stored, which may be after the client has it.
    turn: Option<Arc<Turn>>,
    /// Resolves if the replica of an attempt with a journal stops responding.
    frozen: Option<BoxFuture<()>>,
    /// Resolves if the wait for a late response must end.
    overdue: Option<oneshot::Receiver<()>>,
    /// Shared with any task that finishes the response.
    in_flight: Arc<InFlight>,
}

/// A shard reply as a state machine event, with the persistent claim error, if any.
type ShardReply = (Event, Option<ClaimError>);

/// The state of the upstream exchange.
enum Exchange {
    /// Nothing is pending.
    Idle,
    /// Connecting, or waiting for the response.
    Step(BoxFuture<ExchangeEvent>),
    /// Connected and waiting for permission to send.
    Ready(Box<Connection>),
}

impl Job {
    /// Runs the job to completion while holding `in_flight`. Sends one response to `client`.
    ///
    /// The future is boxed, because spawning would copy its kilobytes of state several times.
    pub(crate) fn run(
        mut self: Box<Self>,
        client: oneshot::Sender<Reply>,
        in_flight: InFlight,
    ) -> BoxFuture<()> {
        let (resender, outputs) = self.resender();
        let mut driver = Box::new(Driver {
            operation: self.resumes.as_deref().map(journal::ResumingOperation::named),
            job: self,
            resender,
            client: Some(client),
            replies: FuturesUnordered::new(),
            refusal: None,
            mismatch: None,
            held_back: None,
            is_retry: false,
            steps: None,
            is_declined: false,
            successor: None,
            exchange: Exchange::Idle,
            attempt: None,
            upstream_reply: None,
            turn: None,
            frozen: None,
            overdue: None,
            in_flight: Arc::new(in_flight),
        });
        Box::pin(async move { driver.drive(outputs).await })
    }
}

impl Driver {
    async fn drive(&mut self, mut outputs: Vec<Output>) {
        loop {
            let mut prepared = None;
            for output in outputs {
                let Output::Attempt(action) = output else {
                    prepared = Some(self.prepare_resend());
                    continue;
                };
                if self.execute(action).is_break() {
                    self.job.watch.on_close();
                    return self.keep_retry_after();
                }
            }
            let mut input = match prepared {
                Some(input) => input,
                None => self.next_input().await,
            };
            if let Input::Attempt(event) = input {
                let event = self.reviewed(event).await;
                self.is_retry |= shows_earlier_attempt(&event);
                self.commit_stream(&event);
                input = Input::Attempt(event);
            }
            let (store, now) = (&self.job.backend, now(&self.job.backend));
            self.resender.wait_through_election(now, |claim| store.awaits_election(&claim.name));
            let handle = |state: &mut _| self.resender.handle(now, input, state);
            outputs = match &self.operation {
                Some(operation) => operation.with_state(store, handle),
                None => handle(&mut OperationState::default()),
            };
            self.in_flight.set_settling(self.resender.is_only_settling());
            self.track_listening();
        }
    }

    fn execute(&mut self, action: Action) -> ControlFlow<()> {
        match action {
            Action::Submit { number, command: Command::Unknown { name, grant, .. } } => {
                self.submit(number, Command::Unknown { name, grant, cause: self.resender.cause() });
            }
            Action::Submit { number, command } => self.submit(number, command),
            Action::Read { number, name } => self.read(number, name),
            Action::Connect { fence, generation, attempt_no, fresh } => {
                self.attempt = Some(Attempt { fence, generation, attempt_no });
                // Only a new key can be refused, because no earlier attempt of it has executed.
                let is_new_key = attempt_no == 1 && !fresh;
                let may_be_refused = is_new_key && self.job.upstream.note_new_key();
                let upstream = self.job.upstream.clone();
                // Behind a TCP proxy, only a new connection can reach another replica.
                let fresh = fresh || self.is_declined;
                self.exchange = Exchange::Step(match (&self.operation, attempt_no) {
                    _ if may_be_refused => {
                        let Job { outgoing, policy, .. } = &*self.job;
                        Box::pin(exchange::connect_unless_refused(upstream, outgoing, policy))
                    }
                    (Some(_), 1) => Box::pin(resend::connect_across_restart(upstream, fresh)),
                    (Some(_), 3..) => Box::pin(resend::connect_across_outage(upstream, fresh)),
                    _ => Box::pin(exchange::connect(upstream, fresh)),
                });
            }
            Action::Send => self.send(),
            Action::CloseUpstream => self.close_upstream(),
            Action::Answer(_) if self.stream().is_some() => {}
            // The scheduler only learns whether the request has finished.
            Action::Answer(it) if self.job.claim.is_background() && !resend::is_finished(&it) => {}
            // The grant may continue a request that was released, perhaps wrongly.
            Action::Answer(ClientResponse::Unreachable { .. })
                if self.attempt.is_some_and(|it| it.generation != it.fence) =>
            {
                self.respond(ClientResponse::Unreachable { earlier_may_have_run: true });
            }
            Action::Answer(response) => self.respond(response),
            Action::Finish if self.resender.execution().has_lost_early_response() => {
                let record = self.job.backend.log_id(&self.job.claim.name);
                tracing::warn!(%record, "early response not stored: key resolved or restored");
                return ControlFlow::Break(());
            }
            Action::Finish => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn close_upstream(&mut self) {
        self.job.watch.on_close();
        (self.exchange, self.frozen, self.upstream_reply) = (Exchange::Idle, None, None);
    }

    /// Sends the request. Queueing and scheduling can delay the first byte, so the send deadline is
    /// checked again at the socket.
    fn send(&mut self) {
        let exchange = std::mem::replace(&mut self.exchange, Exchange::Idle);
        // The state machine permits a send only after a connection is ready.
        let (Exchange::Ready(connection), Some(attempt)) = (exchange, self.attempt) else { return };
        let limit = self.resender.execution().send_before().to_std();
        if self.job.resumes.is_some() {
            self.job.upstream.avoid(&connection);
            if connection.is_to_backup() {
                self.resender.send_to_backup();
            }
            self.frozen = Some(Box::pin(self.job.upstream.frozen(&connection)));
            self.attach_journal();
        }
        self.job.watch.on_send(&self.job.claim);
        let job = &self.job;
        self.exchange = Exchange::Step(Box::pin(exchange::send(
            &job.outgoing,
            attempt,
            connection,
            job.upstream.clone(),
            limit,
            job.store_policy.clone(),
            job.waiting.clone(),
        )));
    }

    /// Completes a shard's reply with what only the request can show.
    async fn reviewed(&mut self, event: Event) -> Event {
        let Job { backend, claim, input, .. } = &*self.job;
        let (number, output) = match event {
            Event::Reply { number, reply: Ok(output) } if review::is_needed(&output, input) => {
                (number, output)
            }
            event => return event,
        };

        let reviewed = review(backend, claim, input, output, Instant::now() + SUBMIT_WAIT).await;
        self.refusal = None;
        let reply = match reviewed {
            Ok(Reviewed::Adopt { digest, basis }) => {
                self.job.claim.print = RequestDigest::clone(&digest);
                return Event::Reprinted { number, basis, print: digest };
            }
            Ok(Reviewed::Final(Decided { output, mismatch })) => {
                self.mismatch = mismatch;
                Ok(output)
            }
            Err(ReviewError::ServeAgain) => {
                self.refusal = Some(Box::new(ServeAgain.into()));
                Err(Failure::Lasting)
            }
            Err(ReviewError::Submit(error)) => {
                let failure = failure(&error);
                self.refusal = error.is_lasting().then(|| Box::new(error.into()));
                Err(failure)
            }
        };
        Event::Reply { number, reply }
    }

    /// The stream, once it carries the client's response.
    fn stream(&self) -> Option<&StreamWriter> {
        self.job.store_policy.stream.as_ref().filter(|stream| stream.has_started())
    }

    /// Finishes a stream when its outcome is durable, which may be long after `answer_within`.
    fn commit_stream(&mut self, event: &Event) {
        if let Event::Reply { reply: Ok(decided), .. } = event
            && matches!(decided.outcome, Outcome::Completed | Outcome::Released)
            && let Some(stream) = self.stream().cloned()
            && let Some(mut upstream_reply) = self.upstream_reply.take()
        {
            self.measure(&mut upstream_reply);
            stream.commit(upstream_reply.body);
        }
    }

    fn respond(&mut self, reply: ClientResponse) {
        let Some(client) = self.client.take() else { return };
        if matches!(
            reply,
            ClientResponse::OutcomeUnknown(_)
                | ClientResponse::OutcomePending
                | ClientResponse::Indeterminate
        ) {
            self.job.terms.log_id = Some(self.job.backend.log_id(&self.job.claim.name));
        }
        let is_last = matches!(
            reply,
            ClientResponse::Own | ClientResponse::PassThrough | ClientResponse::Replay(_)
        );
        let reservation = if is_last { self.job.reservation.take() } else { None };
        let refresh = matches!(reply, ClientResponse::Replay(_))
            .then(|| Refresh::wanted(&self.job))
            .flatten();
        let reply = match (reply, refresh) {
            (ClientResponse::Replay(replay), Some(refresh)) => {
                return self.refresh(client, refresh, *replay, reservation);
            }
            (ClientResponse::Reused { stored }, _) if let Some(mismatch) = self.mismatch.take() => {
                return self.differ(client, stored, mismatch);
            }
            (reply, _) => reply,
        };
        let mut upstream_reply = self.upstream_reply.take();
        let took_over = matches!(reply, ClientResponse::Own)
            && self.attempt.is_some_and(|it| it.attempt_no > 1);
        if let (ClientResponse::Own, Some(upstream_reply)) = (&reply, &mut upstream_reply) {
            self.measure(upstream_reply);
        }
        let response = match (reply, self.refusal.take()) {
            (ClientResponse::OutcomeUnknown(_), _)
                if let Some(problem) = self.missing_journal() =>
            {
                self.job.terms.render_problem(problem)
            }
            (reply, _) if let Some(promise) = self.promise(&reply) => {
                return self.confirm_promise(client, promise, reply);
            }
            (ClientResponse::OtherOperation, _) if let Some(mismatch) = self.mismatch.take() => {
                self.job.terms.render_problem(mismatch.report(&self.job.input))
            }
            (ClientResponse::ShardUnavailable, _) if self.is_retry => {
                self.job.terms.render_problem(Problem::retry_unavailable())
            }
            (ClientResponse::ShardUnavailable, Some(refusal)) => {
                self.job.terms.render_problem(*refusal)
            }
            (ClientResponse::Indeterminate, _) if self.job.resumes.is_some() => {
                self.job.terms.render_problem(journal::blocked(self.job.terms.indeterminate_status))
            }
            (ClientResponse::Indeterminate, _) => return self.report_blocked(client),
            (reply @ ClientResponse::Unreachable { .. }, _) if let Some(pause) = self.held_back => {
                self.job.terms.render_problem(response::service_failing(&reply, pause))
            }
            (ClientResponse::InProgress { lease_left }, _) => {
                return drop(client.send(waiting::conflict(&self.job, lease_left)));
            }
            (reply, _) => {
                response::render(reply, upstream_reply, &self.job.terms, self.job.backend.time())
            }
        };
        let mut response = held(response, reservation);
        pass_on_retry_after(&mut response, self.resender.retry_after(now(&self.job.backend)));
        tracing::debug!(status = response.status().as_u16(), "answered");
        if took_over && !client.is_closed() && !self.job.claim.is_background() {
            return self.report_expiry(client, response);
        }
        // The outcome is unaffected if the client has disconnected.
        let _ = client.send(response.into());
    }

    /// Responds with `key-reused`, once the advice has taken note of it.
    fn differ(
        &self,
        client: oneshot::Sender<Reply>,
        stored: Box<RequestDigest>,
        mismatch: Box<Mismatch>,
    ) {
        let (input, style) = (Arc::clone(&self.job.input), self.job.terms.style);
        let advisor = self.job.watch.advisor.clone();
        let in_flight = Arc::clone(&self.in_flight);
        tokio::spawn(async move {
            let bytes = input.bytes();
            let report = move || {
                advisor.reused(&input, &stored);
                mismatch.report(&input)
            };
            let problem = offload::run(bytes, report).await;
            let _ = client.send(style.render(problem).into());
            drop(in_flight);
        });
    }

    /// Responds with `outcome-indeterminate`, and says when the key expires.
    fn report_blocked(&self, client: oneshot::Sender<Reply>) {
        let backend = self.job.backend.clone();
        let name = self.job.claim.name.clone();
        let terms = self.job.terms.clone();
        let in_flight = Arc::clone(&self.in_flight);
        tokio::spawn(async move {
            let problem = response::problem(ClientResponse::Indeterminate, &terms);
            let problem = blocked_key::with_expiry(problem, &backend, &name).await;
            let _ = client.send(terms.render_problem(problem).into());
            drop(in_flight);
        });
    }

    /// Reads the record's expiry, then responds. Retention was fixed by the first attempt, possibly
    /// under a different policy or caller.
    fn report_expiry(&self, client: oneshot::Sender<Reply>, mut response: Response) {
        let (backend, name) = (self.job.backend.clone(), self.job.claim.name.clone());
        let in_flight = Arc::clone(&self.in_flight);
        tokio::spawn(async move {
            let read = backend.read(&name, Instant::now() + EXPIRY_LOOKUP_TIMEOUT);
            let found = timeout(EXPIRY_LOOKUP_TIMEOUT, read).await.ok().and_then(Result::ok);
            let record = found.and_then(|found| found.record);
            response::report_expiry(response.headers_mut(), record.as_ref(), backend.time());
            let _ = client.send(response.into());
            drop(in_flight);
        });
    }

    /// Refreshes the resource, then responds with the replay.
    fn refresh(
        &self,
        client: oneshot::Sender<Reply>,
        refresh: Refresh,
        replay: Replay,
        reservation: Option<Reservation>,
    ) {
        let (backend, terms) = (self.job.backend.clone(), self.job.terms.clone());
        let in_flight = Arc::clone(&self.in_flight);
        tokio::spawn(async move {
            let reply = ClientResponse::Replay(Box::new(refresh.at(replay).await));
            let response = response::render(reply, None, &terms, backend.time());
            let _ = client.send(held(response, reservation).into());
            drop(in_flight);
        });
    }

    /// Arranges to record the length and digest of a streamed body when it ends.
    fn measure(&mut self, upstream_reply: &mut UpstreamResponse) {
        if !matches!(upstream_reply.body, UpstreamBody::Flowing(_)) {
            return;
        }
        let Disposition::Store(marker) = self.job.store_policy.disposition(upstream_reply) else {
            return;
        };
        let (UpstreamBody::Flowing(rest), Some(attempt)) =
            (&mut upstream_reply.body, &self.attempt)
        else {
            return;
        };
        let claim = &self.job.claim;
        let grant = Grant { fence: attempt.fence, token: claim.token };
        let recording = body_digest::record(
            self.job.backend.clone(),
            claim.name.clone(),
            grant,
            marker,
            self.job.watch.on_summary(rest.measure()),
        );
        tokio::spawn(recording);
    }

    /// Waits for the next upstream, shard or timer event.
    async fn next_input(&mut self) -> Input {
        let now = now(&self.job.backend);
        let wait = self.resender.wake_at().map(|at| at.minus(now).to_std());
        let wake = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            progress = self.exchange.next_exchange_event() => self.on_exchange_event(progress),
            Some((event, lasting)) = self.replies.next() => {
                self.refusal = lasting.map(|error| Box::new(error.into())).or(self.refusal.take());
                Input::Attempt(event)
            }
            Some(()) = OptionFuture::from(self.frozen.as_mut()) => {
                self.frozen = None;
                Input::Frozen
            }
            Some(_) = OptionFuture::from(self.overdue.as_mut()) => self.stop_listening(),
            () = wake => Input::Attempt(Event::Wake),
        }
    }

    fn on_exchange_event(&mut self, progress: ExchangeEvent) -> Input {
        let is_streaming = self.stream().is_some() && self.client.is_some();
        self.job.watch.count(&progress, &self.job.claim, &self.job.input);
        self.job.watch.on_event(&progress, &self.job.store_policy, is_streaming);
        (self.exchange, self.frozen) = (Exchange::Idle, None);
        Input::Attempt(Event::Upstream(match progress {
            ExchangeEvent::Ready(connection) => {
                self.exchange = Exchange::Ready(connection);
                UpstreamEvent::Ready
            }
            ExchangeEvent::Unsent { pooled } => UpstreamEvent::Unsent { pooled },
            ExchangeEvent::Refused { retry_after } => {
                self.held_back = Some(retry_after);
                UpstreamEvent::Unsent { pooled: false }
            }
            ExchangeEvent::Broken => UpstreamEvent::Broken,
            ExchangeEvent::LostOnReuse(server) => {
                self.job.watch.on_lost_on_reuse(server);
                UpstreamEvent::Broken
            }
            ExchangeEvent::Answered(mut upstream_reply) => {
                let turn = upstream_reply.head.extensions.remove();
                self.turn = turn.filter(|_| upstream_reply.effect == Effect::Store);
                let input = self.read_response(&upstream_reply);
                self.upstream_reply = Some(upstream_reply);
                return input;
            }
        }))
    }
}

impl Exchange {
    /// Waits for the pending step, or forever if there is none. Cancel-safe.
    async fn next_exchange_event(&mut self) -> ExchangeEvent {
        match self {
            Self::Step(step) => step.await,
            Self::Idle | Self::Ready(_) => std::future::pending().await,
        }
    }
}

/// Whether the event is a takeover, or a match with the key's record under that record's rules.
fn shows_earlier_attempt(event: &Event) -> bool {
    let Event::Reply { reply: Ok(decided), .. } = event else {
        return matches!(event, Event::Reprinted { .. });
    };
    matches!(decided.outcome, Outcome::Granted { attempt_no: 2.., .. })
}

/// Attaches the reservation, if any, to the response body.
fn held(response: Response, reservation: Option<Reservation>) -> Response {
    match reservation {
        Some(reservation) => reservation.hold_response(response),
        None => response,
    }
}

/// The boot clock in milliseconds.
fn now(backend: &Store) -> Millis {
    Millis::new(u64::try_from(backend.boot().as_millis()).unwrap_or(u64::MAX))
}

/// Gives one of our own errors what is left of the upstream's `Retry-After`.
fn pass_on_retry_after(response: &mut Response, pause: Millis) {
    if pause > Millis::ZERO && response.extensions().get::<Code>().is_some() {
        response.headers_mut().insert(RETRY_AFTER, pause.get().div_ceil(1000).into());
    }
}

mod listening;
mod promise;
mod resend;
mod submission;
#[cfg(test)]
mod tests;
mod watch;
