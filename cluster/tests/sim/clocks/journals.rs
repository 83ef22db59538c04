//! Payments whose database has a clock of its own, and prunes its journals as soon as it may.

use std::collections::BTreeMap;

use cluster::Clock;
use protocol::journal::Journal;
use protocol::stored::StoredRequest;
use protocol::{Command, Millis, Outcome, Timestamp};

use super::*;
use crate::gateway::now;
use crate::workload::{claim, name_of};

/// The statements `create`, `take_over` and `prune`, for handlers that always finish.
#[derive(Default)]
struct Database {
    expiries: BTreeMap<[u8; 16], Timestamp>,
    charges: BTreeMap<[u8; 16], u32>,
}

impl Database {
    /// Returns how often the payment has been charged.
    fn serve(&mut self, journal: &Journal, now: Timestamp) -> u32 {
        self.expiries.retain(|_, expiry| now <= *expiry);

        let header = journal.to_string();
        let seconds = header.split("; ").find_map(|part| part.strip_prefix("retention=")).unwrap();
        let expiry = journal.since.plus(Millis::from_secs(seconds.parse().unwrap()));
        let charges = self.charges.entry(journal.key).or_default();
        if let Some(kept) = self.expiries.get_mut(&journal.key) {
            *kept = expiry.max(*kept);
        } else if now < expiry {
            self.expiries.insert(journal.key, expiry);
            *charges += 1;
        }
        *charges
    }
}

#[test]
fn payments_are_served_once_whichever_clock_is_right() {
    // The database agrees with the nodes' wall clocks after an outage, and otherwise not.
    let errors = [(8 * DAY_MS, 8 * DAY_MS), (8 * DAY_MS, 0), (-8 * DAY_MS, 0)];
    let steps = [Step::Reboot, Step::Accepted];
    let cases = steps.into_iter().flat_map(|step| errors.map(|errors| (step, errors)));
    for (seed, (step, (error_ms, database_ms))) in (1..).zip(cases) {
        println!("seed {seed}: {step:?} by {error_ms} ms, the database by {database_ms} ms");
        on_simulated_time(pay(seed, step, error_ms, database_ms));
    }
}

/// No response is ever stored, so only the journal keeps a retry from charging again.
async fn pay(seed: u64, step: Step, error_ms: i64, database_ms: i64) {
    let mut random = generator(seed, 1);
    let world = World::of(FIRST, History::begin(), &mut generator(seed, 0));
    world.start_all().await;
    world.ready(FIRST, TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(2)).await;

    let clock = world.host(0).lock().await.clock().beside(0);
    let mut database = Database::default();
    let mut expect_one_charge = async |keys: &[&str]| {
        for key in keys {
            let journal = attempt(&world, key, random.random()).await;
            assert_eq!(database.serve(&journal, clock.wall()), 1, "{key}");
        }
    };
    expect_one_charge(&["before", "abandoned"]).await;

    inject(&world, step, error_ms).await;
    clock.jump_to(database_ms);
    world.ready(FIRST, TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    expect_one_charge(&["before", "during", "during"]).await;
    expect_stored(&world, "abandoned").await;

    // Wrong clocks are corrected, and right ones are accepted.
    set_clocks(&world, database_ms).await;
    sleep(Duration::from_secs(2)).await;
    let (machine, client) = world.process(0).unwrap();
    let accepted = machine.spawn(async move { client.accept_clock_step().await }).await.unwrap();
    assert!(matches!(accepted, Ok(_) | Err(cluster::AcceptError::NoStep)), "{accepted:?}");
    sleep(Duration::from_secs(2)).await;
    expect_one_charge(&["before", "during", "after"]).await;
    expect_stored(&world, "abandoned").await;

    // A further outage outlasts every journal.
    inject(&world, Step::Reboot, 100 * DAY_MS).await;
    clock.jump_to(100 * DAY_MS);
    expect_one_charge(&["before", "during", "after", "last"]).await;
}

fn payment(key: &str) -> Name {
    Name { tenant: "acme", key: format!("takeover-resumed-{key}") }
}

/// Claims a payment until it is granted.
async fn attempt(world: &World, key: &str, holder: u128) -> Journal {
    for _ in 0..200 {
        let (machine, process) = world.process(0).unwrap();
        let name = payment(key);
        let outcome = machine.spawn(async move {
            let mut claim = claim(&process, &name, 0, holder).ok()?;
            let stored =
                StoredRequest { resume_for: Millis::from_secs(3600), ..Default::default() };
            claim.journal.as_mut()?.request = Some(stored);
            let deadline = now() + Duration::from_secs(2);
            Some(process.submit(Command::Claim(claim), deadline).await.ok()?.outcome)
        });
        if let Some(Outcome::Granted { journal, .. }) = outcome.await.unwrap() {
            return *journal.unwrap();
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("{key} was not granted");
}

async fn expect_stored(world: &World, key: &str) {
    let (machine, process) = world.process(0).unwrap();
    let name = name_of(&payment(key));
    let read = async move { process.read(&name, now() + TIMEOUT).await };
    let found = machine.spawn(read).await.unwrap().unwrap();
    let record = found.record.unwrap();
    assert!(record.generation().unwrap().is_scheduled(found.basis.time), "{record:?}");
}
