//! Discards a stored routing error when the client retries with a different variant of the path.
//!
//! Suppose that the API's router answers `POST /orders/` with 404, and the client retries
//! `POST /orders` with the same key. oncegate treats both path variants (*spellings* in the code)
//! as one request, so it would replay the 404. But no handler has run, and the retry must run. We
//! therefore discard the stored 404. The same applies to a router's 405, and to its 301 from one
//! variant to another.
//!
//! A handler can send the same statuses after it has had an effect. So the response is first stored
//! like any other, and a retry with the same path variant gets a replay. Only a retry with a
//! different variant removes the record, and only if the response evidently came from the router,
//! as Express's `Cannot POST /orders/` does. `protocols::effect::router` recognizes such pages.

use std::time::Instant;

use http::header::{CONTENT_ENCODING, LOCATION};
use http::response::Parts;
use protocol::lease::FORGET_WAIT;
use protocol::record::{Generation, State};
use protocol::response::StoredHeader;
use protocol::{Claim, Command, CommandOutput, Outcome, Record};
use sha2::{Digest, Sha256};

use super::review::ReviewError;
use crate::config::{OperationSettings, variant};
use crate::protocols::effect::OUTCOME;
use crate::protocols::effect::router::{self, Rejection};
use crate::request::details::Details;
use crate::request::input::ClaimInput;
use crate::store::Store;

/// The name of the header that [`shadow_mark`] returns.
const SHADOW_MARK: &str = "idempotency-spelling";

/// Returns a header to store with a response in shadow mode, if the API's router sent that response
/// instead of a handler.
///
/// A shadow record keeps neither the request's path nor the response's content, so the check cannot
/// wait for the retry. The header's value is the digest of `path`, which is the only path variant
/// that the response counts as a replay for.
pub(crate) fn shadow_mark(
    operation: &OperationSettings,
    path: &str,
    head: &Parts,
    body: &[u8],
) -> Option<StoredHeader> {
    let status = head.status.as_u16();
    let location = || router::redirected_path(head.headers.get(LOCATION)?.as_bytes());
    let rejection = Rejection { status, encoding: head.headers.get(CONTENT_ENCODING), body };
    let is_routers = router::may_send(status)
        && router::handler_mark(status, &head.headers).is_none()
        && match status {
            301 => location() == Some(router::path_hash(path)),
            _ => is_router_rejection(operation, path, status, |path, trusts_stock_page| {
                rejection.is_routers(path, trusts_stock_page)
            }),
        };
    is_routers.then(|| StoredHeader { name: SHADOW_MARK.to_owned(), value: digest(path) })
}

/// Whether a 404 or 405 for `path` came from the API's router instead of a handler.
///
/// `is_routers` examines the response's body, and takes the arguments of [`Rejection::is_routers`]:
/// the path's hash, and whether a framework's default error page is evidence enough.
fn is_router_rejection(
    operation: &OperationSettings,
    path: &str,
    status: u16,
    is_routers: impl FnOnce(u32, bool) -> bool,
) -> bool {
    // By listing a route or an alias, the policy declares that a handler serves exactly that path.
    if operation.routes().any(|route| route.is_spelled_by(path)) {
        return false;
    }
    // Even a strict router may decode a path before it compares it. A path therefore counts as a
    // variant only if it still matches none of the operation's routes after normalization.
    let is_variant = operation.route.is_some()
        && !operation.routes().any(|route| route.is_of(route.method(), path));
    // A default 404 page proves nothing: the application may serve both variants, and its handlers
    // send that page too. A default page is trusted only for a 405.
    let trusts_stock_page = is_variant && status == 405;
    is_routers(router::path_hash(path), trusts_stock_page)
}

/// Returns the first 8 bytes of the SHA-256 of `path`, in hexadecimal.
fn digest(path: &str) -> Vec<u8> {
    hex::encode(&Sha256::digest(path)[..8]).into_bytes()
}

