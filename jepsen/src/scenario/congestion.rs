//! The links between three distant regions lose packets, or are too narrow for the load, for 30 s.
//!
//! The cluster may slow down, but must not collapse. Once it has had 15 s to adapt, it serves what
//! the links allow and refuses the rest before it runs. No key may be left for an operator.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::driver::Driver;
use super::held_links::{self, HOLD, NODES, ROUND_TRIPS, pay};
use crate::forwarder::{Forwarder, Impairment};
use crate::history::EventKind;
use crate::operation::{Behavior, Name};

pub(super) const RESPONSE_BYTES: usize = 20_000;

/// The regions take turns, and together request 400 kB of responses a second.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(50);

const ADAPTATION: Duration = Duration::from_secs(15);
const RECOVERY: Duration = Duration::from_secs(10);

/// What happens to every link, and the service that must remain.
pub(super) struct Congestion {
    impairment: Impairment,
    served_percent_min: usize,
}

/// BBR carries the load despite this loss, but CUBIC does not.
pub(super) const LOSSY: Congestion = Congestion {
    impairment: Impairment { loss: 0.01, bytes_per_second: None },
    served_percent_min: 95,
};

/// A link carries half of the load. This looks for a collapse, and the benchmarks measure the rest.
pub(super) const FULL: Congestion = Congestion {
    impairment: Impairment { loss: 0.0, bytes_per_second: Some(200_000) },
    served_percent_min: 25,
};

struct Payment {
    key: Name,
    arrival: Duration,
    is_served: bool,
}

/// Slow responses are allowed here, so the gateway waits almost as long as the clients do.
pub(super) fn policy(common: &str) -> String {
    held_links::policy(common)
        .replace("answer_within = \"4s\"", "answer_within = \"7s\"")
        .replace("max_execution = \"5s\"", "max_execution = \"7s\"")
}

pub(super) async fn run(driver: &mut Driver, congestion: &Congestion) -> Result<(), String> {
    driver.wait_upgraded().await?;
    let payments = hold(driver, congestion.impairment).await.map_err(|error| error.to_string())?;
    check_availability(driver, congestion, &payments)?;
    check_recovery(driver, &payments).await?;

    // The final reads are many, and would take long between distant regions.
    driver.forwarder = None;
    driver.heal_and_verify().await
}

/// Puts the regions apart, and impairs every link between them.
pub(super) async fn set_links(forwarder: &mut Forwarder, impairment: Impairment) -> io::Result<()> {
    for (one, other, millis) in ROUND_TRIPS {
        forwarder.set([one, other], Duration::from_millis(millis), impairment).await?;
    }
    Ok(())
}

/// Runs clients under the fault, and then heals the links.
async fn hold(driver: &mut Driver, impairment: Impairment) -> io::Result<Vec<Payment>> {
    let mut forwarder = driver.forwarder.take().ok_or(io::ErrorKind::NotConnected)?;
    let carried_before = forwarder.carried().await?;
    set_links(&mut forwarder, impairment).await?;
    driver.injected(format!("{impairment:?} on every link"));

    let arrivals = (0..).map(|number| ARRIVAL_INTERVAL * number).take_while(|at| *at < HOLD);
    let clients = arrivals.zip(NODES.into_iter().cycle()).map(async |(arrival, node)| {
        sleep(arrival).await;
        let (key, answer) = pay(driver, node).await;
        Payment { key, arrival, is_served: answer.has_outcome() }
    });
    let payments = join_all(clients).await;

    let served = payments.iter().filter(|payment| payment.is_served).count();
    if forwarder.carried().await? - carried_before < served * RESPONSE_BYTES {
        return Err(io::Error::other("the responses did not load the impaired links"));
    }

    set_links(&mut forwarder, Impairment::default()).await?;
    driver.forwarder = Some(forwarder);
    Ok(payments)
}

fn check_availability(
    driver: &Driver,
    congestion: &Congestion,
    payments: &[Payment],
) -> Result<(), String> {
    let adapted = || payments.iter().filter(|payment| payment.arrival >= ADAPTATION);
    let clients = adapted().count();
    let served = adapted().filter(|payment| payment.is_served).count();
    if served * 100 < clients * congestion.served_percent_min {
        let problem = format!("only {served} of {clients} clients were served");
        driver.record(EventKind::Amiss(format!("{problem} after {ADAPTATION:?} of the fault")));
    }

    let charged = charged_and_failed(driver, adapted())?.len();
    if charged > 0 {
        let problem = format!("{charged} requests executed and then failed");
        driver.record(EventKind::Amiss(format!("{problem} after {ADAPTATION:?} of the fault")));
    }
    Ok(())
}

/// No gateway has died, so every request that executed must soon have its response.
async fn check_recovery(driver: &Driver, payments: &[Payment]) -> Result<(), String> {
    let owed = charged_and_failed(driver, payments.iter())?;
    if owed.is_empty() {
        return Ok(());
    }

    sleep(RECOVERY).await;
    let retries = driver.post(&NODES, &owed, Behavior::After(0)).await;
    let missing = retries.iter().filter(|retry| !retry.has_outcome()).count();
    if missing > 0 {
        let problem = format!("{missing} executed requests have no response");
        driver.record(EventKind::Amiss(format!("{problem} {RECOVERY:?} after the fault")));
    }
    Ok(())
}

fn charged_and_failed<'a>(
    driver: &Driver,
    payments: impl Iterator<Item = &'a Payment>,
) -> Result<Vec<Name>, String> {
    let case = driver.case()?;
    let executed = case.executed();
    let failed = payments.filter(|payment| !payment.is_served).map(|payment| &payment.key);
    Ok(failed.filter(|key| executed.contains_key(key)).cloned().collect())
}
