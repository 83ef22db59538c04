//! What the failing health checks of this process have got, for the status of the cluster.
//!
//! A wrong path fails like an API that is down, although requests succeed. Only the check's answer
//! tells the two apart.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster::stats::Values;

/// Followed by a service, a replica and the check's path, with spaces between. The value is the
/// status of the answer.
const ANSWERED: &str = "check:";

/// The status of each failing check, by its name in the report.
static FAILING: Mutex<Values> = Mutex::new(BTreeMap::new());

/// A health check that has got an answer other than a success.
pub(crate) struct CheckFailure<'a> {
    pub(crate) path: &'a str,
    pub(crate) status: u16,
}

/// Records the latest check of a replica. `status` is `None` if it passed, or got no answer.
pub(crate) fn note(service: &str, replica: usize, path: &str, status: Option<u16>) {
    let name = format!("{ANSWERED}{service} {replica} {path}");
    match status {
        Some(status) => failing().insert(name, status.into()),
        None => failing().remove(&name),
    };
}

/// The values to add to the process's report. Earlier releases ignore them.
pub(super) fn to_values() -> Values {
    failing().clone()
}

/// The failure of the first replica of `service` in a process's report that has one.
pub(crate) fn of_service<'a>(values: &'a Values, service: &str) -> Option<CheckFailure<'a>> {
    let prefix = format!("{ANSWERED}{service} ");
    values.iter().find_map(|(name, status)| {
        let (_replica, path) = name.strip_prefix(&prefix)?.split_once(' ')?;
        Some(CheckFailure { path, status: u16::try_from(*status).ok()? })
    })
}

fn failing() -> MutexGuard<'static, Values> {
    FAILING.lock().unwrap_or_else(PoisonError::into_inner)
}
