//! Keeps a router's answer to one spelling of a path from being replayed to another.
//!
//! A handler can send the same statuses, so such a response is stored like any other, and a retry
//! with the same spelling gets it. Only a retry with another spelling removes it.

use std::time::Instant;

use http::header::{CONTENT_ENCODING, LOCATION};
use http::response::Parts;
use protocol::internal::record::{Generation, State};
use protocol::internal::{Claim, Command, CommandOutput, Outcome, Record};
use protocol::lease::FORGET_WAIT;
use protocol::response::StoredHeader;
use sha2::{Digest, Sha256};

use super::backend::Store;
use super::claim_input::ClaimInput;
use super::details::Details;
use super::submit::CheckError;
use crate::config::{OperationSettings, spelling};
use crate::protocols::effect::OUTCOME;
use crate::protocols::effect::router::{self, Rejection};

/// The header of a [`shadow_mark`].
const SHADOW_MARK: &str = "idempotency-spelling";

/// Marks a router's answer to `path` in a shadow record, which keeps neither paths nor content.
/// The value is the digest of the path that it is replayed to.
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
            _ => is_routers_rejection(operation, path, status, |path, trusts_stock_page| {
                rejection.is_routers(path, trusts_stock_page)
            }),
        };
    is_routers.then(|| StoredHeader { name: SHADOW_MARK.to_owned(), value: digest(path) })
}

/// `is_routers` judges the page, with the arguments of [`Rejection::is_routers`].
fn is_routers_rejection(
    operation: &OperationSettings,
    path: &str,
    status: u16,
    is_routers: impl FnOnce(u32, bool) -> bool,
) -> bool {
    // The policy declares that a handler serves its routes and aliases.
    if operation.routes().any(|route| route.is_spelled_by(path)) {
        return false;
    }
    // Even a strict router may decode a path before it compares it.
    let is_misspelled = operation.route.is_some()
        && !operation.routes().any(|route| route.is_of(route.method(), path));
    // An application may serve both spellings, and its handlers send the stock 404 too.
    let trusts_stock_page = is_misspelled && status == 405;
    is_routers(router::path_hash(path), trusts_stock_page)
}

fn digest(path: &str) -> Vec<u8> {
    Sha256::digest(path)[..8].iter().flat_map(|it| format!("{it:02x}").into_bytes()).collect()
}

/// Whether `decided` replays a response that a router may have sent.
pub(crate) fn is_possible(decided: &CommandOutput) -> bool {
    matches!(&decided.outcome, Outcome::Replay(it)
        if router::may_send(it.response.status) && it.newest.is_none())
}

/// Removes the record of `claim` if it holds a router's answer to another spelling.
///
/// # Errors
///
/// [`CheckError::ServeAgain`] once the key is free. Another error if the record cannot be read or
/// removed.
pub(super) async fn discard(
    store: &Store,
    claim: &Claim,
    input: &ClaimInput,
    decided: CommandOutput,
    deadline: Instant,
) -> Result<CommandOutput, CheckError> {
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
    // An earlier attempt, or one that a backup lacks, may have reached the handler.
    let is_restored = stored.fence.epoch() < decided.basis.epoch;
    if stored.tainted || stored.has_released_request() || is_restored {
        return Ok(CommandOutput { outcome: Outcome::Indeterminate, ..decided });
    }
    let forget = Command::Forget { name: claim.name.clone(), fence: stored.fence };
    store.submit(forget, deadline).await?;
    tokio::time::sleep(FORGET_WAIT.to_std()).await;
    Err(CheckError::ServeAgain)
}

fn is_misrouted(
    claim: &Claim,
    stored: &Generation,
    operation: &OperationSettings,
    sent: &str,
) -> bool {
    let State::Done { revisions, by_operator: false, .. } = &stored.state else { return false };
    let [first] = &revisions[..] else { return false };
    let header = |name: &str| first.response.headers.iter().find(|it| it.name == name);
    let is_shadow = claim.name == claim.name.clone().observed();
    if let Some(mark) = header(SHADOW_MARK).filter(|_| is_shadow) {
        // Release 0.5.0 marked the response to a listed path with the digest of its outline.
        return ![digest(sent), digest(&spelling::outline(sent))].contains(&mark.value);
    }
    let details = match stored.recorded_attempts().last() {
        Some(attempt) => Details::of_attempt(&claim.name, attempt),
        None => Details::of(&claim.name, stored),
    };
    // A worker, which forwards no key, has no router.
    let path = details.path.filter(|_| details.upstream_key.is_some() && !details.has_path(sent));
    let Some(path) = path.filter(|_| header(OUTCOME.as_str()).is_none()) else { return false };
    let status = first.response.status;
    if status == 301 {
        let location = header("location").and_then(|it| router::redirected_path(&it.value));
        return location.is_some_and(|it| [path, sent].map(router::path_hash).contains(&it));
    }

    is_routers_rejection(operation, path, status, |path, trusts_stock_page| {
        router::is_stored_rejection(&first.response, path, trusts_stock_page)
    })
}
