//! Stands between the gateway and the API. Nothing passes unless the running scenario forwards it.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::{VerifyArgs, failed};
use crate::cli::CliError;
use crate::config::policy::services::strip_path_prefix;
use crate::gateway::dry_run::BODY_BYTES_MAX;
use crate::net::client::Client;
use crate::net::tls::ClientTls;
use crate::protocols::effect::journal::JOURNAL;

/// Names the scenario of a request, so that an earlier one's resends cannot move the counts.
const SCENARIO: HeaderName = HeaderName::from_static("oncegate-verify-scenario");

/// How long the API may take to listen, because a CI job has usually just started it.
const START_WAIT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(200);

pub(super) struct Relay<'a> {
    pub(super) url: Uri,
    args: &'a VerifyArgs,
    tls: Option<ClientTls>,
    calls: mpsc::Receiver<Call>,
    scenario: HeaderValue,
}

/// A request from the gateway. Dropping it cuts its connection.
pub(super) struct Call {
    pub(super) request: Request<Bytes>,
    reply: oneshot::Sender<Response<Bytes>>,
}

impl Call {
    pub(super) fn respond(self, response: Option<Response<Bytes>>) {
        if let Some(response) = response {
            drop(self.reply.send(response));
        }
    }

    /// Makes the gateway stop resending the request.
    fn block(self) {
        let response = Response::builder().status(StatusCode::INTERNAL_SERVER_ERROR);
        self.respond(response.header(JOURNAL, "blocked").body(Bytes::new()).ok());
    }
}

impl<'a> Relay<'a> {
    pub(super) async fn start(
        args: &'a VerifyArgs,
        tls: Option<ClientTls>,
    ) -> Result<Self, CliError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        let url = format!("http://{}", listener.local_addr().map_err(failed)?);
        let (sender, calls) = mpsc::channel(1);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let sender = sender.clone();
                let service = service_fn(move |request| receive(request, sender.clone()));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let url = url.parse::<Uri>().map_err(failed)?;
        let relay = Self { url, args, tls, calls, scenario: HeaderValue::from(0_u64) };
        let until = Instant::now() + START_WAIT.min(args.timeout);
        while let Err(error) = relay.connect().await {
            if Instant::now() >= until {
                return Err(error);
            }
            sleep(START_POLL).await;
        }
        Ok(relay)
    }

    /// From now on, only this request and its copies reach the API.
    pub(super) fn admit(&mut self, request: &mut Request<Bytes>) {
        self.scenario = HeaderValue::from(rand::random::<u64>());
        request.headers_mut().insert(SCENARIO, self.scenario.clone());
    }

    /// The next attempt of the admitted request. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Call {
        while let Some(mut call) = self.calls.recv().await {
            let scenario = call.request.headers_mut().remove(SCENARIO);
            if call.request.method().is_safe() {
                // The gateway asks for a CORS decision, or for the state of a resource.
                let response = self.forward(&call, "").await;
                call.respond(response.ok().flatten());
            } else if scenario.as_ref() == Some(&self.scenario) {
                return call;
            } else {
                call.block();
            }
        }
        std::future::pending().await
    }

    /// Sends a request to the API, with more parameters for its journal. Returns `None` if the
    /// API cuts the connection.
    pub(super) async fn forward(
        &self,
        call: &Call,
        parameters: &str,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        let (mut request, uri) = (call.request.clone(), call.request.uri());
        let prefix = self.args.strip_prefix.as_deref().unwrap_or_default().trim_end_matches('/');
        let path = strip_path_prefix(uri.path(), prefix).unwrap_or(uri.path());
        let mut target = format!("{}{path}", self.args.upstream.path().trim_end_matches('/'));
        target.extend(target.is_empty().then_some('/'));
        target.extend(uri.query().map(|query| format!("?{query}")));
        *request.uri_mut() = target.parse::<Uri>().map_err(failed)?;
        if let Some(journal) = request.headers_mut().get_mut(JOURNAL) {
            let value = [journal.as_bytes(), b"; verify", parameters.as_bytes()].concat();
            *journal = HeaderValue::from_bytes(&value).map_err(failed)?;
        }
        let mut client = self.connect().await?;
        let response = timeout(self.args.timeout, client.request(request)).await;
        let response = response.map_err(|_| failed("the API did not respond within --timeout"))?;
        Ok(response.ok())
    }

    async fn connect(&self) -> Result<Client, CliError> {
        let client = Client::reach(&self.args.upstream, self.tls.as_ref());
        let client = timeout(self.args.timeout, client).await;
        let client = client.unwrap_or_else(|_| Err("timed out".to_owned()));
        client.map_err(|error| failed(format!("cannot connect to --upstream: {error}")))
    }
}

async fn receive(
    request: Request<Incoming>,
    calls: mpsc::Sender<Call>,
) -> io::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(io::Error::other)?;
    let (reply, response) = oneshot::channel();
    drop(calls.send(Call { request: Request::from_parts(head, body.to_bytes()), reply }).await);
    let mut response = response.await.map_err(io::Error::other)?;
    *response.version_mut() = http::Version::HTTP_11;
    response.headers_mut().remove(CONNECTION);
    response.headers_mut().remove(TRANSFER_ENCODING);
    Ok(response.map(Full::new))
}
