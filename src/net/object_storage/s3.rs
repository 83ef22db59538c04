//! The S3 client, on top of the process's own HTTP client.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::location::Bucket;
use crate::net::outbound::Outbound;
use crate::net::tls::ClientTls;

/// Allows for a whole part over a slow link.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Outside a cloud, nothing answers at the addresses of its credential services.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(3);

/// Few, because the next round of a backup is a retry too.
const RETRIES: usize = 2;
const RETRY_WITHIN: Duration = Duration::from_secs(5);

/// Well above a part that ends with the largest record.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

const ERROR_CHARS_MAX: usize = 300;

/// Builds a client that takes whatever the URL leaves open from the `AWS_*` variables.
pub(super) fn client(bucket: &Bucket) -> Result<Arc<dyn ObjectStore>, String> {
    let retry =
        RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_WITHIN, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(&bucket.name)
        .with_http_connector(Http::new())
        .with_disable_bulk_delete(true)
        .with_retry(retry);
    if let Some(endpoint) = &bucket.endpoint {
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = &bucket.region {
        builder = builder.with_region(region);
    }
    Ok(Arc::new(builder.build().map_err(|error| super::io_error(error).to_string())?))
}

/// Sends the requests to the bucket and to credential services.
#[derive(Clone, Debug)]
struct Http {
    plain: Outbound,
    /// An error if the system has no trusted CAs.
    secure: Result<Outbound, String>,
}

impl Http {
    fn new() -> Self {
        let tls = ClientTls::new(None, None).map_err(|error| error.to_string());
        Self { plain: Outbound::new(None), secure: tls.map(|tls| Outbound::new(Some(&tls))) }
    }

    async fn send(&self, request: Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let client = match request.uri().scheme_str() {
            Some("https") => self.secure.as_ref().map_err(String::clone)?,
            _ => &self.plain,
        };
        let host = request.uri().host().unwrap_or_default().to_owned();
        let (timeout, hint) = match host.starts_with("169.254.") {
            true => (CREDENTIALS_TIMEOUT, "; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            false => (TIMEOUT, ""),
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
        // The request may have arrived, and this kind is retried only if that is safe.
        let failed = |error| HttpError::new(HttpErrorKind::Interrupted, io::Error::other(error));
        Ok(self.send(request).await.map_err(failed)?.map(Into::into))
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
