//! Plays a client that retries, and carries the attempts of its request to the API.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::record::Generation;
use protocol::{Command, RecordName};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::application::Application;
use super::counts::Counts;
use super::listener::Exchange;
use super::providers::Providers;
use super::relay::{self, Relay};
use super::template::{Ids, Template};
use super::trace::{Attempt, Declaration, Marker, Scenario, Trace, problem};
use super::{VerifyArgs, excerpt, failed};
use crate::cli::CliError;
use crate::cli::dev::temporary::{TemporaryCluster, TemporaryGateway};
use crate::net::client::Client;
use crate::protocols::REPLAYED;
use crate::protocols::effect::journal::JOURNAL;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A handler cannot finish a request if it has failed this often, and for this long.
const FAILURES_MAX: usize = 4;
const FAILING_MAX: Duration = Duration::from_secs(3);

/// A request may need the prefix, and then another database than the gateway has guessed.
const PRELIMINARY_ATTEMPTS_MAX: usize = 2;

/// Requests in flight. Dropping them closes their connections.
pub(super) type Clients = JoinSet<Result<Response<Bytes>, String>>;

pub(super) struct Rig<'a> {
    pub(super) args: &'a VerifyArgs,
    pub(super) application: Application<'a>,
    pub(super) providers: Providers,
    pub(super) template: Template<'a>,
    pub(super) relay: Relay<'a>,
    pub(super) counts: Counts<'a>,
    pub(super) gateway: TemporaryGateway,
    pub(super) cluster: TemporaryCluster,
    /// How long the lookup took to find a request that ran, if it did.
    pub(super) lookup_lag: Option<Duration>,
}

/// One scenario's request.
pub(super) struct Run {
    pub(super) request: Request<Bytes>,
    pub(super) clients: Clients,
    pub(super) trace: Trace,
    pub(super) ids: Ids,
}

impl Run {
    pub(super) fn send(&mut self, gateway: SocketAddr) {
        let request = self.request.clone();
        self.clients.spawn(async move { Client::connect(gateway).await?.request(request).await });
    }
}

