//! Decides whether a 307 only moves a request, or may follow the work of its handler.
//!
//! A router sends 307 to add a slash or to change the host, and the request must then run there.
//! FastAPI and Next.js also send it by default when a handler redirects after its work. So only a
//! 307 that leads back to the request's own operation releases the key. On a money route, all of
//! this holds for a 308 too.
//!
//! Any other is usually stored. Its client then repeats the request at the `Location`, with the
//! same key. That request has a record of its own, which [`follower`] finds by a [`Mark`] in the
//! stored response.

pub(crate) mod follower;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::header::LOCATION;
use http::{Uri, response};
use protocol::response::{StoredHeader, StoredResponse};
use sha2::{Digest, Sha256};
use url::Url;

use crate::config::{OperationSettings, RouteMatch, variant};
use crate::protocols::Protocol;
use crate::protocols::effect::is_doubtful_redirect;
use crate::schemes::ClusterPolicy;

/// The stored header that holds a [`Mark`]. No client gets it.
pub(crate) const MARK: &str = "idempotency-redirect";

/// A request, as far as the meaning of a redirect depends on it.
#[derive(Clone)]
pub(crate) struct RedirectSource {
    policy: Arc<ClusterPolicy>,
    operation: Arc<OperationSettings>,
    service: Option<String>,
    may_move_money: bool,
    target: Uri,
}

/// Where a redirect leads.
pub(crate) enum Destination {
    /// To the same request under another path, scheme or host.
    SameOperation,
    Elsewhere(Mark),
}

/// The [`digest`]s of the target that a stored redirect has answered, and of its `Location`.
pub(crate) struct Mark {
    from: String,
    to: String,
}

impl RedirectSource {
    pub(crate) fn new(policy: &Arc<ClusterPolicy>, route: &RouteMatch<'_>, target: Uri) -> Self {
        Self {
            policy: Arc::clone(policy),
            operation: Arc::clone(route.settings),
            service: route.service.map(str::to_owned),
            may_move_money: route.may_move_money(),
            target,
        }
    }

    /// Returns `None` unless the response is such a redirect, with a `Location` that a client can
    /// follow.
    pub(crate) fn destination(&self, head: &response::Parts) -> Option<Destination> {
        if !is_doubtful_redirect(head.status.as_u16(), self.may_move_money) {
            return None;
        }
        let location = String::from_utf8_lossy(head.headers.get(LOCATION)?.as_bytes());
        let from = url_of(self.target.path_and_query()?.as_str())?;
        let to = from.join(&location).ok()?;

        let mark = Mark { from: digest(&from), to: digest(&to) };
        let is_same = match variant::outline(from.path()) == variant::outline(to.path()) {
            true => mark.from == mark.to,
            false => self.is_served_alike(from.path(), to.path()),
        };
        Some(if is_same { Destination::SameOperation } else { Destination::Elsewhere(mark) })
    }

    /// Whether the policy gives the path `to` the operation of the request's path `from`.
    fn is_served_alike(&self, from: &str, to: &str) -> bool {
        let Self { policy, operation, service, .. } = self;
        let Some(route) = &operation.route else { return false };
        let (service, method) = (service.as_deref(), route.method());

        // A catch-all may cover both a payment and its receipt. Server actions redirect with 303.
        if operation.money && route.has_rest() && operation.protocol() != Protocol::ServerAction {
            return policy.is_same_path(service, method, from, to);
        }
        let other = policy.matching_in(service, method, to);
        other.listed && other.settings.name == operation.name
    }
}

impl Mark {
    pub(crate) fn header(&self) -> StoredHeader {
        let value = format!("{} {}", self.from, self.to).into_bytes();
        StoredHeader { name: MARK.to_owned(), value }
    }

    fn of(response: &StoredResponse) -> Option<Self> {
        let header = response.headers.iter().rfind(|header| header.name == MARK)?;
        let (from, to) = str::from_utf8(&header.value).ok()?.split_once(' ')?;
        Some(Self { from: from.to_owned(), to: to.to_owned() })
    }
}

/// The URL of a target in origin form. No rule reads its scheme or its host.
fn url_of(target: &str) -> Option<Url> {
    Url::parse(&format!("http://host{target}")).ok()
}

/// A digest that all spellings of a path and of its query have in common.
fn digest(url: &Url) -> String {
    let mut text = form_urlencoded::Serializer::new(String::new());
    text.append_key_only(&variant::outline(url.path()));
    text.extend_pairs(url.query_pairs());
    hex::encode(&Sha256::digest(text.finish())[..8])
}
