//! Fetches the current state of a resource for replay modes that need it.
//!
//! A refresh is a `GET` of the stored `Location` with the retrying client's credentials. The result
//! is stored as a revision before it is returned, so the record shows what clients received. At the
//! revision limit it is returned without being stored. On any failure the client gets the original
//! response, never a state fetched with another client's credentials.
//!
//! Fetched revisions carry `Content-Location`. A revision without it was pushed by the upstream
//! service, which is then expected to push every change, so refreshing stops.

use std::time::{Duration, Instant};

use axum::body::Body;
use http::header::{ACCEPT_ENCODING, CONTENT_LOCATION, HOST, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use protocol::command::Replay;
use protocol::execution::Disposition;
use protocol::response::{StoredBody, StoredHeader, StoredResponse};
use protocol::{Command, Outcome, RecordName};
use tokio::time::timeout;

use super::driver::Job;
use super::exchange::{self, ClientPresence};
use super::headers::{ForwardedKey, KEY};
use super::store_policy::StorePolicy;
use super::upstream::Upstream;
use crate::claim::replay;
use crate::config::ReplayMode;
use crate::net::header_case::HeaderCase;
use crate::net::listener::validate::same_authority;
use crate::store::Store;

/// Timeout for fetching the resource, similar to that of a claim.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for storing the revision.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// A refresh on behalf of one retry.
pub(crate) struct Refresh {
    backend: Store,
    upstream: Upstream,
    mode: ReplayMode,
    name: RecordName,
    operation: Option<String>,
    headers: HeaderMap,
    case: HeaderCase,
    store_policy: StorePolicy,
    waiting: ClientPresence,
    /// The request URL, for resolving a relative `Location`.
    base: Option<fluent_uri::Uri<String>>,
}

/// The result of a refresh.
enum RefreshedResource {
    /// The resource has changed.
    Newer(StoredResponse),
    /// The resource matches the record.
    Known,
    /// The refresh failed, for example because the client is not authorized.
    Nothing,
}

impl Refresh {
    /// Prepares a refresh if the job's replay mode needs one.
    pub(crate) fn wanted(job: &Job) -> Option<Self> {
        let wanted = matches!(job.terms.replay, ReplayMode::Latest | ReplayMode::SnapshotFreshness);
        let (sent, case) = wanted.then(|| job.outgoing.headers())?;
        Some(Self {
            base: base(&job.outgoing.target, &sent, &job.upstream),
            backend: job.backend.clone(),
            upstream: job.upstream.clone(),
            mode: job.terms.replay,
            name: job.claim.name.clone(),
            operation: job.claim.operation.clone(),
            headers: headers(sent, &job.outgoing.key),
            case,
            store_policy: job.store_policy.for_refresh(),
            waiting: job.waiting.clone(),
        })
    }

    /// Updates `replay` with the latest resource state visible to this client.
    pub(crate) async fn at(self, replay: Replay) -> Replay {
        if replay.newest.as_ref().is_some_and(|newest| !replay::was_seen(newest)) {
            return replay;
        }
        match self.refresh(&replay).await {
            RefreshedResource::Newer(state) => Replay { newest: Some(state), ..replay },
            RefreshedResource::Known => replay,
            RefreshedResource::Nothing => replay::without_looks(self.mode, replay),
        }
    }

    async fn refresh(&self, replay: &Replay) -> RefreshedResource {
        let there = replay::resource(replay).and_then(|location| self.target(&location));
        let Some(there) = there else { return RefreshedResource::Nothing };
        let place =
            StoredHeader { name: CONTENT_LOCATION.to_string(), value: there.to_string().into() };
        let Ok(Some(mut state)) = timeout(REFRESH_TIMEOUT, self.state(there)).await else {
            return RefreshedResource::Nothing;
        };
        state.headers.retain(|header| header.name != place.name);
        state.headers.push(place);
        let known = replay.newest.as_ref().unwrap_or(&replay.response);
        if state.body == known.body {
            return RefreshedResource::Known;
        }
        let (name, operation) = (self.name.clone(), self.operation.clone());
        // The key may belong to another generation by then.
        let generation = Some(replay.generation);
        let command = Command::Revise { name, generation, operation, response: state.clone() };
        let decided = self.backend.submit(command, Instant::now() + STORE_TIMEOUT).await;
        match decided.map(|decided| decided.outcome) {
            // A conflict means that the record has reached its revision limit.
            Ok(Outcome::Revised { .. } | Outcome::Conflict) => RefreshedResource::Newer(state),
            _ => RefreshedResource::Nothing,
        }
    }

    /// Resolves `location` to a request target, provided its host is the request's `Host` or the
    /// upstream's authority.
    fn target(&self, location: &HeaderValue) -> Option<Uri> {
        let location = fluent_uri::UriRef::parse(location.to_str().ok()?).ok()?;
        let uri: Uri = location.resolve_against(self.base.as_ref()?).ok()?.as_str().parse().ok()?;
        let own = match (uri.scheme_str(), uri.authority()) {
            (Some(scheme @ ("http" | "https")), Some(named)) => {
                let port = if scheme == "https" { 443 } else { 80 };
                let hosts = self.headers.get(HOST).into_iter().chain(self.upstream.hosts());
                let mut hosts = hosts.filter_map(|host| host.to_str().ok()?.parse().ok());
                hosts.any(|host| same_authority(named, &host, port))
            }
            _ => false,
        };
        uri.path_and_query().filter(|_| own).cloned().map(Uri::from)
    }

    async fn state(&self, there: Uri) -> Option<StoredResponse> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = there;
        *request.headers_mut() = self.headers.clone();
        self.case.clone().apply(&mut request);
        let upstream_reply =
            exchange::read(request, &self.upstream, &self.store_policy, &self.waiting).await?;
        match self.store_policy.disposition(&upstream_reply) {
            Disposition::Store(state) if state.status == 200 => {
                matches!(state.body, StoredBody::Whole(_)).then_some(state)
            }
            _ => None,
        }
    }
}

/// The request URL, built from the client's `Host`.
fn base(target: &Uri, headers: &HeaderMap, upstream: &Upstream) -> Option<fluent_uri::Uri<String>> {
    let host = headers.get(HOST).or(upstream.hosts().next())?.to_str().ok()?;
    let target = target.path_and_query()?;
    fluent_uri::Uri::parse(format!("http://{host}{target}")).ok()
}

/// The retry's headers without content, conditional, range and key headers.
fn headers(mut headers: HeaderMap, key: &ForwardedKey) -> HeaderMap {
    // With derived keys, the client's key must not reach the upstream in any header.
    let keys: &[HeaderName] = match key {
        ForwardedKey::Raw(_) => &[],
        ForwardedKey::Derived { headers, .. } | ForwardedKey::Scoped { headers, .. } => headers,
    };
    let of_request = |name: &HeaderName| {
        let about = ["content-", "if-"].iter().any(|start| name.as_str().starts_with(start));
        about || [RANGE, KEY].contains(name) || keys.contains(name)
    };
    let left_out: Vec<_> = headers.keys().filter(|name| of_request(name)).cloned().collect();
    for name in left_out {
        headers.remove(name);
    }
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers
}
