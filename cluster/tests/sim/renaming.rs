//! If the coordinator of a rename dies, claims are blocked until the rename is rolled back.

use std::time::Duration;

use cluster::Client;
use cluster::meta::{Change, PolicyDocument};
use cluster::testing::simulation::Machine;
use tokio::time::{Instant, sleep};

use super::history::History;
use super::run::on_simulated_time;
use super::world::{FIRST, World, generator};

/// The coordinator timeout plus a few round trips.
const TAKEN_BACK_MAX: Duration = Duration::from_secs(7);

#[test]
fn rename_is_cancelled_soon_after_its_driver_dies_and_no_sooner() {
    for seed in 1..=5 {
        on_simulated_time(driven(seed));
    }
}

async fn driven(seed: u64) {
    let world = World::new(History::begin(), &mut generator(seed, 0));
    world.start_all().await;
    world.ready(FIRST, Duration::from_secs(20)).await.unwrap();
    let (machine, client) = world.process(seed as usize % FIRST).unwrap();
    let goes_on = || client.meta().borrow().renaming.is_some();

    begin(&machine, &client).await;
    let driver = client.clone();
    let driving = machine.spawn(async move { driver.drive().await });
    sleep(Duration::from_secs(60)).await;
    assert!(goes_on(), "seed {seed}: it was taken back from whoever drives it");
    driving.abort();
    let died = Instant::now();
    while goes_on() {
        sleep(Duration::from_millis(50)).await;
        assert!(
            died.elapsed() <= TAKEN_BACK_MAX,
            "seed {seed}: it goes on though nobody drives it"
        );
    }
    // The coordinator dies before its first heartbeat.
    begin(&machine, &client).await;
    sleep(TAKEN_BACK_MAX).await;
    assert!(!goes_on(), "seed {seed}");
    world.ready(FIRST, Duration::ZERO).await.unwrap();
}

/// Starts a policy change that renames records.
async fn begin(machine: &Machine, client: &Client) {
    let client = client.clone();
    let begun = machine.spawn(async move {
        let version = client.meta().borrow().version;
        let until = super::gateway::now() + Duration::from_secs(2);
        client.change(version, Change::Rename(PolicyDocument::default()), until).await
    });
    assert!(matches!(begun.await, Ok(Ok(Ok(_)))));
}