impl Rig<'_> {
    /// Sends a new request, and holds its first attempt back from the API.
    pub(super) async fn begin(&mut self, gateway: SocketAddr) -> Result<(Run, Exchange), CliError> {
        let mut run = self.new_run().await?;
        let exchange = self.next_attempt(&mut run, gateway).await?;
        run.trace.declaration = Declaration::of(&exchange.request);
        Ok((run, exchange))
    }

    /// Makes a request that bypasses the gateway.
    pub(super) async fn new_request(&self) -> Result<Request<Bytes>, CliError> {
        self.template.prepare(&Ids::new()).await
    }

    /// Makes the request that the relay admits from now on.
    pub(super) async fn new_run(&mut self) -> Result<Run, CliError> {
        self.application.keep_running().await?;
        let ids = Ids::new();
        let mut request = self.template.prepare(&ids).await?;
        if self.args.prepare.is_some() {
            self.counts.reset().await?;
        }
        // The calls so far belong to no request.
        self.providers.take_calls()?;

        let trace = Trace { headers: request.headers().clone(), ..Trace::default() };
        self.relay.admit(&mut request);
        Ok(Run { request, clients: Clients::new(), trace, ids })
    }

    pub(super) async fn next_attempt(
        &mut self,
        run: &mut Run,
        gateway: SocketAddr,
    ) -> Result<Exchange, CliError> {
        self.try_attempt(run, gateway).await?.map_err(|response| refused(&response))
    }

    /// The inner error is the response of a gateway that does not forward the request.
    pub(super) async fn try_attempt(
        &mut self,
        run: &mut Run,
        gateway: SocketAddr,
    ) -> Result<Result<Exchange, Response<Bytes>>, CliError> {
        let deadline = Instant::now() + self.counts.timeout();
        loop {
            if run.clients.is_empty() {
                run.send(gateway);
            }
            let response = tokio::select! {
                exchange = self.relay.next() => return Ok(Ok(exchange)),
                response = next_response(&mut run.clients) => response?,
            };
            let is_retryable = problem(&response).is_some_and(|(_, is_retryable)| is_retryable);
            if !is_retryable || Instant::now() > deadline {
                return Ok(Err(response));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs a new request through the scenario's fault to its end.
    pub(super) async fn play(&mut self, scenario: &Scenario) -> Result<Run, CliError> {
        let doomed = match scenario {
            Scenario::GatewayDies => {
                Some(self.cluster.gateway(&self.relay.url, self.args.request.source()).await?)
            }
            _ => None,
        };
        let address = doomed.as_ref().unwrap_or(&self.gateway).address;
        let (mut run, mut exchange) = self.begin(address).await?;
        if !scenario.cuts_connection() && !scenario.is_real_fault() {
            exchange.allow_streaming();
        }
        let mut response = self.inject(scenario, &mut run, &exchange.request).await?;

        // The fault is for the first attempt that can reach the handler.
        for _ in 0..PRELIMINARY_ATTEMPTS_MAX {
            if run.trace.last().marker != Some(Marker::WrongDatabase) {
                break;
            }
            exchange.respond(response);
            run.trace.attempts.clear();
            exchange = self.next_attempt(&mut run, address).await?;
            response = self.inject(scenario, &mut run, &exchange.request).await?;
        }
        if run.trace.is_unserved() {
            relay::block(exchange);
            return Ok(run);
        }

        if let Some(gateway) = doomed {
            drop(gateway);
            run.clients.join_next().await;
            self.end_lease().await?;
        }
        exchange.respond(response.filter(|_| !scenario.cuts_connection()));
        self.finish(&mut run).await?;
        Ok(run)
    }

    /// Forwards attempts and retries until the request has a final response, or cannot get one.
    pub(super) async fn finish(&mut self, run: &mut Run) -> Result<(), CliError> {
        let (began, earlier) = (Instant::now(), run.trace.attempts.len());
        let failing_max = self.args.settle.unwrap_or_default().max(FAILING_MAX);
        let mut deadline = self.deadline();
        run.trace.response = None;
        loop {
            if run.clients.is_empty() {
                run.send(self.gateway.address);
            }
            tokio::select! {
                mut exchange = self.relay.next() => {
                    exchange.allow_streaming();
                    let failures = run.trace.attempts.len() - earlier;
                    if failures >= FAILURES_MAX && began.elapsed() > failing_max {
                        return Ok(());
                    }
                    let response = self.forward(run, &exchange.request, "").await?;
                    // The gateway would stop resuming, which would spoil the later scenarios.
                    if bypasses_journal(&exchange.request, &run.trace) {
                        return Ok(());
                    }
                    exchange.respond(response);
                    deadline = self.deadline();
                }
                response = next_response(&mut run.clients) => {
                    let response = response?;
                    if !run.clients.is_empty() {
                        continue;
                    }
                    if self.is_final(&response, &mut run.trace).await? {
                        run.trace.response = Some(response);
                        return Ok(());
                    }
                    if Instant::now() > deadline + self.counts.timeout() {
                        return Err(refused(&response));
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    pub(super) async fn forward(
        &mut self,
        run: &mut Run,
        request: &Request<Bytes>,
        parameters: &str,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        self.application.keep_running().await?;
        run.trace.calls.extend(self.providers.take_writes()?);
        let began = Instant::now();
        let response = self.relay.forward(request, parameters).await?;
        run.trace.duration = began.elapsed();
        self.end_attempt(run, response.as_ref()).await?;
        Ok(response)
    }

    /// Traces an attempt, and starts the application again if that has ended with it.
    pub(super) async fn end_attempt(
        &mut self,
        run: &mut Run,
        response: Option<&Response<Bytes>>,
    ) -> Result<(), CliError> {
        if response.is_none() {
            // It may be dying by itself, as Node.js does after an unhandled rejection.
            self.application.kill();
            self.providers.drain(self.counts.timeout()).await;
        }
        let calls = self.providers.take_calls()?;
        let mut attempt = response.map(Attempt::of).unwrap_or_default();
        attempt.calls = calls.len();
        run.trace.calls.extend(calls);

        let report = &mut attempt.report;
        for name in report.steps.iter_mut().map(|it| &mut it.name).chain([&mut report.step]) {
            *name = run.ids.hide(name);
        }
        run.trace.attempts.push(attempt);
        self.application.keep_running().await
    }

    async fn is_final(
        &self,
        response: &Response<Bytes>,
        trace: &mut Trace,
    ) -> Result<bool, CliError> {
        let has_lookup = self.template.settings.reconcile.is_some();
        trace.waits = match problem(response) {
            Some(("outcome-indeterminate" | "key-in-progress", _)) if has_lookup => {
                self.needs_operator(trace).await?
            }
            Some(("outcome-indeterminate", _)) => true,
            Some((_, is_retryable)) => return Ok(!is_retryable),
            None => return Ok(!(trace.is_faulted && self.invites_retry(response, trace))),
        };
        Ok(trace.waits)
    }

    /// Whether a client would retry after this response from the API, and might get another one.
    fn invites_retry(&self, response: &Response<Bytes>, trace: &Trace) -> bool {
        let is_temporary = matches!(response.status().as_u16(), 408 | 409 | 425 | 429 | 500..);
        let is_redelivered = self.template.settings.is_webhook() && !response.status().is_success();
        let is_denial = trace.retries_denial && matches!(response.status().as_u16(), 401 | 403);
        (is_temporary || is_redelivered || is_denial)
            && !response.headers().contains_key(REPLAYED)
            && trace.last().marker != Some(Marker::Complete)
    }

    /// Does what the expiry of a dead gateway's lease would do, without waiting for it.
    async fn end_lease(&self) -> Result<(), CliError> {
        let (name, generation) = self.record().await?;
        let grant = Grant { fence: generation.fence, token: generation.token };
        self.submit(Command::Unknown { name, grant, cause: Cause::LeaseExpired }).await
    }

    /// The record of the newest request.
    pub(super) async fn record(&self) -> Result<(RecordName, Generation), CliError> {
        let (store, missing) = (self.cluster.store(), || failed("the request has no record"));
        let records = store.recent_records(None, 16, self.deadline()).await.map_err(failed)?;
        let records = records.into_iter();
        let newest = records.max_by_key(|it| it.1.generation().map(|it| it.first_granted_at));
        let (name, _) = newest.ok_or_else(missing)?;
        let record = store.read(&name, self.deadline()).await.map_err(failed)?.record;
        Ok((name, record.and_then(|it| it.generation().cloned()).ok_or_else(missing)?))
    }

    pub(super) async fn submit(&self, command: Command) -> Result<(), CliError> {
        self.cluster.store().submit(command, self.deadline()).await.map(drop).map_err(failed)
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.args.timeout
    }
}

/// Whether a resend has succeeded without the journal that the first attempt may have begun.
fn bypasses_journal(request: &Request<Bytes>, trace: &Trace) -> bool {
    let [first, .., last] = &trace.attempts[..] else { return false };
    let headers = request.headers();
    let is_resend = headers.get("idempotency-attempt").is_some_and(|number| number != "1");
    let may_have_begun = first.has_begun() || (first.status == 0 && headers.contains_key(JOURNAL));
    is_resend && may_have_begun && !last.has_begun() && last.status / 100 == 2
}

async fn next_response(clients: &mut Clients) -> Result<Response<Bytes>, CliError> {
    let response = clients.join_next().await.ok_or_else(|| failed("no request is in flight"))?;
    response.map_err(failed)?.map_err(|error| failed(format!("cannot send the request: {error}")))
}

fn refused(response: &Response<Bytes>) -> CliError {
    failed(format!("the gateway answered {}: {}", response.status(), excerpt(response.body())))
}
