//! Sends lookups with this node's secrets and trusted CAs.

use bytes::Bytes;
use http::Response;
use http::uri::Scheme;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use super::lookup::Lookup;
use crate::config::reconcile::ReconcilerSettings;
use crate::net::outbound::Outbound;
use crate::net::tls::ClientTls;

/// The largest response that a record can store.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) struct LookupClient {
    settings: ReconcilerSettings,
    http: Outbound,
    /// Created on first use, because a host need not have a trust store.
    https: OnceCell<Outbound>,
}

impl LookupClient {
    pub(super) fn new(settings: ReconcilerSettings) -> Self {
        Self { settings, http: Outbound::new(None), https: OnceCell::new() }
    }

    /// Secrets are read for each lookup, so they can be rotated without a restart.
    pub(super) async fn send(&self, lookup: Lookup) -> Result<Response<Bytes>, String> {
        let (timeout, settings) = (lookup.target.settings.timeout, self.settings.clone());
        let secret = move |name: &str| settings.secret(name);
        let request = spawn_blocking(move || lookup.request(secret)).await;
        let request = request.map_err(|error| error.to_string())??;
        let client = if request.uri().scheme() == Some(&Scheme::HTTPS) {
            self.https.get_or_try_init(|| self.https_client()).await?
        } else {
            &self.http
        };
        client.send(request, timeout.to_std(), RESPONSE_BYTES_MAX).await
    }

    async fn https_client(&self) -> Result<Outbound, String> {
        let configured = self.settings.tls.clone();
        let tls =
            spawn_blocking(|| configured.map_or_else(|| ClientTls::new(None, None), Ok)).await;
        let tls = tls.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        Ok(Outbound::new(Some(&tls)))
    }
}
