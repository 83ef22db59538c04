//! Connects to one of the user's servers: the API, or a provider's test server.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use tokio::time::{Instant, sleep, timeout};

use super::{failed, stream};
use crate::cli::CliError;
use crate::net::client::Client;
use crate::net::header_case::HeaderCase;
use crate::net::tls::ClientTls;

/// How long a server may take to listen, because a CI job has usually just started it.
pub(super) const START_WAIT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Server {
    /// The option that names it, for messages.
    pub(super) option: String,
    pub(super) url: Uri,
    pub(super) tls: Option<ClientTls>,
    pub(super) timeout: Duration,
    /// How the user has spelled header names, which the relays before the server do not keep.
    pub(super) case: HeaderCase,
}

impl Server {
    pub(super) fn base_path(&self) -> &str {
        self.url.path().trim_end_matches('/')
    }

    pub(super) fn port(&self) -> u16 {
        self.url.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 })
    }

    pub(super) async fn wait_until_reachable(&self) -> Result<(), CliError> {
        let deadline = Instant::now() + START_WAIT.min(self.timeout);
        while let Err(error) = self.connect().await {
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(START_POLL).await;
        }
        Ok(())
    }

    pub(super) async fn is_listening(&self) -> bool {
        self.connect().await.is_ok()
    }

    /// Returns `None` if the server cuts the connection.
    pub(super) async fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Option<Response<Bytes>>, CliError> {
        self.case.clone().apply(&mut request);
        let mut client = self.connect().await?;
        let outlet = request.extensions().get().cloned();
        let response = async { stream::read(client.begin(request).await.ok()?, outlet).await };
        match timeout(self.timeout, response).await {
            Ok(response) => Ok(response),
            Err(_) => Err(failed(format!("{} did not respond within --timeout", self.option))),
        }
    }

    async fn connect(&self) -> Result<Client, CliError> {
        let client = timeout(self.timeout, Client::reach(&self.url, self.tls.as_ref())).await;
        let client = client.unwrap_or_else(|_| Err("timed out".to_owned()));
        client.map_err(|error| failed(format!("cannot connect to {}: {error}", self.option)))
    }
}
