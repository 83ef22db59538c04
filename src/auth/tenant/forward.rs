//! Forward authentication: an endpoint of the user's API verifies credentials and names the caller.

mod json_caller;
mod purpose;
mod verdict;

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, ACCEPT_ENCODING, COOKIE, HOST, SET_COOKIE, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, Uri};
use quick_cache::sync::Cache;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use self::purpose::{Answer, Purpose};
use self::verdict::Verdict;
use super::credentials::Credentials;
use super::{Identity, may_hold_credential, unauthenticated};
use crate::auth::endpoint::EndpointClient;
use crate::config::{CredentialSource, ForwardAuth, ForwardTarget};
use crate::net::header_case::HeaderCase;
use crate::net::listener::Client;
use crate::problem::Problem;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::logs::POLICY_ADVICE;
use crate::telemetry::metrics::gateway::{AUTH_CALLS, AUTH_COOKIES};

const CACHE_ENTRIES_MAX: usize = 16_384;

const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";

const CALLS_MAX: usize = 256;

/// The longest response body of an auth endpoint on the upstream, as for any other.
const BODY_BYTES_MAX: usize = crate::config::jwks::FILE_BYTES_MAX as usize;

/// The API behind a gateway, for an auth endpoint that the policy gives as a path.
pub(crate) trait AuthUpstream: Send + Sync {
    /// Sends a `GET`, and buffers at most `body_max` bytes of its response.
    fn get<'a>(
        &'a self,
        target: &'a Uri,
        headers: HeaderMap,
        case: HeaderCase,
        body_max: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, String>>;
}

pub(super) struct Forwarder {
    pub(super) settings: ForwardAuth,
    /// Whether it belongs to a former policy.
    is_former: bool,
    transport: Transport,
    calls: Semaphore,
    /// Approvals and their expiry, by a digest of everything that the endpoint was sent.
    approved: Cache<[u8; 32], (Identity, Instant)>,
    failure_log: LogLimit,
    refusal_log: LogLimit,
    cookie_log: LogLimit,
    pieces_log: LogLimit,
}

enum Transport {
    Direct(Box<EndpointClient>),
    /// The upstream is set once a gateway uses the policy.
    Upstream(Uri, OnceLock<Arc<dyn AuthUpstream>>),
}

impl Forwarder {
    pub(super) fn new(settings: &ForwardAuth) -> Self {
        let transport = match &settings.target {
            ForwardTarget::Url(url) => Transport::Direct(Box::new(EndpointClient::direct(url))),
            ForwardTarget::Path(path) => Transport::Upstream(path.clone(), OnceLock::new()),
        };
        Self {
            settings: settings.clone(),
            is_former: false,
            transport,
            calls: Semaphore::new(CALLS_MAX),
            approved: Cache::new(CACHE_ENTRIES_MAX),
            failure_log: LogLimit::new(),
            refusal_log: LogLimit::new(),
            cookie_log: LogLimit::new(),
            pieces_log: LogLimit::new(),
        }
    }

    pub(super) fn former(settings: &ForwardAuth) -> Self {
        Self { is_former: true, ..Self::new(settings) }
    }

    pub(super) fn use_upstream(&self, upstream: &Arc<dyn AuthUpstream>) {
        if let Transport::Upstream(_, slot) = &self.transport {
            slot.get_or_init(|| Arc::clone(upstream));
        }
    }

    /// Drops the cached approval of a request, so that [`Self::verify`] calls the endpoint.
    pub(super) fn forget(&self, head: &Parts) {
        let credentials = Credentials::find(&head.headers, &self.settings.from);
        let without_pieces = credentials.as_ref().and_then(Credentials::beside_pieces);
        for credentials in credentials.iter().chain(&without_pieces) {
            if let Ok(headers) = subrequest(head, credentials) {
                self.approved.remove(&cache_key(&headers));
            }
        }
    }

