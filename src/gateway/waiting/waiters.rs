//! Bounds the duplicates that wait in this process. Those of one key share one polling loop.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use protocol::RecordName;

/// A client that needs more is retrying in a loop.
const PER_KEY_MAX: usize = 16;

/// Also bounds the reads that a tenant's waiters cause.
const PER_TENANT_MAX: usize = 256;

const TOTAL_MAX: usize = 1024;

type Finished = Shared<BoxFuture<'static, ()>>;

/// The waiters of a process. Clones share them.
#[derive(Clone, Default)]
pub(in crate::gateway) struct Waiters(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    keys: HashMap<RecordName, (usize, Finished)>,
    tenants: HashMap<Arc<str>, usize>,
    total: usize,
}

/// Counts toward the bounds until it is dropped.
pub(super) struct Waiter {
    waiters: Waiters,
    tenant: Arc<str>,
    name: RecordName,
    finished: Finished,
}

impl Waiters {
    /// Adds a waiter, unless a bound is reached. `finished` is used if the key has no waiters yet.
    pub(super) fn join(
        &self,
        tenant: &Arc<str>,
        name: RecordName,
        finished: impl Future<Output = ()> + Send + 'static,
    ) -> Option<Waiter> {
        let mut counts = self.0.lock().expect("no holder panics");
        let (count, shared) = counts.keys.get(&name).cloned().unzip();
        if count >= Some(PER_KEY_MAX)
            || counts.tenants.get(tenant) >= Some(&PER_TENANT_MAX)
            || counts.total >= TOTAL_MAX
        {
            return None;
        }
        // A loop that has ended was about an earlier execution.
        let shared = shared.filter(|it| it.peek().is_none());
        let finished = shared.unwrap_or_else(|| finished.boxed().shared());
        counts.keys.insert(name.clone(), (count.unwrap_or(0) + 1, finished.clone()));
        *counts.tenants.entry(Arc::clone(tenant)).or_default() += 1;
        counts.total += 1;
        Some(Waiter { waiters: self.clone(), tenant: Arc::clone(tenant), name, finished })
    }

    #[cfg(test)]
    pub(in crate::gateway) fn count(&self) -> usize {
        self.0.lock().expect("no holder panics").total
    }
}

impl Waiter {
    /// Waits until the key is no longer in progress.
    pub(super) async fn finished(&self) {
        self.finished.clone().await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut counts = self.waiters.0.lock().expect("no holder panics");
        counts.total -= 1;
        match counts.tenants.get_mut(&self.tenant) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.tenants.remove(&self.tenant)),
        }
        match counts.keys.get_mut(&self.name) {
            Some((count @ 2.., _)) => *count -= 1,
            _ => drop(counts.keys.remove(&self.name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn name(text: &str) -> RecordName {
        RecordName::from_bytes(text.into())
    }

    #[test]
    fn waiters_are_bounded_per_key_per_tenant_and_in_total() {
        let (waiters, mut held) = (Waiters::default(), Vec::new());
        let mut admitted = |tenant: &str, keys: usize| {
            let names = (0..2 * TOTAL_MAX).map(|n| name(&format!("{tenant}{}", n % keys)));
            let before = held.len();
            held.extend(names.filter_map(|name| waiters.join(&tenant.into(), name, pending())));
            held.len() - before
        };
        assert_eq!(admitted("a", 1), PER_KEY_MAX);
        assert_eq!(["b", "c", "d"].map(|tenant| admitted(tenant, 1000)), [PER_TENANT_MAX; 3]);
        assert_eq!(admitted("e", 1000), PER_TENANT_MAX - PER_KEY_MAX);
        drop(held);
        let counts = waiters.0.lock().unwrap();
        assert_eq!((counts.keys.len(), counts.tenants.len(), counts.total), (0, 0, 0));
    }

    #[test]
    fn waiters_of_a_key_share_a_loop_until_it_ends() {
        let (waiters, tenant) = (Waiters::default(), Arc::from("a"));
        let _first = waiters.join(&tenant, name("k"), ready(())).unwrap();
        let ends =
            || waiters.join(&tenant, name("k"), pending()).unwrap().finished().now_or_never();
        assert_eq!([ends(), ends()], [Some(()), None]);
    }
}
