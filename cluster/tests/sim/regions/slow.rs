//! Links and disks that are slow instead of dead.

use cluster::{Bottleneck, COMPLETION_TIMEOUT, ClaimError, ClaimOptions, Client};
use protocol::{Command, Millis, Outcome};

use super::*;
use crate::gateway::{now, stored};
use crate::workload::claim;

const LINK_RATE: u64 = 200_000;

/// The payments of each region.
#[derive(Clone, Copy, Debug)]
struct Demand {
    tenant: &'static str,
    per_second: u32,
    response_bytes: usize,
    api_takes: Duration,
    /// How long a caller waits for its completion before it submits it again.
    completion_wait: Duration,
}

const USUAL: Demand = Demand {
    tenant: "acme",
    per_second: 7,
    response_bytes: 20_000,
    api_takes: Duration::from_millis(50),
    completion_wait: COMPLETION_TIMEOUT,
};

#[derive(Debug)]
struct Payment {
    node: usize,
    second: u64,
    /// How long its completion took, or why its claim failed.
    result: Result<Duration, ClaimError>,
}

async fn submit_claim(
    node: &Client,
    tenant: &'static str,
    key: u64,
    attempt: u64,
) -> Result<(protocol::RecordName, Outcome), ClaimError> {
    let name = Name { tenant, key: format!("usual-{key}") };
    let mut claim = claim(node, &name, 0, attempt.into()).unwrap();
    claim.lease = Millis::from_secs(30);

    let name = claim.name.clone();
    let deadline = now() + Duration::from_millis(3500);
    let options = ClaimOptions { claimant: None, may_repeat: false };
    Ok((name, node.claim(claim, options, deadline).await?.outcome))
}

async fn pay(node: Client, key: u64, demand: Demand) -> Result<Duration, ClaimError> {
    let (name, outcome) = submit_claim(&node, demand.tenant, key, key).await?;
    let Outcome::Granted { grant, .. } = outcome else { panic!("{outcome:?}") };
    sleep(demand.api_takes).await;

    let response = stored(&"x".repeat(demand.response_bytes));
    let completion = Command::Complete { name, grant, response };
    let began = Instant::now();
    loop {
        let deadline = now() + demand.completion_wait;
        if let Ok(decided) = node.submit(completion.clone(), deadline).await {
            assert_eq!(decided.outcome, Outcome::Completed);
            return Ok(began.elapsed());
        }
        assert!(began.elapsed() < seconds(60), "the response is never stored");
        sleep(Duration::from_millis(1)).await;
    }
}

impl Regions {
    fn client(&self, node: usize) -> Client {
        self.world.process(node).unwrap().1
    }

    fn limit_links(&self, rate: Option<u64>) {
        for (one, other) in LINKS {
            self.world.network.limit(id(one), id(other), rate);
            self.world.network.limit(id(other), id(one), rate);
        }
    }

    fn terms(&self) -> Vec<u64> {
        self.client(0).status().shards.iter().map(|shard| shard.replica.unwrap().term).collect()
    }

    /// Nobody retries a claim.
    async fn pay(&self, nodes: &[usize], demand: Demand, length: u64) -> Vec<Payment> {
        let start = Instant::now();
        let gap = seconds(1) / demand.per_second / nodes.len() as u32;
        let count = length as usize * demand.per_second as usize * nodes.len();

        let mut payments = Vec::new();
        for (node, place) in nodes.iter().copied().cycle().take(count).zip(0..) {
            tokio::time::sleep_until(start + gap * place).await;
            let (machine, client) = self.world.process(node).unwrap();
            let paid = pay(client, self.users.next_request(), demand);
            let second = start.elapsed().as_secs();
            payments
                .push(machine.spawn(async move { Payment { node, second, result: paid.await } }));
        }
        futures_util::future::try_join_all(payments).await.unwrap()
    }
}

fn assert_paid_from(second: u64, payments: &[Payment]) {
    let failed =
        payments.iter().rfind(|payment| payment.second >= second && payment.result.is_err());
    assert!(failed.is_none(), "{failed:?}");
}

#[test]
fn full_links_stay_full_and_the_excess_is_refused_before_it_runs() {
    let five_times = Demand { per_second: 17, ..USUAL };
    let slow_api = Demand { api_takes: seconds(2), ..USUAL };
    for demand in [USUAL, five_times, slow_api] {
        on_simulated_time(async {
            let regions = Regions::start(5).await;
            let terms = regions.terms();
            regions.limit_links(Some(LINK_RATE));

            let mut served = [0; 3];
            for payment in regions.pay(&REGIONS, demand, 35).await {
                match payment.result {
                    _ if payment.second < 15 => {}
                    Ok(took) if took < seconds(4) => served[payment.node] += 1,
                    Err(ClaimError::Backlog(Bottleneck::Link(_))) => {}
                    _ => panic!("{demand:?}: {payment:?}"),
                }
            }
            let capacity = 20 * LINK_RATE as usize / demand.response_bytes;
            println!("{demand:?}: {served:?} of {capacity}");
            assert!(served.iter().sum::<usize>() >= capacity * 8 / 10);
            assert!(served.iter().all(|count| *count >= capacity / 6));
            assert_eq!(regions.terms(), terms);

            regions.limit_links(None);
            assert_paid_from(8, &regions.pay(&REGIONS, demand, 10).await);
        });
    }
}

