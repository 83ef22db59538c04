//! The certificates of a process that expire soon, as values in its report and lines in its log.

use std::time::Duration;

use cluster::stats::Values;
use protocol::{Millis, Timestamp};

use crate::net::tls::expiry;

/// Followed by a file. The value is the Unix time at which its first certificate expires.
pub(crate) const EXPIRES: &str = "certificate:";

/// The certificates of a new cluster all expire on one day, which would stop every node at once.
const NOTICE: Duration = Duration::from_secs(30 * 86_400);

const LOG_INTERVAL: Millis = Millis::from_secs(86_400);

/// The files in use whose certificates expire within the notice, or have expired.
pub(super) fn expiring(now: Timestamp) -> Values {
    let horizon = Duration::from_millis(now.as_millis()) + NOTICE;
    let files = expiry::of_files_in_use().into_iter().filter(|(_, expires)| *expires < horizon);
    files
        .map(|(file, expires)| (format!("{EXPIRES}{}", file.display()), expires.as_secs()))
        .collect()
}

/// Warns of expiring certificates once a day.
#[derive(Default)]
pub(super) struct Reminder {
    logged_at: Option<Timestamp>,
}

impl Reminder {
    pub(super) fn remind(&mut self, expiring: &Values, now: Timestamp) {
        if expiring.is_empty() || self.logged_at.is_some_and(|at| now.since(at) < LOG_INTERVAL) {
            return;
        }
        self.logged_at = Some(now);

        for (name, expires) in expiring {
            let file = name.strip_prefix(EXPIRES);
            let days_left = expires.saturating_sub(now.as_millis() / 1000) / 86_400;
            tracing::warn!(
                file,
                days_left,
                "a certificate expires soon or has expired; renew it \
                 (docs/operations/security.md#expiry)"
            );
        }
    }
}
