//! Tells a worker which other operation has its key.
//!
//! With `scope = "account"`, the jobs `mail` and `ship` cannot both use the key `order-1`. That is
//! the policy's choice rather than the producer's bug, so the error names the setting.

use std::time::{Duration, Instant};

use protocol::{Record, RecordName};
use tokio::time::timeout;

use crate::problem::Problem;
use crate::request::details::truncated;
use crate::store::Store;

/// The name only improves the message, so the worker does not wait long for it.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

const NAME_BYTES_MAX: usize = 200;

/// The `operation-mismatch` problem, with the operation of the record `name` and the cure.
pub(crate) async fn explain(store: &Store, name: &RecordName) -> Problem {
    let read = Box::pin(store.read(name, Instant::now() + READ_TIMEOUT));
    let record = timeout(READ_TIMEOUT, read).await.ok().and_then(|found| found.ok()?.record);
    let other = record.as_ref().and_then(|record| match record {
        Record::Live(generation) => generation.operation.as_deref(),
        Record::Tombstone(_) => None,
    });

    let subject = match other {
        Some(other) => format!("the operation {:?}", truncated(other, NAME_BYTES_MAX)),
        None => "another operation".to_owned(),
    };
    let problem = Problem::other_operation().with_detail(&format!(
        "this key was already used for {subject}, and this work was not executed; with scope = \
         \"account\", operations share their keys, so give these two scope = \"route\" in the \
         policy (docs/guides/workers.md#one-key-for-several-jobs)"
    ));
    match other {
        Some(other) => problem.member("other_operation", other),
        None => problem,
    }
}
