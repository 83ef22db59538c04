//! Tells the client of an indeterminate key when that key expires.

use std::time::{Duration, Instant};

use protocol::{Record, RecordName, Timestamp};
use tokio::time::timeout;

use crate::problem::Problem;
use crate::store::Store;

/// Allows for two global round trips.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Adds the expiry of the record `name`, if it has one, to an `outcome-indeterminate`. The active
/// policy cannot tell, because a record keeps the rule that it began with.
pub(crate) async fn with_expiry(problem: Problem, store: &Store, name: &RecordName) -> Problem {
    let problem = problem.about(&store.log_id(name));
    let read = Box::pin(store.read(name, Instant::now() + READ_TIMEOUT));
    let Ok(Ok(found)) = timeout(READ_TIMEOUT, read).await else {
        return problem.with_detail(
            "the request may or may not have been executed; it will not run again until its key \
             is resolved, or expires if the policy allows that",
        );
    };
    let now = found.basis.time;
    let Some(end) = found.record.and_then(|record| expires_at(&record, now)) else {
        return problem;
    };

    let left = end.since(now);
    let rounded = humantime::format_duration(Duration::from_secs(left.to_std().as_secs()));
    let detail = format!(
        "the request may or may not have been executed; its key expires in {rounded}, and a retry \
         would then execute it again, so look up its outcome instead"
    );
    problem.with_detail(&detail).member("expires_in_ms", left.get())
}

fn expires_at(record: &Record, now: Timestamp) -> Option<Timestamp> {
    // The leader may not have recorded the end of the lease yet.
    let since = record.indeterminate_since().unwrap_or(now);
    record.generation()?.blocked_until(since)
}
