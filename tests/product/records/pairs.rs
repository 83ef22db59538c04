//! Runs the table of request pairs in `tests/pairs`, whose README explains a row.
//!
//! | Module | Job |
//! |---|---|
//! | `table`, `request`, `placeholders` | Read the rows |
//! | `node`, `api` | Run a policy in front of an API that answers as a row says |
//! | `entry_point` | Sends one request through the gateway, middleware or shadow mode |
//! | `play`, `explain` | Take a row through an entry point |
//! | `answer` | Compares an answer with the expected one |
//! | `changelog` | Decides which rows may differ in the previous release |
//!
//! The rows of one policy share a node. They take turns, because the API and the counters of shadow
//! mode could not tell them apart without a header that would itself be a part of the request.

mod answer;
mod api;
mod changelog;
mod entry_point;
mod explain;
mod node;
mod placeholders;
mod play;
mod request;
mod table;

use std::collections::BTreeMap;
use std::env::var_os;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};

use self::entry_point::EntryPoint;
use self::table::Row;
use crate::support::run_within;

/// Enough to keep two cores busy while some nodes wait for their start or their disk.
const BATCHES_AT_ONCE: usize = 5;

/// A row that an entry point has not answered as expected.
struct Failure<'a> {
    row: &'a Row,
    entry_point: EntryPoint,
    reason: String,
}

/// A row, and one of the entry points that apply to it.
type Case<'a> = (&'a Row, EntryPoint);

/// Groups the cases that can share a node, with the longest batch first.
fn batches(rows: &[Row]) -> Vec<Vec<Case<'_>>> {
    let mut batches = BTreeMap::<_, Vec<Case<'_>>>::new();
    for row in rows {
        for entry_point in EntryPoint::ALL.into_iter().filter(|it| it.applies_to(row)) {
            let is_enforcing = matches!(entry_point, EntryPoint::Gateway | EntryPoint::Middleware);
            let kind = if is_enforcing { EntryPoint::Gateway } else { entry_point };
            let batch = (kind, &row.policy, &row.policy_between, row.abandon_old_names);
            batches.entry(batch).or_default().push((row, entry_point));
        }
    }
    let mut batches = Vec::from_iter(batches.into_values());
    batches.sort_by_key(|batch| std::cmp::Reverse(batch.len()));
    batches
}

/// A panic, such as that over a refused policy, fails every case of its batch.
async fn run_batch<'a>(binary: &Path, batch: &[Case<'a>]) -> Vec<Failure<'a>> {
    let results = async {
        match batch[0].1 {
            EntryPoint::Explain => explain::check_all(binary, batch).await,
            _ => play::play_all(binary, batch).await,
        }
    };
    let results = AssertUnwindSafe(results).catch_unwind().await.unwrap_or_else(|_| {
        vec![Err("the rows of its policy could not be run; see above".to_owned()); batch.len()]
    });
    let failures = batch.iter().zip(results).filter_map(|(&(row, entry_point), result)| {
        result.err().map(|reason| Failure { row, entry_point, reason })
    });
    failures.collect()
}

async fn run_rows<'a>(binary: &Path, rows: &'a [Row]) -> Vec<Failure<'a>> {
    let batches = batches(rows);
    let runs = stream::iter(&batches).map(|batch| run_batch(binary, batch));
    let mut failures = runs.buffer_unordered(BATCHES_AT_ONCE).concat().await;
    failures.sort_by_key(|it| (&it.row.name, it.entry_point));
    failures
}

fn print_counts(rows: &[Row]) {
    let mut files = BTreeMap::<_, Vec<&Row>>::new();
    for row in rows {
        files.entry(row.name.split(':').next().unwrap()).or_default().push(row);
    }
    for (file, rows) in files {
        let counts = EntryPoint::ALL.map(|entry_point| {
            let count = rows.iter().filter(|row| entry_point.applies_to(row)).count();
            format!("{count} by {entry_point}")
        });
        println!("{file}: {} rows, {}", rows.len(), counts.join(", "));
    }
}

#[test]
fn every_pair_gets_its_answer_at_every_entry_point() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut rows = table::read(&root.join("tests/pairs"));
    let wanted = var_os("PAIRS").unwrap_or_default().into_string().unwrap();
    rows.retain(|row| row.name.contains(&wanted));
    assert!(!rows.is_empty(), "no row has {wanted:?} in its name");
    print_counts(&rows);

    let previous = var_os("PAIRS_PREVIOUS_BINARY").map(PathBuf::from);
    let binary = previous.as_deref().unwrap_or(env!("CARGO_BIN_EXE_oncegate").as_ref());
    run_within(Duration::from_secs(900), async {
        let failures = run_rows(binary, &rows).await;
        let complaints = match previous {
            Some(_) => changelog::unexplained(&root.join("CHANGELOG.md"), &rows, &failures),
            None => failures.iter().map(Failure::to_string).collect(),
        };
        assert!(complaints.is_empty(), "{} failures:\n{}", complaints.len(), complaints.join("\n"));
    });
}

impl std::fmt::Display for Failure<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n    {}: {}", self.row.name, self.entry_point, self.reason)
    }
}
