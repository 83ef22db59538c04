//! Stands between the API and its providers. Every call passes, unless a scenario intercepts it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::uri::Scheme;
use http::{Response, Uri};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::calls::{Call, Target};
use super::failed;
use super::listener::{Exchange, listen};
use super::server::Server;
use crate::cli::CliError;
use crate::cli::dev::parse_upstream_arg;
use crate::net::tls::ClientTls;

const IN_FLIGHT_MAX: u32 = 256;

/// The calls that are remembered until a scenario takes them.
const CALLS_MAX: usize = 1024;

/// One `--provider`.
pub(super) struct ProviderArg {
    port: u16,
    url: Uri,
}

impl ProviderArg {
    /// Unlike clap's errors, these do not repeat the URL, which may hold a password.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "--provider must be PORT=URL, as in 12111=http://127.0.0.1:9000";
        let (port, url) = text.split_once('=').ok_or(FORM)?;
        let port = port.parse::<u16>().ok().filter(|port| *port != 0).ok_or(FORM)?;
        let url = parse_upstream_arg(url);
        let url = url.map_err(|error| format!("the URL of --provider {port} {error}"))?;
        if url.port_u16() == Some(port) && matches!(url.host(), Some("127.0.0.1" | "localhost")) {
            return Err(format!(
                "--provider {port} would relay to itself. Choose a free port, and point the \
                 application at it"
            ));
        }
        Ok(Self { port, url })
    }
}

pub(super) struct Providers {
    pub(super) ports: Vec<u16>,
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    in_flight: Arc<Semaphore>,
}

#[derive(Default)]
struct State {
    forwarded: Vec<Call>,
    interception: Option<Interception>,
    /// Why a provider could not be reached. No verdict may rest on such a call.
    error: Option<CliError>,
}

struct Interception {
    target: Target,
    /// The calls to the target's endpoint so far.
    seen: usize,
    scenario: mpsc::Sender<HeldCall>,
}

/// A call that has not reached its provider. Dropping it cuts its connection.
pub(super) struct HeldCall {
    pub(super) exchange: Exchange,
    call: Call,
    provider: Arc<Server>,
    shared: Arc<Shared>,
    _slot: OwnedSemaphorePermit,
}

impl Providers {
    pub(super) async fn start(args: &[ProviderArg], timeout: Duration) -> Result<Self, CliError> {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize));
        let shared = Arc::new(Shared { state: Mutex::default(), in_flight });
        for ProviderArg { port, url } in args {
            let option = format!("--provider {port}");
            let tls = (url.scheme() == Some(&Scheme::HTTPS)).then(|| ClientTls::new(None, None));
            let tls = tls.transpose().map_err(|error| failed(format!("{option}: {error}")))?;
            let provider =
                Server { option, url: url.clone(), tls, timeout, case: Default::default() };
            provider.wait_until_reachable().await?;

            let (_, exchanges) = listen(*port).await.map_err(|error| {
                failed(format!("cannot listen for --provider {port}: {error}; choose a free port"))
            })?;
            tokio::spawn(relay(*port, exchanges, Arc::new(provider), Arc::clone(&shared)));
        }
        Ok(Self { ports: args.iter().map(|provider| provider.port).collect(), shared })
    }

    /// Holds back the target and the later calls to its endpoint, until the receiver is closed.
    pub(super) fn intercept(&self, target: &Target) -> mpsc::Receiver<HeldCall> {
        let (scenario, calls) = mpsc::channel(IN_FLIGHT_MAX as usize);
        let interception = Interception { target: target.clone(), seen: 0, scenario };
        self.shared.state().interception = Some(interception);
        calls
    }

    /// The calls that providers have received since the last time.
    pub(super) fn take_calls(&self) -> Result<Vec<Call>, CliError> {
        let mut state = self.shared.state();
        match state.error.take() {
            Some(error) => Err(error),
            None => Ok(std::mem::take(&mut state.forwarded)),
        }
    }

    /// Like [`Self::take_calls`], for a time without an attempt. A write is then the work of the
    /// API's own queue, whereas a read may come from a `--count` or a lookup.
    pub(super) fn take_writes(&self) -> Result<Vec<Call>, CliError> {
        Ok(self.take_calls()?.into_iter().filter(Call::is_write).collect())
    }

    /// Waits for the calls that a killed application has left in flight.
    pub(super) async fn drain(&self, limit: Duration) {
        drop(timeout(limit, self.shared.in_flight.acquire_many(IN_FLIGHT_MAX)).await);
    }
}

async fn relay(
    port: u16,
    mut exchanges: mpsc::Receiver<Exchange>,
    provider: Arc<Server>,
    shared: Arc<Shared>,
) {
    while let Some(exchange) = exchanges.recv().await
        && let Ok(slot) = Arc::clone(&shared.in_flight).acquire_owned().await
    {
        let held = HeldCall {
            call: Call::new(port, &exchange.request),
            exchange,
            provider: Arc::clone(&provider),
            shared: Arc::clone(&shared),
            _slot: slot,
        };
        if let Some(held) = shared.offer(held) {
            held.pass();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the call, unless the running scenario takes it.
    fn offer(&self, held: HeldCall) -> Option<HeldCall> {
        let mut state = self.state();
        let Some(interception) = &mut state.interception else { return Some(held) };
        if !interception.target.endpoint.matches(&held.call) {
            return Some(held);
        }
        interception.seen += 1;
        if interception.seen < interception.target.ordinal {
            return Some(held);
        }
        interception.scenario.try_send(held).err().map(mpsc::error::TrySendError::into_inner)
    }
}

impl HeldCall {
    /// Relays the call and its reply in the background.
    pub(super) fn pass(self) {
        tokio::spawn(async move {
            let reply = self.forward().await;
            self.exchange.respond(reply);
        });
    }

    /// Lets the provider act, and returns its reply.
    pub(super) async fn forward(&self) -> Option<Response<Bytes>> {
        let mut request = self.exchange.request.clone();
        let target = request.uri().path_and_query()?;
        *request.uri_mut() = format!("{}{target}", self.provider.base_path()).parse().ok()?;
        request.headers_mut().remove(HOST);
        let result = self.provider.send(request).await;

        let mut state = self.shared.state();
        let reply = result.map_err(|error| state.error = Some(error)).ok()??;
        if state.forwarded.len() < CALLS_MAX {
            state.forwarded.push(self.call.clone().with_reply(&reply));
        }
        Some(reply)
    }
}
