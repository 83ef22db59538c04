//! Tells a prompt refusal from one that may follow a handler's work.
//!
//! A timeout layer answers 503 while its handler goes on. Only the delay distinguishes that from
//! the 503 of maintenance or load shedding, which comes before any work. The same holds for the 401
//! of a provider that a handler calls after its charge, and the API's own 401.

use std::time::Duration;

use http::response;

/// A second, less a margin: the timer of a one-second timeout may start before the request's last
/// byte, and may fire a little early.
const LATE: Duration = Duration::from_millis(980);

/// The extension of a late response's head.
#[derive(Clone, Copy)]
struct Late;

/// Notes that the response's status came `delay` after the request's last byte.
pub(crate) fn note_delay(head: &mut response::Parts, delay: Duration) {
    if delay >= LATE {
        head.extensions.insert(Late);
    }
}

pub(super) fn is_late(head: &response::Parts) -> bool {
    head.extensions.get::<Late>().is_some()
}