    /// Identifies the caller. The problem is retryable unless the endpoint has refused it.
    ///
    /// Suppose that a request has a basket's cookie beside the pieces of a session, and that the
    /// endpoint accepts the basket alone. Its live keys may then be in the basket's name, and would
    /// run again in the user's. So the caller without the pieces comes first.
    pub(super) async fn verify(
        &self,
        head: &Parts,
        credentials: &Credentials<'_>,
    ) -> Result<Identity, Problem> {
        if let Some(without_pieces) = credentials.beside_pieces()
            && let Some(identity) = Box::pin(self.caller_without(head, &without_pieces)).await?
        {
            return Ok(identity);
        }
        self.ask(head, credentials, Purpose::Decide).await.identity
    }

    /// The caller of `credentials` that lack their pieces. A marker is left out only after an
    /// exception, because its mere presence may decide whom the endpoint names.
    async fn caller_without(
        &self,
        head: &Parts,
        credentials: &Credentials<'_>,
    ) -> Result<Option<Identity>, Problem> {
        let without_markers = credentials.without_owin_markers();
        if without_markers.is_some() {
            let answer = self.ask(head, credentials, Purpose::TryWithOwinMarker).await;
            if !answer.may_blame_cookies {
                return answer.caller();
            }
        }
        let credentials = without_markers.as_ref().unwrap_or(credentials);
        self.ask(head, credentials, Purpose::TryWithoutPieces).await.caller()
    }

    /// The digest of the request's cookie pieces, unless the endpoint names `caller` with them too.
    /// Other users may otherwise have the same name.
    ///
    /// Fails unless the endpoint has given an answer. The result is part of the fingerprint, so a
    /// guess would make the request differ from its retries.
    pub(super) async fn unnamed_pieces(
        &self,
        head: &Parts,
        caller: &Identity,
    ) -> Result<Option<[u8; 32]>, Problem> {
        let credentials = Credentials::find(&head.headers, &self.settings.from);
        let Some(credentials) = credentials.filter(|it| it.beside_pieces().is_some()) else {
            return Ok(None);
        };
        let check = || Box::pin(self.ask(head, &credentials, Purpose::CheckPieces));
        let mut answer = check().await;
        // The pieces are blamed only for two errors around an answer without them.
        if let Some(without_pieces) =
            credentials.beside_pieces().filter(|_| answer.may_blame_cookies)
        {
            Box::pin(self.caller_without(head, &without_pieces)).await?;
            answer = check().await;
        }
        match answer.caller()? {
            Some(user) if user == *caller => return Ok(None),
            Some(_) if !self.is_former && self.pieces_log.allows() => tracing::warn!(
                target: POLICY_ADVICE,
                "the [auth.forward] endpoint names another caller with the pieces of a split \
                 cookie than without them, so a retry can run again; list each piece in \"from\" \
                 (docs/guides/authentication.md#large-cookies)"
            ),
            _ => {}
        }
        Ok(credentials.pieces_digest())
    }

    async fn ask(&self, head: &Parts, credentials: &Credentials<'_>, purpose: Purpose) -> Answer {
        let Ok(headers) = subrequest(head, credentials) else {
            return Err(unauthenticated("the credential is not a valid header value")).into();
        };
        let (key, now) = (cache_key(&headers), Instant::now());
        if let Some((identity, _)) = self.approved.get(&key).filter(|(_, until)| now < *until) {
            return Ok(identity).into();
        }

        let mut may_blame_cookies = false;
        let verdict = match timeout(self.settings.timeout, self.call(head, headers)).await {
            Ok(Ok(response)) => {
                self.report_renewed_cookie(&response);
                may_blame_cookies = purpose.may_blame_cookies(response.status());
                let verdict = Verdict::of(&response, &self.settings, self.is_former);
                let is_expected = may_blame_cookies || purpose.expects(response.status(), &verdict);
                if is_expected { Verdict::Denied } else { verdict }
            }
            Ok(Err(error)) => Verdict::Failed(error),
            Err(_) => Verdict::Failed("the call timed out".to_owned()),
        };
        self.report(&verdict);

        let identity = verdict.into_result();
        if let Some(identity) = identity.as_ref().ok().filter(|_| !self.settings.cache.is_zero()) {
            self.approved.insert(key, (identity.clone(), now + self.settings.cache));
        }
        Answer { identity, may_blame_cookies }
    }

