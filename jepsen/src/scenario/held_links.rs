//! The links between three distant regions are broken, flapping, slow or narrow for 30 s.
//!
//! That outlasts elections, leases and the retries of a client. These scenarios therefore check
//! availability: a client whose region reaches a majority must succeed.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::driver::{Driver, wait_for};
use crate::cluster::shard_status;
use crate::history::EventKind;
use crate::layout::region;
use crate::operation::{Answer, Behavior, Name};
use crate::proxy::{LinkConditions, Links};

pub(super) const NODES: [u8; 3] = [1, 2, 3];

/// The pairs of nodes, with their round trips in milliseconds.
pub(super) const ROUND_TRIPS: [(u8, u8, u64); 3] = [(1, 2, 80), (1, 3, 120), (2, 3, 200)];

/// Clients begin before the fault, so that it finds requests in flight.
const LEAD_IN: Duration = Duration::from_secs(1);
pub(super) const HOLD: Duration = Duration::from_secs(30);

/// Each region has a new client this often.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(500);
const HANDLER: Behavior = Behavior::After(500);

/// The longest pauses of Stripe's libraries before their two retries.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(1)];

const CUT: Duration = Duration::from_secs(3);
const BETWEEN_CUTS: Duration = Duration::from_secs(9);
const SLOW_ROUND_TRIP_MS: u64 = 600;
const NARROW_BYTES_PER_SECOND: u32 = 16_000;

/// What happens to the links of the node that leads the first shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkFault {
    /// One link is cut, and both of its ends reach the third region.
    Bridge,
    /// Both links are cut for 3 s in every 12.
    Flapping,
    /// Both links have a round trip of 600 ms.
    Slow,
    /// One link carries 128 kbit/s.
    Narrow,
}

/// Availability across regions needs a lease that outlasts an election.
pub(super) fn policy(common: &str) -> String {
    let longer = common.replace("lease = \"2s\"", "lease = \"5s\"");
    longer.replace("max_execution = \"4s\"", "max_execution = \"5s\"")
}

pub(super) async fn run(driver: &mut Driver, fault: LinkFault) -> Result<(), String> {
    let links = driver.cluster.links.clone();
    restore_distances(&links);
    driver.wait_upgraded().await?;
    driver.write().await?;

    let leader = async || {
        let status = driver.cluster.status(1).await?;
        u8::try_from(shard_status(&status, 0)["leader"].as_u64()?).ok()
    };
    let victim = wait_for("the first shard's leader", leader).await?;
    let others = Vec::from_iter(driver.roles().into_iter().filter(|node| *node != victim));
    let served = if fault == LinkFault::Flapping { &others[..] } else { &NODES[..] };

    let hold = async {
        sleep(LEAD_IN).await;
        driver.injected(format!("{fault:?} from node {victim} towards {others:?}"));
        hold(&links, fault, victim, &others).await;
    };
    tokio::join!(hold, join_all(NODES.map(|node| serve(driver, node, served.contains(&node)))));

    links.narrow(victim, others[0], None);
    links.set_all(LinkConditions::default());
    driver.heal_and_verify().await
}

/// Applies the fault for [`HOLD`]. Only a flapping link is whole afterwards.
async fn hold(links: &Links, fault: LinkFault, victim: u8, others: &[u8]) {
    let end = Instant::now() + HOLD;
    match fault {
        LinkFault::Bridge => links.cut_between(&[victim], &others[..1]),
        LinkFault::Narrow => links.narrow(victim, others[0], Some(NARROW_BYTES_PER_SECOND)),
        LinkFault::Slow => {
            for other in others {
                set_round_trip(links, victim, *other, SLOW_ROUND_TRIP_MS);
            }
        }
        LinkFault::Flapping => {
            while Instant::now() < end {
                links.cut_between(&[victim], others);
                sleep(CUT).await;
                restore_distances(links);
                tokio::time::sleep_until(end.min(Instant::now() + BETWEEN_CUTS)).await;
            }
        }
    }
    tokio::time::sleep_until(end).await;
}

fn restore_distances(links: &Links) {
    for (one, other, millis) in ROUND_TRIPS {
        set_round_trip(links, one, other, millis);
    }
}

fn set_round_trip(links: &Links, one: u8, other: u8, millis: u64) {
    let delay = Duration::from_millis(millis / 2);
    let conditions = LinkConditions { delay, ..LinkConditions::default() };
    links.set(one, other, conditions);
    links.set(other, one, conditions);
}

/// Runs the clients of one region until the fault has been held.
async fn serve(driver: &Driver, node: u8, must_succeed: bool) {
    let arrivals = (0..).map(|number| ARRIVAL_INTERVAL * number);
    let clients = arrivals.take_while(|arrival| *arrival < LEAD_IN + HOLD).map(async |arrival| {
        sleep(arrival).await;
        let (_, answer) = pay(driver, node).await;
        (arrival, answer)
    });
    let results = join_all(clients).await;

    let failures = Vec::from_iter(results.iter().filter(|(_, answer)| !answer.has_outcome()));
    if let Some((arrival, Answer { status, code, error, .. })) = failures.last()
        && must_succeed
    {
        driver.record(EventKind::Amiss(format!(
            "{} of {} clients failed in {}, which reaches a majority; the last began after \
             {arrival:?} and got {status} {code}{error}",
            failures.len(),
            results.len(),
            region(node),
        )));
    }
}

/// Sends a new key with retries, and returns it with the last response.
pub(super) async fn pay(driver: &Driver, node: u8) -> (Name, Answer) {
    let key = driver.new_keys(1);
    let attempt = async || driver.post(&[node], &key, HANDLER).await.remove(0);
    let mut answer = attempt().await;
    for pause in RETRY_PAUSES {
        if answer.has_outcome() {
            break;
        }
        sleep(pause).await;
        answer = attempt().await;
    }
    (key[0].clone(), answer)
}
