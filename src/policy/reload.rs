//! Reloads the active policy without dropping requests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::Response;
use cluster::meta::{Meta, PolicyDocument, PreviousSchemes};
use futures_util::FutureExt;
use futures_util::future::Either;
use tokio::sync::watch;
use tokio::time::timeout;
use tower::Service;

use super::document::{is_staged, pin_meaning};
use super::{NamingProgress, place, read, since_backup};
use crate::auth::published;
use crate::config::Policy;
use crate::net::listener::Routes;
use crate::net::offload;
use crate::policy::retry;
use crate::schemes::ClusterPolicy;
use crate::schemes::SetNames;
use crate::store::Store;
use crate::telemetry::metrics::process::{POLICY_DEGRADED, POLICY_VERSION};

/// How long the response to a policy change waits for this listener to load the policy.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a policy is loaded again because the earlier ones could not be read.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);

/// Calls `take` with the active policy and its version, and with each later one, until the backend
/// stops. Skips a policy that a restore has staged. Paths in a policy are relative to `folder`.
pub(crate) async fn watch_policy(
    backend: Store,
    folder: PathBuf,
    mut take: impl FnMut(Arc<ClusterPolicy>, u64) + Send + 'static,
) {
    if let Some(client) = backend.client() {
        super::path_variants::before_first_policy(client).await;
    }
    let mut updates = backend.meta();
    let (mut loaded, mut is_incomplete) = (None, false);
    loop {
        updates.mark_unchanged();
        let (metadata, PreviousSchemes { document: namings, progress, .. }, sets) =
            backend.naming_state();
        NamingProgress::decode(&progress).set_gauges();
        let sets = SetNames::new(&sets);
        let active = metadata.policy.as_ref();
        let inherits = backend.inherits_quarantine();
        let active =
            active.map(|it| (it.version, it.naming, namings.clone(), sets.clone(), inherits));
        let document = metadata.policy.as_ref().filter(|it| !is_staged(it));
        if let Some(document) = document.filter(|_| active != loaded || is_incomplete) {
            loaded = active;
            let (version, bytes) = (document.version, namings.len() + document.text.len());
            let (copy, folder) = (document.clone(), folder.clone());
            let parse = move || load(&copy, &namings, &folder).with_sets(sets);
            let mut policy = offload::run_unqueued(bytes, parse).await;
            (policy, is_incomplete) =
                since_backup::with_precedents(&backend, document, policy).await;
            let policy = Arc::new(policy);
            if let Some(client) = backend.client() {
                super::default_quotas::announce(client, Arc::clone(&policy));
            }
            take = offload::run_unqueued(bytes, move || {
                take(policy, version);
                metrics::gauge!(POLICY_VERSION).set(version as f64);
                tracing::info!(version, "policy loaded");
                take
            })
            .await;
        }
        tokio::select! {
            changed = updates.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RELOAD_PAUSE), if is_incomplete => {}
        }
    }
}

/// Reads the active policy with its previous key schemes.
fn load(document: &PolicyDocument, namings: &[u8], folder: &Path) -> ClusterPolicy {
    let policy = load_active(document, folder).with_previous_schemes(namings, &place(folder));
    if let Some(error) = &policy.previous.unreadable {
        metrics::gauge!(POLICY_DEGRADED).set(1);
        tracing::error!(
            error,
            "a former naming is unreadable, so keyed requests get 503; upgrade this process or \
             abandon the naming"
        );
    }
    policy
}

/// Reads as much of the active policy as possible. Keeping the previous one instead would accept
/// revoked keys and leave new routes unprotected.
fn load_active(document: &PolicyDocument, folder: &Path) -> ClusterPolicy {
    let (version, result) = (document.version, read(document, folder));
    metrics::gauge!(POLICY_DEGRADED).set(u8::from(result.is_err()));
    match result {
        Ok((policy, warnings)) => {
            published::report(&policy);
            if let Some(first) = warnings.first().map(ToString::to_string) {
                tracing::warn!(
                    version,
                    count = warnings.len(),
                    first,
                    "the active policy has warnings"
                );
            }
            policy
        }
        Err(error) => {
            tracing::error!(
                version,
                error = error.to_string(),
                "part of the active policy is unreadable and disabled; upgrade this process or \
                 apply a corrected policy"
            );
            let mut policy = Policy::parse_partially(&place(folder), &document.text);
            pin_meaning(&mut policy, &document.terms);
            ClusterPolicy::from(policy).named_by(document.naming)
        }
    }
}

/// A response extension that delays the response until this policy version serves the listener, so
/// that the client's next request sees its own change.
#[derive(Clone, Copy)]
pub(crate) struct PolicyApplied(pub(crate) u64);

/// A replaceable router. In-flight requests finish on the router they started with.
pub(crate) struct ReloadableRouter {
    router: watch::Sender<Router>,
    version: watch::Sender<u64>,
}

impl ReloadableRouter {
    /// Sets the initial router.
    pub(crate) fn new(first: Router) -> Self {
        Self { router: watch::Sender::new(first), version: watch::Sender::new(0) }
    }

    /// Serves subsequent requests with the router for policy `version`.
    pub(crate) fn put(&self, next: Router, version: u64) {
        drop(self.router.send_replace(next));
        self.version.send_replace(version);
    }

    /// Follows the version of the policy that serves requests, which starts at 0.
    pub(crate) fn version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Returns a handler that delegates each request to the current router.
    pub(crate) fn routes(&self, metadata: watch::Receiver<Arc<Meta>>) -> Routes {
        let (router, version) = (self.router.subscribe(), self.version.subscribe());
        let current = Arc::new(Current { router, version, metadata });
        Routes::new(move |request| {
            let (mut router, current) = (current.router.borrow().clone(), Arc::clone(&current));
            let response = router.call(request).then(move |Ok(response)| {
                match response.extensions().is_empty() {
                    true => Either::Left(std::future::ready(response)),
                    false => Either::Right(Box::pin(current.finish(response))),
                }
            });
            response.boxed()
        })
    }
}

struct Current {
    router: watch::Receiver<Router>,
    version: watch::Receiver<u64>,
    metadata: watch::Receiver<Arc<Meta>>,
}

impl Current {
    /// Acts on the response extensions that concern policy changes.
    async fn finish(self: Arc<Self>, response: Response) -> Response {
        let is_changing = || {
            let metadata = self.metadata.borrow();
            let active = metadata.policy.as_ref().map_or(0, |policy| policy.version);
            metadata.renaming.is_some() || active != *self.version.borrow()
        };
        let response = retry::serve_again(self.router.clone(), is_changing, response).await;
        let applied = response.extensions().get().copied();
        if let Some(PolicyApplied(version)) = applied {
            let mut loaded = self.version.clone();
            // The change is committed even if this times out.
            let _ = timeout(LOAD_TIMEOUT, loaded.wait_for(|it| *it >= version)).await;
        }
        response
    }
}
