//! W2 and W5: end-to-end gateway requests with concurrent and late retries, against an upstream
//! that is slow, fails, hangs and resets connections.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Worker, Workload};
use crate::generator::{how, one_of};
use crate::operation::{Behavior, Name, Verb};
use crate::policy::{SHORT_LIVED_TENANT, TENANTS};

pub(super) async fn step(worker: &mut Worker<'_>, random: &mut StdRng) {
    let keys = &worker.load.gateway_keys;
    let old = if random.random_bool(0.1) { keys.old(random) } else { None };
    let guest = if random.random_bool(0.1) { worker.guest() } else { None };
    let mut name = match old {
        Some(old) => old,
        None => keys.draw(random, |random, key| Name {
            tenant: guest.unwrap_or_else(|| one_of(random, &TENANTS)),
            account: String::new(),
            // One key in eight allows takeover.
            operation: if random.random_bool(0.125) { "again" } else { "orders" }.to_owned(),
            key,
        }),
    };
    let variant = u32::from(random.random_bool(0.05));
    let mut how = how(random);
    if worker.load.workload == Workload::Members && name.tenant == SHORT_LIVED_TENANT {
        // An indeterminate record would keep the tenant's former shards forever.
        (name.operation, how) = ("short".to_owned(), Behavior::After(0));
    }
    let verb = Verb::Post { variant, how };
    worker.call(worker.random_target(random), &name, verb, "").await;
}
