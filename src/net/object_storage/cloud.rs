//! The clients of S3, Google Cloud Storage and Azure, on top of the process's own HTTP client.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};

use super::location::{Bucket, Service};
use crate::net::outbound::Outbound;
use crate::net::tls::ClientTls;

/// Allows for a whole part over a slow link.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Outside a cloud, nothing answers at the addresses of its credential services.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(3);

const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How many failures are retried before any response, so that a wrong address is reported soon.
const FIRST_FAILURES_MAX: isize = 2;

/// Well above a part that ends with the largest record.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

const ERROR_CHARS_MAX: usize = 300;

/// How long a request is repeated while the service is throttling or failing.
#[derive(Clone, Copy)]
pub(crate) enum Retries {
    /// For the continuous backup, whose next round is a retry too.
    Few,
    /// For a command, which would otherwise have to start again.
    Many,
}

type Built = Result<Arc<dyn ObjectStore>, String>;

/// Builds a client that takes whatever the URL leaves open from the service's variables.
pub(super) fn client(bucket: &Bucket, retries: Retries) -> Built {
    let (max_retries, seconds) = match retries {
        Retries::Few => (2, 5),
        Retries::Many => (100, 120),
    };
    let retry_timeout = Duration::from_secs(seconds);
    let backoff = BackoffConfig { base: 3., max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries, retry_timeout };
    match bucket.service {
        Service::S3 => s3(bucket, retry),
        Service::Google => google(bucket, retry),
        Service::Azure => azure(bucket, retry),
    }
}

fn s3(bucket: &Bucket, retry: RetryConfig) -> Built {
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(&bucket.name)
        .with_http_connector(Http::new(bucket.service))
        .with_disable_bulk_delete(true)
        .with_retry(retry);
    // A bucket with Object Lock refuses a write without a checksum.
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(endpoint) = &bucket.endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = &bucket.region {
        builder = builder.with_region(region);
    }
    shared(builder.build())
}

fn google(bucket: &Bucket, retry: RetryConfig) -> Built {
    let mut builder = GoogleCloudStorageBuilder::from_env()
        .with_bucket_name(&bucket.name)
        .with_http_connector(Http::new(bucket.service))
        .with_retry(retry);
    if let Some(endpoint) = &bucket.endpoint {
        builder = builder.with_base_url(endpoint.trim_end_matches('/'));
    }
    // The error can quote a malformed key.
    let variables = bucket.service.credentials();
    shared(builder.build()).map_err(|_| format!("cannot read a service account from {variables}"))
}

fn azure(bucket: &Bucket, retry: RetryConfig) -> Built {
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(&bucket.name)
        .with_http_connector(Http::new(bucket.service))
        .with_retry(retry);
    if let Some(account) = &bucket.account {
        builder = builder.with_account(account);
    }
    if builder.get_config_value(&AzureConfigKey::AccountName).is_none() {
        return Err("add ?account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT_NAME".to_owned());
    }
    if let Some(endpoint) = &bucket.endpoint {
        builder = builder.with_endpoint(endpoint.trim_end_matches('/').to_owned());
    }
    shared(builder.build())
}

fn shared(store: object_store::Result<impl ObjectStore>) -> Built {
    Ok(Arc::new(store.map_err(|error| super::io_error(error).to_string())?))
}

/// Sends the requests to the bucket and to credential services.
#[derive(Clone, Debug)]
struct Http {
    service: Service,
    plain: Outbound,
    /// An error if the system has no trusted CAs.
    secure: Result<Outbound, String>,
    failures_left: Arc<AtomicIsize>,
}

impl Http {
    fn new(service: Service) -> Self {
        let tls = ClientTls::new(None, None).map_err(|error| error.to_string());
        Self {
            service,
            plain: Outbound::external(None),
            secure: tls.map(|tls| Outbound::external(Some(&tls))),
            failures_left: Arc::new(FIRST_FAILURES_MAX.into()),
        }
    }

    async fn send(&self, request: Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let client = match request.uri().scheme_str() {
            Some("https") => self.secure.as_ref().map_err(String::clone)?,
            _ => &self.plain,
        };
        let host = request.uri().host().unwrap_or_default().to_owned();
        let is_metadata = host.starts_with("169.254.") || host == "metadata.google.internal";
        let (timeout, hint) = match is_metadata {
            true => (CREDENTIALS_TIMEOUT, format!("; set {}", self.service.credentials())),
            false => (TIMEOUT, String::new()),
        };
        let response = client.send(request, timeout, RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| format!("{host}: {error}{hint}"))?;
        let is_success = response.status().is_success();
        Ok(response.map(|body| if is_success { body } else { error_summary(&body).into() }))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        // Every request is safe to repeat: the caller of a conditional write recognises its own.
        let (repeated, last) = (HttpErrorKind::Request, HttpErrorKind::Unknown);
        let (kind, error) = match self.send(request).await {
            Ok(response) if response.status() == StatusCode::NOT_IMPLEMENTED => {
                let summary = String::from_utf8_lossy(response.body());
                (last, format!("the service must support If-None-Match and checksums: {summary}"))
            }
            Ok(response) => {
                self.failures_left.store(isize::MAX, Ordering::Relaxed);
                return Ok(response.map(Into::into));
            }
            Err(error) if self.failures_left.fetch_sub(1, Ordering::Relaxed) > 0 => {
                (repeated, error)
            }
            Err(error) => (last, error),
        };
        Err(HttpError::new(kind, io::Error::other(error)))
    }
}

/// The code and message of an error document. Its other elements can echo the session token.
fn error_summary(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let summary = Vec::from_iter(["Code", "Message"].into_iter().filter_map(element)).join(": ");
    summary.chars().filter(|it| !it.is_control()).take(ERROR_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_summary_omits_the_echoed_request() {
        let body = "<Error><Code>ExpiredToken</Code><Message>It has\x1b expired.</Message>\
                    <Token-0>hunter2</Token-0></Error>";
        assert_eq!(error_summary(body.as_bytes()), "ExpiredToken: It has expired.");
        assert_eq!(error_summary(b"<html>hunter2</html>"), "");
    }
}
