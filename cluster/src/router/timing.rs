//! Deadline arithmetic shared by the parts of the router.

use std::time::{Duration, Instant};

use crate::clock;
use crate::error::SubmitError;

/// The cap on a forwarded request's timeout.
pub(super) const FORWARD_TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) fn deadline_after(timeout_ms: u64) -> Instant {
    clock::now() + Duration::from_millis(timeout_ms).min(FORWARD_TIMEOUT_MAX)
}

pub(crate) fn time_left(deadline: Instant) -> Result<Duration, SubmitError> {
    let time_left = deadline.saturating_duration_since(clock::now());
    if time_left.is_zero() { Err(SubmitError::Expired) } else { Ok(time_left) }
}