#[test]
fn light_tenant_is_served_while_another_fills_the_links() {
    on_simulated_time(async {
        let regions = Regions::start(5).await;
        regions.limit_links(Some(LINK_RATE));

        let heavy = Demand { per_second: 20, ..USUAL };
        let light = Demand { tenant: "globex", per_second: 3, response_bytes: 8000, ..USUAL };
        let (heavy, light) =
            tokio::join!(regions.pay(&[1], heavy, 20), regions.pay(&[1], light, 20));

        let refused =
            |payments: &[Payment]| payments.iter().filter(|it| it.result.is_err()).count();
        assert!(refused(&heavy) > heavy.len() / 3);
        assert!(refused(&light) <= light.len() / 10, "{light:?}");
    });
}

#[test]
fn retry_gets_its_outcome_and_the_status_names_the_link_while_new_keys_are_refused() {
    on_simulated_time(async {
        let regions = Regions::start(5).await;
        let key = regions.users.next_request();

        // The last region never receives the record, so it has to ask the leader.
        let entries = [cluster::testing::simulation::Traffic::Entries];
        regions.world.network.withhold(id(0), id(2), &entries);
        pay(regions.client(1), key, Demand { response_bytes: 10, ..USUAL }).await.unwrap();
        regions.limit_links(Some(LINK_RATE));

        let retries = async {
            sleep(seconds(12)).await;
            for node in REGIONS.repeat(3) {
                let retry = submit_claim(&regions.client(node), USUAL.tenant, key, u64::MAX).await;
                assert!(matches!(retry, Ok((_, Outcome::Replay(_)))), "{retry:?}");
            }
            regions.client(1).network().refusals
        };
        let demand = Demand { per_second: 12, ..USUAL };
        let (_, refusals) = tokio::join!(regions.pay(&REGIONS, demand, 22), retries);
        assert!(matches!(refusals[&id(0)], Bottleneck::Link([from, _]) if from == id(0)));
    });
}

#[test]
fn large_response_crosses_each_link_once_although_its_caller_times_out() {
    for completion_wait in [COMPLETION_TIMEOUT, seconds(2)] {
        on_simulated_time(async {
            let regions = Regions::start(6).await;
            regions.limit_links(Some(500_000));
            let demand = Demand {
                tenant: USUAL.tenant,
                per_second: 3,
                response_bytes: 1_000_000,
                api_takes: seconds(1),
                completion_wait,
            };
            assert_paid_from(0, &regions.pay(&[1], demand, 1).await);

            for (from, to) in [(1, 0), (0, 1), (0, 2)] {
                let bytes = regions.world.network.bytes(id(from), id(to));
                assert!(bytes < 3_500_000, "{bytes} bytes from {from} to {to}");
            }
        });
    }
}

#[test]
fn narrow_link_to_one_follower_refuses_nothing_elsewhere() {
    on_simulated_time(async {
        let regions = Regions::start(7).await;
        regions.world.network.limit(id(0), id(2), Some(LINK_RATE / 4));
        assert_paid_from(0, &regions.pay(&[0, 1], USUAL, 10).await);
    });
}

#[test]
fn link_that_gains_seconds_in_one_direction_is_named_and_avoided() {
    for (from, to) in [(0, 1), (1, 0)] {
        on_simulated_time(async {
            let regions = Regions::start(8).await;
            let delay = Duration::from_millis(2140);
            regions.world.network.delay(id(from), id(to), delay..=delay);

            let requests = regions.load(&REGIONS, sleep(seconds(20))).await;
            requests.assert_all_succeeded("delayed");
            assert!(requests.longest(1, 3..20) < Duration::from_millis(1500));

            let links = regions.client(2).network().links;
            let troubled = links.iter().filter(|link| link.trouble().is_some());
            assert_eq!(Vec::from_iter(troubled.map(|link| link.nodes)), [[id(0), id(1)]]);
        });
    }
}

#[test]
fn slow_disks_serve_every_payment_and_replace_a_leader() {
    for seed in 1..=4 {
        on_simulated_time(async {
            let regions = Regions::with_round_trips(seed, |_, _| 0).await;
            for node in REGIONS {
                // A sync then takes up to 1.5 s, and 800 ms on average.
                regions.world.host(node).lock().await.slow_down(500);
            }
            let demand = Demand { per_second: 2, ..USUAL };
            assert_paid_from(0, &regions.pay(&REGIONS, demand, 8).await);

            let leader = REGIONS.into_iter().find(|node| regions.world.leads(*node)).unwrap();
            regions.world.isolate(leader);
            assert_paid_from(10, &regions.pay(&others(leader), demand, 16).await);
        });
    }
}
