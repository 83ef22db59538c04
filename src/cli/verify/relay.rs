//! Stands between the gateway and the API. Nothing passes unless the running scenario forwards it.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use protocol::journal::{PREFIX, parameter};
use tokio::sync::mpsc;

use super::counts::Accepted;
use super::listener::{Exchange, listen};
use super::server::Server;
use super::{VerifyArgs, failed};
use crate::cli::CliError;
use crate::config::policy::services::strip_path_prefix;
use crate::protocols::effect::journal::JOURNAL;

/// Names the scenario of a request, so that an earlier one's resends cannot move the counts.
const SCENARIO: HeaderName = HeaderName::from_static("oncegate-verify-scenario");

pub(super) struct Relay<'a> {
    pub(super) url: Uri,
    pub(super) accepted: Accepted,
    args: &'a VerifyArgs,
    api: Server,
    exchanges: mpsc::Receiver<Exchange>,
    scenario: HeaderValue,
}

impl<'a> Relay<'a> {
    pub(super) async fn start(args: &'a VerifyArgs, api: Server) -> Result<Self, CliError> {
        let (address, exchanges) = listen(0).await.map_err(failed)?;
        let url = format!("http://{address}").parse::<Uri>().map_err(failed)?;
        let accepted = Accepted::default();
        Ok(Self { url, accepted, args, api, exchanges, scenario: HeaderValue::from(0_u64) })
    }

    /// From now on, only this request and its copies reach the API.
    pub(super) fn admit(&mut self, request: &mut Request<Bytes>) {
        self.scenario = HeaderValue::from(rand::random::<u64>());
        request.headers_mut().insert(SCENARIO, self.scenario.clone());
    }

    /// The next attempt of the admitted request. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Exchange {
        while let Some(mut exchange) = self.exchanges.recv().await {
            let scenario = exchange.request.headers_mut().remove(SCENARIO);
            if exchange.request.method().is_safe() {
                // The gateway asks for a CORS decision, or for the state of a resource.
                let response = self.forward(&exchange.request, "").await;
                exchange.respond(response.ok().flatten());
            } else if scenario.as_ref() == Some(&self.scenario) {
                return exchange;
            } else {
                block(exchange);
            }
        }
        std::future::pending().await
    }

    /// Sends a request to the API, with more parameters for its journal. Returns `None` if the
    /// API cuts the connection.
    pub(super) async fn forward(
        &self,
        request: &Request<Bytes>,
        parameters: &str,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        let prefix = if is_prefixed(request) { PREFIX } else { "" };
        let mut request = self.addressed(request, prefix)?;
        if let Some(journal) = request.headers_mut().get_mut(JOURNAL) {
            let value = [journal.as_bytes(), b"; verify", parameters.as_bytes()].concat();
            *journal = HeaderValue::from_bytes(&value).map_err(failed)?;
        }

        let may_have_effect = !request.method().is_safe();
        let response = self.api.send(request).await?;
        if let Some(response) = response.as_ref().filter(|_| may_have_effect) {
            self.accepted.note(response.status().as_u16());
        }
        Ok(response)
    }

    /// Sends a request without its journal, and with `prefix` in the place of the journal's.
    pub(super) async fn forward_without_journal(
        &self,
        request: &Request<Bytes>,
        prefix: &str,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        let mut request = self.addressed(request, prefix)?;
        request.headers_mut().remove(JOURNAL);
        self.api.send(request).await
    }

    /// Puts `prefix` before the whole path that the user's own gateway would send.
    fn addressed(
        &self,
        request: &Request<Bytes>,
        prefix: &str,
    ) -> Result<Request<Bytes>, CliError> {
        let stripped = self.args.strip_prefix.as_deref().unwrap_or_default().trim_end_matches('/');
        let path = request.uri().path();
        let path = path.strip_prefix(PREFIX).unwrap_or(path);
        let path = strip_path_prefix(path, stripped).unwrap_or(path);

        let mut target = format!("{}{path}", self.api.base_path());
        target.extend(target.is_empty().then_some('/'));
        target.extend(request.uri().query().map(|query| format!("?{query}")));
        let mut request = request.clone();
        *request.uri_mut() = format!("{prefix}{target}").parse::<Uri>().map_err(failed)?;
        Ok(request)
    }
}

/// Whether the gateway has sent this attempt under the prefix of `journal = "required"`.
pub(super) fn is_prefixed(request: &Request<Bytes>) -> bool {
    request.uri().path().starts_with(PREFIX)
}

/// Makes the gateway stop resending the request.
pub(super) fn block(exchange: Exchange) {
    let journal = exchange.request.headers().get(JOURNAL).and_then(|value| value.to_str().ok());
    let marker = match journal.and_then(|journal| parameter(journal, "database")) {
        Some(pin) => format!("blocked; database=\"{pin}\""),
        None => "blocked".to_owned(),
    };
    let response = Response::builder().status(StatusCode::INTERNAL_SERVER_ERROR);
    exchange.respond(response.header(JOURNAL, marker).body(Bytes::new()).ok());
}
