//! Tells a prompt response from one that a timeout layer may have sent.
//!
//! Such a layer answers 503 while its handler goes on. Only the delay distinguishes that from the
//! 503 of maintenance or load shedding, which comes before any work.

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
