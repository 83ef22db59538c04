//! Keeps the error pages of unverified callers from filling a disk.
//!
//! An API refuses a stranger with a `401`, which is not stored. But its router answers first, so
//! anyone can have a `404` or a `405` stored, often with a large page. Releasing such a key would
//! be unsafe, because a handler may send those statuses after an effect. While storage is short,
//! the page is therefore stored as if it were too large.
//!
//! An empty body would not do instead. It would contradict the stored headers, and an empty `405`
//! counts as a router's, which frees its key for another spelling of the path.
//!
//! A page that quotes its path frees the key in that way too, so its verdict is stored without it.

use protocol::RecordName;
use protocol::response::{StoredBody, StoredResponse};

use super::metrics;
use super::store_policy::summary;
use crate::protocols::effect::router;
use crate::store::Store;

/// A body up to this size stays, because it takes about as much as the rest of its record. That
/// covers a handler's short refusal, and the stock pages of routers.
const KEPT_BYTES_MAX: usize = 512;

/// Removes the page from the response to an unverified caller, unless `store` can spare its room.
pub(super) fn fit(response: &mut StoredResponse, store: &Store, name: &RecordName) {
    if let Some(page) = page(response)
        && !keeps(page, store, name)
    {
        *response = without_page(response, page);
    }
}

/// Like [`fit`], but also returns the form that it did not choose, if there was a choice.
pub(crate) fn fit_with_alternative(
    response: &mut StoredResponse,
    store: &Store,
    name: &RecordName,
) -> Option<StoredResponse> {
    let page = page(response)?;
    let mut other = without_page(response, page);
    if !keeps(page, store, name) {
        std::mem::swap(response, &mut other);
    }
    Some(other)
}

/// The body of `response`, if it is one that may be left out.
fn page(response: &StoredResponse) -> Option<&[u8]> {
    let StoredBody::Whole(body) = &response.body else { return None };
    (matches!(response.status, 404 | 405) && body.len() > KEPT_BYTES_MAX).then_some(body)
}

fn without_page(response: &StoredResponse, page: &[u8]) -> StoredResponse {
    let headers = response.headers.iter().cloned().chain(router::verdict(response)).collect();
    StoredResponse { status: response.status, headers, body: summary(page) }
}

fn keeps(page: &[u8], store: &Store, name: &RecordName) -> bool {
    let has_room = store.take_spare_storage(name, page.len() as u64);
    if !has_room {
        metrics::omitted_page();
    }
    has_room
}
