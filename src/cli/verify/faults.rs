//! Injects a scenario's fault into the first attempt of its request.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Request, Response, StatusCode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::application::Application;
use super::calls::Target;
use super::providers::HeldCall;
use super::rig::{Rig, Run};
use super::trace::{CallFault, Kill, Marker, Point, Scenario};
use crate::cli::CliError;

const DUPLICATES: usize = 4;

/// Long enough for a timestamp in seconds to change.
const CLOCK_TICK: Duration = Duration::from_millis(1100);

/// A fault outlasts this many tries, so that a provider's library cannot hide it from the handler.
const TRIES_MAX: usize = 12;

/// The response for the gateway. `None` cuts its connection.
type Outcome = Result<Option<Response<Bytes>>, CliError>;

impl Rig<'_> {
    pub(super) async fn inject(
        &mut self,
        scenario: &Scenario,
        run: &mut Run,
        request: &Request<Bytes>,
    ) -> Outcome {
        match scenario {
            Scenario::CutBefore => Ok(None),
            Scenario::Interrupt(point, step) => {
                let name = run.ids.fill(&step.name);
                let parameters = format!("; interrupt={}; at=\"{name}\"", point.names().0);
                let response = self.forward(run, request, &parameters).await?;
                run.trace.is_faulted = run.trace.last().report.interrupted;
                if *point == Point::Inside && step.kind == "call" {
                    sleep(CLOCK_TICK).await;
                } else if matches!(point, Point::Before | Point::After) {
                    run.trace.at_crash = self.counts.peek().await?;
                }
                Ok(response)
            }
            Scenario::LostResponse => {
                run.clients.shutdown().await;
                self.forward(run, request, "").await
            }
            Scenario::Concurrent => {
                for _ in 0..DUPLICATES {
                    run.send(self.gateway.address);
                }
                // With `wait`, no duplicate gets a response before the first request does.
                drop(timeout(CLOCK_TICK, run.clients.join_next()).await);
                self.forward(run, request, "").await
            }
            Scenario::Kill(kill) => self.kill(*kill, run, request).await,
            Scenario::Call(fault, target) => self.disturb(*fault, target, run, request).await,
            _ => self.forward(run, request, "").await,
        }
    }

    async fn kill(&mut self, kill: Kill, run: &mut Run, request: &Request<Bytes>) -> Outcome {
        let response = {
            // The connection stays open until the kill, so that the handler gets no warning.
            let mut attempt = pin!(self.relay.forward(request, ""));
            let response = match kill {
                Kill::During { delay, .. } => {
                    timeout(delay, &mut attempt).await.unwrap_or(Ok(None))
                }
                Kill::BeforeResponse | Kill::AfterResponse => (&mut attempt).await,
            };
            self.application.kill();
            response?
        };
        run.trace.is_faulted = true;
        self.end_attempt(run, response.as_ref()).await?;
        Ok(response)
    }

    async fn disturb(
        &mut self,
        fault: CallFault,
        target: &Target,
        run: &mut Run,
        request: &Request<Bytes>,
    ) -> Outcome {
        let mut outage = Outage::new(fault, self.args.withholding());
        let mut calls = self.providers.intercept(target);
        let response = {
            let mut attempt = pin!(self.relay.forward(request, ""));
            loop {
                tokio::select! {
                    response = &mut attempt => break response?,
                    Some(call) = calls.recv() => outage.strike(call, &mut self.application).await,
                }
            }
        };
        // The handler may have left the call to a queue.
        if outage.tries == 0
            && response.as_ref().and_then(Marker::of) != Some(Marker::WrongDatabase)
            && let Ok(Some(call)) = timeout(self.counts.timeout(), calls.recv()).await
        {
            outage.strike(call, &mut self.application).await;
        }
        calls.close();
        while let Some(call) = calls.recv().await {
            call.pass();
        }

        run.trace.is_faulted = outage.tries > 0;
        run.trace.retries_denial = matches!(fault, CallFault::Denied(_));
        // A handler that has failed waits no longer, even if it has left its connection open.
        let has_failed = response.as_ref().is_none_or(|response| response.status().as_u16() >= 400);
        run.trace.outwaited_fault = outage.end(!has_failed).await;

        let next_second = sleep(CLOCK_TICK);
        self.end_attempt(run, response.as_ref()).await?;
        if fault.kills() || !fault.lets_provider_act() {
            run.trace.at_crash = self.counts.peek().await?;
        }
        if matches!(fault, CallFault::KillAfter | CallFault::GatewayTimeout) {
            next_second.await;
        }
        Ok(response)
    }
}

/// One fault, applied to a call and to its retries.
struct Outage {
    fault: CallFault,
    /// For how long replies are withheld. The connections of further tries are cut.
    withholding: Duration,
    began: Option<Instant>,
    tries: usize,
    /// Each task tells whether its caller was still waiting at the end.
    withheld: JoinSet<bool>,
}

impl Outage {
    fn new(fault: CallFault, withholding: Duration) -> Self {
        Self { fault, withholding, began: None, tries: 0, withheld: JoinSet::new() }
    }

    async fn strike(&mut self, mut call: HeldCall, application: &mut Application<'_>) {
        let began = *self.began.get_or_insert_with(Instant::now);
        self.tries += 1;
        // A handler that never gives up must be able to finish within --timeout.
        if self.tries > TRIES_MAX || began.elapsed() > self.withholding * 2 {
            return call.pass();
        }
        if self.fault.lets_provider_act() {
            call.forward().await;
        }
        match self.fault {
            CallFault::KillBefore | CallFault::KillAfter => application.kill(),
            CallFault::Unavailable | CallFault::UnavailableAfter => {
                call.exchange.respond(error(StatusCode::SERVICE_UNAVAILABLE));
            }
            CallFault::Denied(status) => call.exchange.respond(error(status)),
            CallFault::GatewayTimeout => call.exchange.respond(error(StatusCode::GATEWAY_TIMEOUT)),
            CallFault::NoReply => {
                let deadline = began + self.withholding;
                self.withheld.spawn(async move {
                    timeout_at(deadline, call.exchange.abandoned()).await.is_err()
                });
            }
        }
    }

    /// Returns whether a caller saw a cut connection instead of its own timeout.
    async fn end(mut self, waits_for_callers: bool) -> bool {
        if !waits_for_callers {
            self.withheld.abort_all();
        }
        let mut was_cut = false;
        while let Some(result) = self.withheld.join_next().await {
            was_cut |= result.unwrap_or(false);
        }
        was_cut
    }
}

/// The body is JSON, so that a handler gets as far as its own treatment of errors.
fn error(status: StatusCode) -> Option<Response<Bytes>> {
    let body = r#"{"error":{"type":"api_error","message":"oncegate verify injected this fault"}}"#;
    let mut response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
    // Real providers send this header, and some handlers pass a 429 on only if it has one.
    if status == StatusCode::TOO_MANY_REQUESTS {
        response = response.header(RETRY_AFTER, 0);
    }
    response.body(Bytes::from_static(body.as_bytes())).ok()
}
