//! Runs work under a claim.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::batcher::{Batcher, ITEMS_MAX};
use crate::in_flight::InFlight;
use crate::key::spellings;
use crate::lease::Lease;
use crate::outcome::{encode, replayed, store_error, store_result};
use crate::pacer::Pacer;
use crate::protocol::{Claimed, Protocol, Request, merged};
use crate::transport::Transport;
use crate::{BoxError, Error, FinalError, Grant, NothingSent, Outcome};

/// A client for the claims API. Clones share connections, so clone it to vary an option.
#[derive(Clone, Debug)]
#[must_use]
pub struct Client {
    pub(crate) protocol: Protocol,
    terms: Value,
    sub_account: Option<Vec<String>>,
}

impl Client {
    /// Creates a client for the cluster's API URLs, which are tried in order.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] if a URL or the key is malformed.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        api_key: &str,
    ) -> Result<Self, Error> {
        Transport::http(endpoints, api_key, None).map(Self::over).map_err(Error::invalid)
    }

    /// Like [`Self::new`], with a private CA or a client certificate.
    pub fn with_tls(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        api_key: &str,
        tls: rustls::ClientConfig,
    ) -> Result<Self, Error> {
        Transport::http(endpoints, api_key, Some(tls)).map(Self::over).map_err(Error::invalid)
    }

    /// Creates a client for unit tests, with its own, empty set of records. It needs no cluster.
    ///
    /// Every operation has the default settings, except that leases and records never expire. It
    /// cannot serve the middleware, whose rules are the server's.
    pub fn in_memory() -> Self {
        Self::over(Transport::Memory(Mutex::default()))
    }

    fn over(transport: Transport) -> Self {
        let protocol = Protocol {
            transport: Arc::new(transport),
            batcher: None,
            pacer: None,
            prefix: "",
            timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(4),
            recovery: Arc::default(),
            in_flight: InFlight::new(),
        };
        Self { protocol, terms: json!({}), sub_account: None }
    }

    /// Sets how long to keep retrying a claim or a completion; 30 seconds by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.protocol.timeout = timeout;
        self
    }

    /// Sets how long to wait for one endpoint; 4 seconds by default.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.protocol.request_timeout = timeout;
        self
    }

    /// Overrides the operation's lease.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.terms["lease"] = format!("{}ms", lease.as_millis()).into();
        self
    }

    /// Shortens the operation's retention.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.terms["retention"] = format!("{}ms", retention.as_millis()).into();
        self
    }

    /// Opts out of takeover.
    pub fn fail_closed(mut self) -> Self {
        self.terms["on_unknown"] = "fail_closed".into();
        self
    }

    /// Sets the values of the operation's `scope_by` fields.
    pub fn sub_account(mut self, values: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.sub_account = Some(values.into_iter().map(Into::into).collect());
        self
    }

    /// Calls `work` at most once for `key` and returns its result, first run or replay.
    ///
    /// # Errors
    ///
    /// An error from `work` leaves the outcome unknown, unless it is [`NothingSent`] or
    /// [`FinalError`]. So does a panic, or dropping this future during the work, once the lease
    /// expires. Dropping it earlier releases the key. See [`Error`] for the rest.
    pub async fn run<T, F>(
        &self,
        operation: &str,
        key: &str,
        payload: impl Serialize,
        work: impl FnOnce(Grant) -> F,
    ) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        Ok(self.execute(operation, key, payload, work).await?.value)
    }

    /// Like [`Self::run`], and also tells whether the result was replayed. The key is the text of
    /// any value, such as an integer or a UUID.
    pub async fn execute<T, F>(
        &self,
        operation: &str,
        key: impl Display,
        payload: impl Serialize,
        work: impl FnOnce(Grant) -> F,
    ) -> Result<Outcome<T>, Error>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        let key = key.to_string();
        let payload = serde_json::to_value(payload).map_err(Error::invalid)?;
        self.protocol.in_flight.track(self.claim_and_run(operation, key, payload, work))?.await
    }

    async fn claim_and_run<T, F>(
        &self,
        operation: &str,
        key: String,
        payload: Value,
        work: impl FnOnce(Grant) -> F,
    ) -> Result<Outcome<T>, Error>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        let lease = match self.claim(operation, key, payload).await? {
            Claimed::Granted(lease, _) => lease,
            Claimed::Answered(body) => return replayed(&body),
        };
        let error = match work(lease.grant.clone()).await {
            Ok(_) if lease.grant.unfinished().is_some() => "the journal is unfinished".into(),
            Ok(value) => {
                let json = encode(&value);
                store_result(lease, json).await?;
                return Ok(Outcome { value, replayed: false });
            }
            Err(error) => error,
        };
        Err(report(lease, error).await)
    }

    async fn claim(&self, operation: &str, key: String, payload: Value) -> Result<Claimed, Error> {
        let claim = |key: String, content: Value| {
            let name =
                json!({ "operation": operation, "key": key, "sub_account": self.sub_account });
            self.protocol.claim(Request::new(name, 0), content)
        };
        let content = merged(&self.terms, json!({ "payload": payload }));
        let (key, fallback) = spellings(key);
        let Some(fallback) = fallback else { return claim(key, content).await };
        let is_malformed = |error: &Error| error.is_rejected_as("key-malformed");
        let first = match claim(key, content.clone()).await {
            Err(error) if is_malformed(&error) => error,
            decided => return decided,
        };
        // If a natural key was expected, the first error says what is wrong with it.
        claim(fallback, content).await.map_err(|it| if is_malformed(&it) { first } else { it })
    }

    /// Runs each `(key, payload)` like [`Self::run`], up to 256 at a time, with batched requests.
    /// Returns the results in order.
    pub async fn run_batch<P, T, F>(
        &self,
        operation: &str,
        items: impl IntoIterator<Item = (impl Into<String>, P)>,
        work: impl Fn(Grant, P) -> F,
    ) -> Vec<Result<T, Error>>
    where
        P: Serialize,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        let outcomes = self.batch(operation, items, Into::into, work).await;
        outcomes.into_iter().map(|outcome| outcome.map(|it| it.value)).collect()
    }

    /// Like [`Self::run_batch`], with the keys and outcomes of [`Self::execute`].
    pub async fn execute_batch<P, T, F>(
        &self,
        operation: &str,
        items: impl IntoIterator<Item = (impl Display, P)>,
        work: impl Fn(Grant, P) -> F,
    ) -> Vec<Result<Outcome<T>, Error>>
    where
        P: Serialize,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        self.batch(operation, items, |key| key.to_string(), work).await
    }

    async fn batch<K, P, T, F>(
        &self,
        operation: &str,
        items: impl IntoIterator<Item = (K, P)>,
        key_text: fn(K) -> String,
        work: impl Fn(Grant, P) -> F,
    ) -> Vec<Result<Outcome<T>, Error>>
    where
        P: Serialize,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, BoxError>>,
    {
        let (mut client, pacer) = (self.clone(), Arc::new(Pacer::new()));
        client.protocol.pacer = Some(Arc::clone(&pacer));
        client.protocol.batcher = Some(Batcher::default());
        let (client, work, pacer) = (&client, &work, &pacer);
        let (mut results, mut running) = (Vec::new(), Vec::new());
        for (key, payload) in items {
            let key = key_text(key);
            running.push(async move {
                let json = serde_json::to_value(&payload).map_err(Error::invalid)?;
                let item = |grant| pacer.measure(async move { work(grant, payload).await });
                client.execute(operation, key, json, item).await
            });
            if running.len() == ITEMS_MAX {
                results.extend(join_all(std::mem::take(&mut running)).await);
            }
        }
        results.extend(join_all(running).await);
        results
    }

    /// Waits up to two request timeouts for the runs and protected requests that have begun, and
    /// for unused claims to be released. Call it before the runtime shuts down.
    ///
    /// From now on, this client and its clones refuse other runs with [`Error::Unavailable`],
    /// unless running work awaits them in its own task.
    pub async fn close(&self) {
        let limit = self.protocol.request_timeout.saturating_mul(2);
        let started = Instant::now();
        // A server's graceful shutdown does not wait for a request whose client has left.
        if timeout(limit, self.protocol.in_flight.close()).await.is_err() {
            tracing::warn!("some runs or requests have not ended; keys may become indeterminate");
        }

        let left = limit.saturating_sub(started.elapsed());
        if let Err(error) = self.protocol.released(None, left).await {
            tracing::warn!(%error, "keys may become indeterminate");
        }
    }
}

/// Tells the cluster what an error from the work means for its key.
async fn report(lease: Box<Lease>, error: BoxError) -> Error {
    let error = match error.downcast::<FinalError>() {
        Ok(error) if lease.grant.unfinished().is_some() => error as BoxError,
        Ok(error) => return store_error(&lease, error).await,
        Err(error) => error,
    };
    // Once an attempt has begun, another of its steps may have had an effect.
    let has_begun = lease.grant.marker().is_some();
    let unsent = if has_begun { Err(error) } else { error.downcast::<NothingSent>() };
    match unsent {
        Ok(unsent) => {
            lease.release().await;
            Error::NothingSent(unsent.0)
        }
        Err(error) => {
            lease.report_unknown().await;
            Error::Work(error)
        }
    }
}
