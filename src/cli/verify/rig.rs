//! Plays a client that retries, and injects one fault into the first attempt of its request.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response};
use protocol::RecordName;
use protocol::cause::Cause;
use protocol::internal::Command;
use protocol::internal::command::Grant;
use protocol::internal::record::Generation;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::counts::Counts;
use super::relay::{Call, Relay};
use super::template::{Ids, Template};
use super::trace::{Attempt, Point, Scenario, Trace, problem};
use super::{VerifyArgs, excerpt, failed};
use crate::cli::CliError;
use crate::cli::dev::temporary::{TemporaryCluster, TemporaryGateway};
use crate::net::client::Client;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
const DUPLICATES: usize = 4;

/// Long enough for a timestamp in seconds to change.
const CLOCK_TICK: Duration = Duration::from_millis(1100);

/// A handler cannot finish a request if it has failed this often, and for this long.
const FAILURES_MAX: usize = 4;
const FAILING_MAX: Duration = Duration::from_secs(3);

/// Requests in flight. Dropping them closes their connections.
pub(super) type Clients = JoinSet<Result<Response<Bytes>, String>>;

pub(super) struct Rig<'a> {
    pub(super) args: &'a VerifyArgs,
    pub(super) template: Template<'a>,
    pub(super) relay: Relay<'a>,
    pub(super) counts: Counts<'a>,
    pub(super) gateway: TemporaryGateway,
    pub(super) cluster: TemporaryCluster,
    /// Whether the lookup has already failed to find a request that ran.
    pub(super) is_lookup_blind: bool,
}

/// One scenario's request.
pub(super) struct Run {
    pub(super) request: Request<Bytes>,
    pub(super) clients: Clients,
    pub(super) trace: Trace,
    ids: Ids,
}

impl Rig<'_> {
    /// Sends a new request, and holds its first attempt back from the API.
    pub(super) async fn begin(&mut self, gateway: SocketAddr) -> Result<(Run, Call), CliError> {
        let ids = Ids::new();
        let mut request = self.template.prepare(&ids).await?;
        if self.args.prepare.is_some() {
            self.counts.reset().await?;
        }
        self.relay.admit(&mut request);
        let mut run = Run { request, clients: Clients::new(), trace: Trace::default(), ids };
        let deadline = Instant::now() + self.counts.timeout();
        loop {
            run.clients.spawn(send(gateway, run.request.clone()));
            let response = tokio::select! {
                call = self.relay.next() => return Ok((run, call)),
                response = next_response(&mut run.clients) => response?,
            };
            if problem(&response).is_none_or(|it| !it.1) || Instant::now() > deadline {
                return Err(refused(&response));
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
        let (mut run, call) = self.begin(address).await?;
        let response = match scenario {
            Scenario::CutBefore => None,
            Scenario::CutAfter => self.forward(&mut run, &call, "").await?.and(None),
            Scenario::GatewayDies => {
                self.forward(&mut run, &call, "").await?;
                drop(doomed);
                run.clients.join_next().await;
                self.end_lease().await?;
                None
            }
            Scenario::Interrupt(point, step) => {
                let (name, at) = (point.names().0, run.ids.fill(&step.name));
                self.forward(&mut run, &call, &format!("; interrupt={name}; at=\"{at}\"")).await?;
                if *point == Point::Inside && step.kind == "call" {
                    sleep(CLOCK_TICK).await;
                } else if matches!(point, Point::Before | Point::After) {
                    run.trace.at_crash = self.counts.peek().await?;
                }
                None
            }
            Scenario::LostResponse => {
                run.clients.shutdown().await;
                self.forward(&mut run, &call, "").await?
            }
            Scenario::Concurrent => {
                for _ in 0..DUPLICATES {
                    run.clients.spawn(send(address, run.request.clone()));
                }
                // With `wait`, no duplicate gets a response before the first request does.
                drop(timeout(CLOCK_TICK, run.clients.join_next()).await);
                self.forward(&mut run, &call, "").await?
            }
            _ => self.forward(&mut run, &call, "").await?,
        };
        call.respond(response);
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
                run.clients.spawn(send(self.gateway.address, run.request.clone()));
            }
            tokio::select! {
                call = self.relay.next() => {
                    let failures = run.trace.attempts.len() - earlier;
                    if failures >= FAILURES_MAX && began.elapsed() > failing_max {
                        return Ok(());
                    }
                    let response = self.forward(run, &call, "").await?;
                    // The gateway would stop resuming, which would spoil the later scenarios.
                    if bypasses_journal(&call, &run.trace) {
                        return Ok(());
                    }
                    call.respond(response);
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
        &self,
        run: &mut Run,
        call: &Call,
        parameters: &str,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        let response = self.relay.forward(call, parameters).await?;
        let mut attempt = response.as_ref().map(Attempt::of).unwrap_or_default();
        let report = &mut attempt.report;
        for name in report.steps.iter_mut().map(|it| &mut it.name).chain([&mut report.step]) {
            *name = run.ids.hide(name);
        }
        run.trace.attempts.push(attempt);
        Ok(response)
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
            None => return Ok(true),
        };
        Ok(trace.waits)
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
        let records = records.into_iter().flatten();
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

/// Whether a resend has succeeded without the journal that the first attempt began.
fn bypasses_journal(call: &Call, trace: &Trace) -> bool {
    let [first, .., last] = &trace.attempts[..] else { return false };
    let is_resend = call.request.headers().get("idempotency-attempt").is_some_and(|it| it != "1");
    is_resend && first.marker.is_some() && last.marker.is_none() && last.status / 100 == 2
}

async fn send(gateway: SocketAddr, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
    Client::connect(gateway).await?.request(request).await
}

async fn next_response(clients: &mut Clients) -> Result<Response<Bytes>, CliError> {
    let response = clients.join_next().await.ok_or_else(|| failed("no request is in flight"))?;
    response.map_err(failed)?.map_err(|error| failed(format!("cannot send the request: {error}")))
}

fn refused(response: &Response<Bytes>) -> CliError {
    failed(format!("the gateway answered {}: {}", response.status(), excerpt(response.body())))
}