    async fn call(&self, head: &Parts, mut headers: HeaderMap) -> Result<Response<Bytes>, String> {
        if self.settings.caller.is_json() {
            headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        if self.sends_clients_host() {
            headers.extend(head.headers.get(HOST).map(|host| (HOST, host.clone())));
        }
        // Web application firewalls often reject requests without one.
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("oncegate"));

        let case = self.header_case(head, &headers);
        let _permit = self.calls.acquire().await;
        match &self.transport {
            Transport::Direct(client) => client.get(headers, case, self.settings.timeout).await,
            Transport::Upstream(path, upstream) => {
                let upstream = upstream.get().ok_or("this process has no upstream")?;
                upstream.get(path, headers, case, BODY_BYTES_MAX).await
            }
        }
    }

    /// The client's spelling of the names whose values are the client's. It could otherwise hide
    /// one of the gateway's headers from an endpoint that compares names exactly.
    fn header_case(&self, head: &Parts, headers: &HeaderMap) -> HeaderCase {
        let listed = self.settings.from.iter().filter_map(|source| match source {
            CredentialSource::Header(name) => Some(name.as_str()),
            CredentialSource::Cookie(_) | CredentialSource::AllCookies => None,
        });
        let copied = Vec::from_iter(listed.chain(["cookie", "host"]));
        let mut names = HeaderCase::of(head).names(headers);
        names.retain(|name| copied.iter().any(|it| it.eq_ignore_ascii_case(name)));
        HeaderCase::from_names(names)
    }

    /// An API may choose the account by `Host`. A URL with a host name keeps that name, because
    /// its server may need it to find the endpoint.
    fn sends_clients_host(&self) -> bool {
        let ForwardTarget::Url(endpoint) = &self.settings.target else { return true };
        let host = endpoint.url.host().unwrap_or_default().trim_matches(['[', ']']);
        self.settings.caller.is_json() && (host == "localhost" || host.parse::<IpAddr>().is_ok())
    }

    /// No client gets the endpoint's response, so a session that it renews is lost.
    fn report_renewed_cookie(&self, response: &Response<Bytes>) {
        // A refusal often deletes the cookie, which was of no use anyway.
        if !response.status().is_success() {
            return;
        }
        let lines = response.headers().get_all(SET_COOKIE).into_iter();
        let names = lines.filter_map(|line| line.as_bytes().split(|byte| *byte == b'=').next());
        let is_listed = |name: &[u8]| may_hold_credential(&self.settings.from, name);
        if !names.map(<[u8]>::trim_ascii).any(is_listed) {
            return;
        }

        metrics::counter!(AUTH_COOKIES).increment(1);
        if self.cookie_log.allows() {
            tracing::warn!(
                target: POLICY_ADVICE,
                "the [auth.forward] endpoint set a cookie of \"from\", which no client receives, \
                 so users may be signed out; use an endpoint that renews no session, or \
                 [auth.passthrough] with credentials = \"rotating\""
            );
        }
    }

    /// Counts the call, and logs what clients must not see.
    fn report(&self, verdict: &Verdict) {
        metrics::counter!(AUTH_CALLS, "result" => verdict.name()).increment(1);
        match verdict {
            Verdict::Failed(error) if self.failure_log.allows() => {
                let url = self.settings.target.uri().path();
                tracing::error!(url, error, "the [auth.forward] endpoint failed; requests get 503");
            }
            Verdict::Throttled(_) if self.failure_log.allows() => {
                tracing::warn!("the [auth.forward] endpoint answered 429, which clients get too");
            }
            Verdict::Nobody(reason) if self.refusal_log.allows() => tracing::warn!(
                target: POLICY_ADVICE,
                reason,
                "the [auth.forward] endpoint named no caller, so a request got 401; if its \
                 credential is valid, check \"url\", \"caller\" and \"from\""
            ),
            _ => {}
        }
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
    for (name, value) in credentials.all() {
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
