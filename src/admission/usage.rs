//! How much of each resource this process uses, and who holds most of it.
//!
//! Nothing is recorded on a request's path. The resources are read when somebody asks.

use std::cmp::Reverse;
use std::sync::{Mutex, MutexGuard};

/// How many routes, and how many tenants, are named for each resource.
const HOLDINGS_MAX: usize = 3;

type Source = Box<dyn Fn() -> Vec<Usage> + Send>;

/// Like the metrics recorder, this belongs to the whole process.
static SOURCES: Mutex<Vec<Source>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) resource: &'static str,
    pub(crate) used: u64,
    pub(crate) limit: u64,
    pub(crate) holdings: Vec<Holding>,
}

/// What a tenant, or one of its routes, holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Holding {
    pub(crate) tenant: String,
    /// `None` for the tenant as a whole.
    pub(crate) operation: Option<String>,
    pub(crate) amount: u64,
}

impl Usage {
    pub(crate) fn new(resource: &'static str, used: u64, limit: u64) -> Self {
        Self { resource, used, limit, holdings: Vec::new() }
    }

    /// Adds the largest of `holdings`.
    pub(crate) fn held_by(mut self, holdings: impl Iterator<Item = Holding>) -> Self {
        let (routes, tenants): (Vec<_>, _) = holdings.partition(|each| each.operation.is_some());
        for mut kind in [routes, tenants] {
            kind.sort_by_key(|holding| Reverse(holding.amount));
            self.holdings.extend(kind.into_iter().take(HOLDINGS_MAX));
        }
        self
    }
}

/// Shows these resources for as long as the process runs.
pub(crate) fn publish(source: impl Fn() -> Vec<Usage> + Send + 'static) {
    sources().push(Box::new(source));
}

/// Reads every published resource.
pub(crate) fn current() -> Vec<Usage> {
    sources().iter().flat_map(|source| source()).collect()
}

fn sources() -> MutexGuard<'static, Vec<Source>> {
    SOURCES.lock().expect("no holder panics")
}