/// Whether `decided` replays a response that a router may have sent. This check needs no I/O, and
/// tells the caller whether to call [`discard`].
pub(crate) fn is_possible(decided: &CommandOutput) -> bool {
    matches!(&decided.outcome, Outcome::Replay(it)
        if router::may_send(it.response.status) && it.newest.is_none())
}

/// Removes the record of `claim` if it holds a router's response to a different path variant.
///
/// If the record stays, returns the outcome to use instead. That is `decided` itself if the replay
/// is valid, `Superseded` if the record has changed in the meantime, and `Indeterminate` if the
/// router sent the response but an earlier attempt may have run.
///
/// # Errors
///
/// [`ReviewError::ServeAgain`] once the record is removed and the key is free. Any other error
/// means that the record could not be read or removed.
pub(super) async fn discard(
    store: &Store,
    claim: &Claim,
    input: &ClaimInput,
    decided: CommandOutput,
    deadline: Instant,
) -> Result<CommandOutput, ReviewError> {
    let (Outcome::Replay(replay), Some((operation, sent))) = (&decided.outcome, input.routed())
    else {
        return Ok(decided);
    };
    let found = store.read(&claim.name, deadline).await?;
    let stored = found.record.as_ref().and_then(Record::generation);
    let stored = stored.filter(|it| matches!(it.state, State::Done { .. }));
    let Some(stored) = stored.filter(|it| it.id == replay.generation) else {
        return Ok(CommandOutput { outcome: Outcome::Superseded, ..decided });
    };
    if !is_misrouted(claim, stored, operation, sent) {
        return Ok(decided);
    }
    // The router rejected the last attempt, but an earlier attempt may have reached the handler. So
    // may an attempt that a restored backup lacks. Running the retry could then repeat an effect.
    let is_restored = stored.fence.epoch() < decided.basis.epoch;
    if stored.tainted || stored.has_released_request() || is_restored {
        return Ok(CommandOutput { outcome: Outcome::Indeterminate, ..decided });
    }
    let forget = Command::Forget { name: claim.name.clone(), fence: stored.fence };
    store.submit(forget, deadline).await?;
    // A forgotten record refuses claims for this long, until no stale replica can replay it.
    tokio::time::sleep(FORGET_WAIT.to_std()).await;
    Err(ReviewError::ServeAgain)
}

/// Whether `stored` holds a router's response to a path other than `sent`, the path of the retry.
fn is_misrouted(
    claim: &Claim,
    stored: &Generation,
    operation: &OperationSettings,
    sent: &str,
) -> bool {
    // A response that an operator supplied, or that has been revised, is not a router's.
    let State::Done { revisions, by_operator: false, .. } = &stored.state else { return false };
    let [first] = &revisions[..] else { return false };
    let header = |name: &str| first.response.headers.iter().find(|it| it.name == name);
    let is_shadow = claim.name == claim.name.clone().observed();
    if let Some(mark) = header(SHADOW_MARK).filter(|_| is_shadow) {
        // Feature version 9 marked the response to a listed path with the digest of the path's
        // outline, which all its variants share. Such a response stays valid for every variant.
        return ![digest(sent), digest(&variant::outline(sent))].contains(&mark.value);
    }
    let details = match stored.recorded_attempts().last() {
        Some(attempt) => Details::of_attempt(&claim.name, attempt),
        None => Details::of(&claim.name, stored),
    };
    // A record without an upstream key comes from a worker, and no router is involved there.
    let path = details.path.filter(|_| details.upstream_key.is_some() && !details.has_path(sent));
    // The outcome header marks a response that came from a handler.
    let Some(path) = path.filter(|_| header(OUTCOME.as_str()).is_none()) else { return false };
    let status = first.response.status;
    // A router's redirect leads to a variant of the same path. `path_hash` is equal for variants.
    if status == 301 {
        let location = header("location").and_then(|it| router::redirected_path(&it.value));
        return location.is_some_and(|it| [path, sent].map(router::path_hash).contains(&it));
    }

    is_router_rejection(operation, path, status, |path, trusts_stock_page| {
        router::is_stored_rejection(&first.response, path, trusts_stock_page)
    })
}
