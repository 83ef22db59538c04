//! Forward authentication: an endpoint of the user's API verifies credentials and names the caller.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use http::header::{COOKIE, HOST, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use quick_cache::sync::Cache;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::credentials::Credentials;
use super::{Identity, named_caller, single_header, unauthenticated};
use crate::auth::endpoint::EndpointClient;
use crate::config::{ForwardAuth, ForwardTenant, is_name};
use crate::net::listener::Client;
use crate::problem::{Code, Problem};

const CACHE_ENTRIES_MAX: usize = 16_384;

const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";

const CALLS_MAX: usize = 256;

const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Forwarder {
    pub(super) settings: ForwardAuth,
    client: EndpointClient,
    calls: Semaphore,
    /// Approvals and their expiry, by a digest of everything that the endpoint was sent.
    approved: Cache<[u8; 32], (Identity, Instant)>,
    logged_at: Mutex<Option<Instant>>,
}

impl Forwarder {
    pub(super) fn new(settings: &ForwardAuth) -> Self {
        Self {
            settings: settings.clone(),
            client: EndpointClient::direct(&settings.endpoint),
            calls: Semaphore::new(CALLS_MAX),
            approved: Cache::new(CACHE_ENTRIES_MAX),
            logged_at: Mutex::default(),
        }
    }

    /// Drops the cached approval of a request, so that [`Self::verify`] calls the endpoint.
    pub(super) fn forget(&self, head: &Parts) {
        let credentials = Credentials::find(&head.headers, &self.settings.from);
        if let Some(Ok(headers)) = credentials.map(|credentials| subrequest(head, &credentials)) {
            self.approved.remove(&cache_key(&headers));
        }
    }

    /// Identifies the caller. Anything but an approval or a denial is a retryable 503.
    pub(super) async fn verify(
        &self,
        head: &Parts,
        credentials: &Credentials<'_>,
    ) -> Result<Identity, Problem> {
        let headers = subrequest(head, credentials)
            .map_err(|_| unauthenticated("the credential is not a valid header value"))?;
        let (key, now) = (cache_key(&headers), Instant::now());
        if let Some((identity, _)) = self.approved.get(&key).filter(|(_, until)| now < *until) {
            return Ok(identity);
        }
        let call = timeout(self.settings.timeout, async {
            let _permit = self.calls.acquire().await;
            self.client.get(headers, self.settings.timeout).await
        });
        let response = call.await.unwrap_or_else(|_| Err("the call timed out".to_owned()));
        let response = response.map_err(|error| self.failed(&error))?;
        let identity = match response.status() {
            StatusCode::UNAUTHORIZED => {
                let problem = unauthenticated("the auth endpoint rejected the credential");
                Err(match response.headers().get(WWW_AUTHENTICATE) {
                    Some(challenge) => problem.header(WWW_AUTHENTICATE, challenge.clone()),
                    None => problem,
                })
            }
            StatusCode::FORBIDDEN => {
                Err(Problem::new(Code::Forbidden, "the auth endpoint denied the request"))
            }
            status if status.is_success() => self.identity(response.headers()),
            status => Err(self.failed(&format!("expected status 2xx, 401 or 403, not {status}"))),
        }?;
        self.approved.insert(key, (identity.clone(), now + self.settings.cache));
        Ok(identity)
    }

    fn identity(&self, headers: &HeaderMap) -> Result<Identity, Problem> {
        let invalid = |name| self.failed(&format!("the response needs one valid {name} header"));
        let tenant = match &self.settings.tenant {
            ForwardTenant::Fixed(tenant) => tenant.clone(),
            ForwardTenant::Header(name) => {
                let tenant = single_header(headers, name).filter(|tenant| is_name(tenant));
                tenant.ok_or_else(|| invalid(name))?.into()
            }
        };
        let name = &self.settings.caller_header;
        let credential = named_caller(headers, name).ok_or_else(|| invalid(name))?;
        Ok(Identity { tenant, credential })
    }

    /// Logs the cause, which clients must not see.
    fn failed(&self, error: &str) -> Problem {
        let mut logged_at = self.logged_at.lock().expect("no holder panics");
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(error, "the [auth.forward] endpoint failed; requests get 503");
        }
        Problem::unavailable("the auth endpoint failed; the request was not executed, retry later")
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarder").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// The credentials, and the original request in the headers customary with nginx and Traefik. As
/// toward the upstream, the scheme and addresses from earlier proxies are kept.
fn subrequest(head: &Parts, credentials: &Credentials<'_>) -> Result<HeaderMap, http::Error> {
    let (mut headers, mut cookies) = (HeaderMap::new(), Vec::new());
    for &(name, value) in &credentials.0 {
        if name == COOKIE {
            cookies.push(value);
        } else {
            headers.append(HeaderName::try_from(name)?, HeaderValue::from_bytes(value)?);
        }
    }
    if !cookies.is_empty() {
        headers.insert(COOKIE, HeaderValue::from_bytes(&cookies.join(&b"; "[..]))?);
    }
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let client = head.extensions.get::<Client>();
    let scheme = scheme(&head.headers, client.is_some_and(|client| client.secure));
    let address = client.map(|client| client.address.ip().to_string());
    let earlier = head.headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes);
    let addresses: Vec<_> = earlier.chain(address.as_ref().map(String::as_bytes)).collect();
    headers.insert(FORWARDED_FOR, HeaderValue::from_bytes(&addresses.join(&b", "[..]))?);
    for (name, value) in [
        ("x-original-method", head.method.as_str()),
        ("x-original-uri", target),
        ("x-forwarded-method", head.method.as_str()),
        ("x-forwarded-uri", target),
        (FORWARDED_PROTO, scheme),
    ] {
        headers.insert(name, HeaderValue::from_bytes(value.as_bytes())?);
    }
    if let Some(host) = head.headers.get(HOST) {
        headers.insert("x-forwarded-host", host.clone());
        let url = [scheme.as_bytes(), b"://", host.as_bytes(), target.as_bytes()].concat();
        headers.insert("x-original-url", HeaderValue::from_bytes(&url)?);
    }
    Ok(headers)
}

/// The scheme that the client used. It becomes part of a URL, so only the two valid ones are kept.
fn scheme(headers: &HeaderMap, is_secure: bool) -> &'static str {
    let first = headers.get(FORWARDED_PROTO).and_then(|it| it.to_str().ok()?.split(',').next());
    let is_first = |scheme: &&str| first.is_some_and(|it| it.trim().eq_ignore_ascii_case(scheme));
    ["https", "http"].into_iter().find(is_first).unwrap_or(if is_secure { "https" } else { "http" })
}

fn cache_key(headers: &HeaderMap) -> [u8; 32] {
    let mut digest = Sha256::new();
    for (name, value) in headers {
        for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
            digest.update(part);
        }
    }
    digest.finalize().into()
}
