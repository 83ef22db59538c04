//! Sends the probe's requests and collects observations.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use http::header::{CONTENT_TYPE, VIA};
use http::{HeaderName, Method, Request, Response, StatusCode, Uri};
use tokio::time::timeout;

use super::verdicts::{Concurrent, Mismatch, Retry, concurrent, is_echoed, mismatch, retry};
use crate::cli::bench::fresh_key;
use crate::cli::key_field;
use crate::config::Field;
use crate::net::client::Client;
use crate::net::tls::ClientTls;
use crate::terms;

/// A buffered response.
pub(super) type ProbeResponse = Response<Bytes>;

/// Key length limits of known APIs, preceded by a length that exceeds them all.
const KEY_LENGTHS: [usize; 5] = [256, 255, 108, 64, 36];

/// The probe's request settings.
pub(super) struct Prober {
    pub(super) tls: Option<ClientTls>,
    pub(super) url: Uri,
    pub(super) method: Method,
    pub(super) headers: Vec<(HeaderName, String)>,
    pub(super) key: Field,
    /// Whether keys are sent as strings of a structured field.
    pub(super) quoted: bool,
    pub(super) body: String,
    pub(super) other_body: Option<String>,
    pub(super) timeout: Duration,
}

/// The API's observed behaviour.
pub(super) struct Observations {
    /// The response to a retry.
    pub(super) repeated: ProbeResponse,
    /// The result of the retry.
    pub(super) retry: Retry,
    /// The result of key reuse, or `None` without a second body.
    pub(super) mismatch: Option<Mismatch>,
    /// The result of concurrent requests, or `None` unless keys are honoured.
    pub(super) concurrent: Option<Concurrent>,
    /// The longest accepted and shortest rejected key lengths.
    pub(super) key_lengths: Option<(usize, Option<usize>)>,
    /// Whether the response echoed the key.
    pub(super) echoed: bool,
    /// The proxies listed in `Via`.
    pub(super) via: Option<String>,
    /// Whether the API publishes its terms.
    pub(super) published: bool,
}

impl Observations {
    /// Whether keys have an effect, or `None` if inconclusive.
    pub(super) fn honoured(&self) -> Option<bool> {
        match (&self.retry, &self.mismatch) {
            (Retry::Replayed(_) | Retry::Refused, _) | (_, Some(Mismatch::Refused(_))) => {
                Some(true)
            }
            (Retry::Executed, _) => Some(false),
            (Retry::Unclear, _) => None,
        }
    }
}

impl Prober {
    /// Runs the probe.
    ///
    /// # Errors
    ///
    /// Fails if the API is unreachable, rejects the first request or returns 429.
    pub(super) async fn measure(&self) -> Result<Observations, String> {
        let key = fresh_key();
        let first = self.request(&key, &self.body).await?;
        if !first.status().is_success() {
            let (status, text) = (first.status(), String::from_utf8_lossy(first.body()));
            let text: String = text.chars().take(300).collect();
            return Err(format!(
                "the first request returned {status}, so nothing can be measured; pass a valid \
                 --body and --header, or --quoted if the API requires quoted keys. The response \
                 began: {text}"
            ));
        }
        let repeated = self.request(&key, &self.body).await?;
        let another = self.request(&fresh_key(), &self.body).await?;
        let retry = retry(&first, &repeated, &another);
        let mismatch = self.mismatch(&key, &first).await?;
        let mut seen = Observations {
            echoed: is_echoed(&first, &key),
            via: via(&first),
            repeated,
            retry,
            mismatch,
            concurrent: None,
            key_lengths: None,
            published: self.publishes_terms().await,
        };
        if seen.honoured() == Some(true) {
            let key = fresh_key();
            let both =
                try_join(self.request(&key, &self.body), self.request(&key, &self.body)).await?;
            seen.concurrent = Some(concurrent(&both.0, &both.1));
            seen.key_lengths = self.key_lengths().await?;
        }
        Ok(seen)
    }

    /// Reuses a key with a different body.
    async fn mismatch(&self, key: &str, first: &ProbeResponse) -> Result<Option<Mismatch>, String> {
        let Some(other) = &self.other_body else { return Ok(None) };
        let response = self.request(key, other).await?;
        // Check whether the second body is rejected regardless of its key.
        let fresh = match response.status().is_success() {
            true => None,
            false => Some(self.request(&fresh_key(), other).await?),
        };
        Ok(Some(mismatch(first, &response, fresh.as_ref())))
    }

    /// Tries decreasing key lengths until one is accepted.
    async fn key_lengths(&self) -> Result<Option<(usize, Option<usize>)>, String> {
        let mut refused = None;
        for length in KEY_LENGTHS {
            let key = format!("{:x<length$}", fresh_key());
            if self.request(&key, &self.body).await?.status().is_success() {
                return Ok(Some((length, refused)));
            }
            refused = Some(length);
        }
        Ok(None)
    }

    /// Sends one request on a new connection.
    async fn request(&self, key: &str, body: &str) -> Result<ProbeResponse, String> {
        let key = if self.quoted { format!("\"{key}\"") } else { key.to_owned() };
        let path = self.url.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::builder().method(&self.method).uri(path);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        if self.headers.iter().all(|(name, _)| *name != CONTENT_TYPE) {
            if matches!(self.key, Field::Form(_)) {
                request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            } else if !body.is_empty() {
                request = request.header(CONTENT_TYPE, "application/json");
            }
        }
        let mut request =
            request.body(Bytes::from(body.to_owned())).map_err(|it| it.to_string())?;
        key_field::set(&mut request, &self.key, &key)
            .ok_or_else(|| format!("--body has no place for the field {}", self.key))?;
        let mut response = self.send(request).await?;
        // An API that only repeats its request must not seem to tell keys apart.
        if !matches!(self.key, Field::Header(_)) {
            *response.body_mut() = key_field::replace(response.body(), &key, "KEY");
        }
        if response.status() == StatusCode::TOO_MANY_REQUESTS {
            return Err("the API returned 429, so the probe stopped; try again later".to_owned());
        }
        Ok(response)
    }

    async fn publishes_terms(&self) -> bool {
        let Ok(request) = Request::get(terms::PATH).body(Bytes::new()) else { return false };
        let response = self.send(request).await;
        response.is_ok_and(|response| {
            response.status().is_success()
                && serde_json::from_slice::<serde_json::Value>(response.body()).is_ok()
        })
    }

    async fn send(&self, request: Request<Bytes>) -> Result<ProbeResponse, String> {
        let responded = async {
            let mut client = Client::reach(&self.url, self.tls.as_ref()).await?;
            client.request(request).await
        };
        let late = || format!("no response within {}", humantime::format_duration(self.timeout));
        timeout(self.timeout, responded).await.map_err(|_| late())?
    }
}

/// The proxies listed in the `Via` header.
fn via(response: &ProbeResponse) -> Option<String> {
    let lines = response.headers().get_all(VIA).iter();
    let lines: Vec<_> = lines.filter_map(|line| line.to_str().ok()).collect();
    (!lines.is_empty()).then(|| lines.join(", "))
}
