//! Fetches an issuer's keys on first use, periodically, and when a token has an unknown key ID.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::discovery::{Metadata, discover};
use super::endpoint::EndpointClient;
use crate::config::Endpoint;
use crate::config::jwks::{KeySet, VerifyingKey};

/// Bounds how long a withdrawn key stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Bounds the load that tokens with made-up key IDs put on the issuer.
const FETCH_PAUSE: Duration = Duration::from_secs(2);

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct JwksUrl {
    source: Source,
    fetcher: OnceLock<Fetcher>,
}

#[derive(Clone, Debug, PartialEq)]
struct Source {
    endpoint: Endpoint,
    /// If set, the URL of the keys is discovered before each fetch.
    issuer: Option<String>,
}

/// Why the latest fetch failed.
#[derive(Clone, Debug)]
pub(super) struct Unavailable(pub(super) String);

/// A handle to the fetching task, which ends with the last handle.
#[derive(Clone, Debug)]
struct Fetcher {
    fetched: watch::Receiver<Fetched>,
    wanted: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Fetched {
    /// The last valid set.
    keys: KeySet,
    /// The discovery document that led to it.
    metadata: Option<Arc<Metadata>>,
    failure: Option<Unavailable>,
}

impl JwksUrl {
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        let source = Source { endpoint: endpoint.clone(), issuer: None };
        Self { source, fetcher: OnceLock::new() }
    }

    /// The keys of an OpenID Connect provider.
    pub(super) fn of_issuer(issuer: &str, endpoint: &Endpoint) -> Self {
        let source = Source { endpoint: endpoint.clone(), issuer: Some(issuer.to_owned()) };
        Self { source, fetcher: OnceLock::new() }
    }

    /// Shares the keys of `previous` if it has the same URL.
    pub(super) fn inherit(&self, previous: &Self) {
        if let Some(fetcher) = previous.fetcher.get().filter(|_| self.source == previous.source) {
            self.fetcher.get_or_init(|| fetcher.clone());
        }
    }

    /// Looks up a key by ID. A miss waits for the next fetch.
    pub(super) async fn key(&self, kid: &str) -> Result<Option<Arc<VerifyingKey>>, Unavailable> {
        self.read(true, |fetched| fetched.keys.get(kid)).await
    }

    /// The provider's metadata. Without `may_be_cached`, it waits for the next fetch.
    pub(super) async fn metadata(&self, may_be_cached: bool) -> Result<Arc<Metadata>, Unavailable> {
        let metadata = self.read(may_be_cached, |fetched| fetched.metadata.clone()).await?;
        metadata.ok_or_else(|| Unavailable("the keys have no discovery document".to_owned()))
    }

    async fn read<T>(
        &self,
        may_be_cached: bool,
        find: impl Fn(&Fetched) -> Option<T>,
    ) -> Result<Option<T>, Unavailable> {
        let fetcher = self.fetcher.get_or_init(|| {
            let (sender, fetched) = watch::channel(Fetched::default());
            let wanted = Arc::new(Notify::new());
            tokio::spawn(refresh(self.source.clone(), sender, wanted.clone()));
            Fetcher { fetched, wanted }
        });
        let mut fetched = fetcher.fetched.clone();
        let cached = find(&fetched.borrow_and_update());
        if may_be_cached && cached.is_some() {
            return Ok(cached);
        }
        fetcher.wanted.notify_one();
        fetched.changed().await.map_err(|_| Unavailable("the process is stopping".to_owned()))?;
        let latest = fetched.borrow();
        latest.failure.clone().map_or_else(|| Ok(find(&latest)), Err)
    }
}

async fn refresh(source: Source, fetched: watch::Sender<Fetched>, wanted: Arc<Notify>) {
    let client = EndpointClient::new(&source.endpoint);
    loop {
        tokio::select! {
            () = fetched.closed() => return,
            () = wanted.notified() => {}
            () = sleep(REFRESH_INTERVAL) => {}
        }
        match fetch(&source, &client).await {
            Ok(latest) => drop(fetched.send_replace(latest)),
            Err(error) => {
                let what = if source.issuer.is_some() { "the keys of [sso]" } else { "jwks_url" };
                tracing::warn!(error, "cannot fetch {what}; keeping the previous keys");
                fetched.send_modify(|fetched| fetched.failure = Some(Unavailable(error)));
            }
        }
        sleep(FETCH_PAUSE).await;
    }
}

async fn fetch(source: &Source, client: &EndpointClient) -> Result<Fetched, String> {
    let metadata = match &source.issuer {
        Some(issuer) => Some(Arc::new(discover(issuer, &source.endpoint, FETCH_TIMEOUT).await?)),
        None => None,
    };
    let body = metadata.as_ref().map_or(client, |it| &it.keys).document(FETCH_TIMEOUT).await?;
    let keys = KeySet::decode(&body[..]).map_err(|error| format!("the response {error}"))?;
    Ok(Fetched { keys, metadata, failure: None })
}
