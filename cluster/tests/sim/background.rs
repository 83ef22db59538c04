//! Stored requests whose clients never return. Every node runs the product's scheduler, while the
//! nemesis kills nodes, cuts links and steps clocks, and half of all attempts fail.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use cluster::Client;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use protocol::background::{Candidate, Conclusion, Scheduler};
use protocol::execution::resend::OperationState;
use protocol::next::{Actor, Next, Operation, Reason, next};
use protocol::stored::{Obstacle, StoredRequest};
use protocol::{Fence, Millis};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::gateway::{self, Driver, RESPONSE_TIMEOUT, boot, journaled_operation};
use super::history::{ClientResult, Event, History, Name, What};
use super::movers::Movers;
use super::run::{HEALED, heal, observe, random_faults};
use super::upstream::Upstream;
use super::workload::{LEASE, Users, claim, known, name_of};
use super::world::{FIRST, NODES, World, generator};

/// Each process gets this many new requests after it starts, which exhaust its budget.
const REQUESTS: u32 = 20;
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

const SCAN_PAUSE: Millis = Millis::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

/// How often, and how long apart, a healed cluster is checked for unfinished requests.
const CHECKS: u32 = 60;
const CHECK_PAUSE: Duration = Duration::from_secs(5);

const FINISHED: &str = "finished in the background";

fn operation() -> Operation {
    Operation {
        resumes: true,
        has_journal: Some(true),
        stores_requests: true,
        answer_within: RESPONSE_TIMEOUT,
        lease: LEASE,
        ..Operation::default()
    }
}

/// The gateway of one process, which dies with it.
struct Gateway {
    users: Users,
    process: Client,
    budget: Mutex<OperationState>,
}

impl Gateway {
    async fn run(self) {
        let clients = FuturesUnordered::new();
        for number in 0..REQUESTS {
            clients.push(self.serve_client(REQUEST_INTERVAL * number));
        }
        tokio::join!(clients.count(), self.keep_resending());
    }

    async fn serve_client(&self, delay: Duration) {
        sleep(delay).await;
        let key = format!("takeover-resumed-{}", self.users.next_request());
        self.send(Name { tenant: "acme", key }, None).await;
    }

    async fn keep_resending(&self) {
        let mut scheduler = Scheduler::new(self.users.next_request());
        let mut running = FuturesUnordered::new();
        let mut scan = Box::pin(self.scan());
        loop {
            let now = boot(&self.process);
            let withdraw = |_: &str| self.budget.lock().unwrap().withdraw_for_background(now);
            if let Some(Candidate { name, fence, kind, .. }) = scheduler.start(now, false, withdraw)
            {
                running.push(
                    async move { (kind, self.send(known(&name).unwrap(), Some(fence)).await) },
                );
            }

            let pause = scheduler.wake_at(now).map(|at| at.minus(now).to_std());
            tokio::select! {
                biased;
                Some((kind, conclusion)) = running.next() => {
                    scheduler.conclude(&kind, conclusion, &mut self.budget.lock().unwrap());
                    if conclusion == Conclusion::Finished {
                        self.users.world.history.add(What::Installed(FINISHED));
                    }
                }
                found = &mut scan => {
                    scheduler.refresh(found);
                    scan.set(self.scan());
                }
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
        }
    }

    async fn scan(&self) -> Vec<Candidate> {
        sleep(SCAN_PAUSE.to_std()).await;
        let records = &self.process;
        let mut found = Vec::new();
        for shard in records.shards() {
            let page = records.scheduled(shard, "", None, gateway::now() + TIMEOUT).await;
            for (name, record) in page.unwrap_or_default().records {
                found.extend(Candidate::of(name, &record, "", &operation(), self.process.time()));
            }
        }
        found
    }

    /// Stores and sends a new request, or makes the background attempt that `succeeds` a grant.
    async fn send(&self, name: Name, succeeds: Option<Fence>) -> Conclusion {
        // Resends count up from a request's number.
        let attempt = u128::from(self.users.next_request()) << 32 | 1;
        let Ok(mut claim) = claim(&self.process, &name, 0, attempt) else {
            return Conclusion::Failed;
        };
        let journal = claim.journal.as_mut().unwrap();
        let stored = StoredRequest { resume_for: Millis::from_secs(3600), ..Default::default() };
        journal.request = succeeds.is_none().then_some(stored);
        journal.resends = succeeds;
        journal.is_background = succeeds.is_some();

        let (client, result) = oneshot::channel();
        let driver = Driver {
            node: self.process.clone(),
            upstream: self.users.upstream.clone(),
            claim,
            name,
            payload: 0,
            history: self.users.world.history.clone(),
            line: self.users.post.line(),
            client: Some(client),
        };
        driver.run_within(&self.budget).await;
        match result.await {
            Ok(ClientResult::Own { .. }) => Conclusion::Finished,
            Ok(ClientResult::Replay { .. } | ClientResult::InProgress) => Conclusion::Overtaken,
            _ => Conclusion::Failed,
        }
    }
}

/// Starts a gateway in each of a node's successive processes.
async fn supervise(users: Users, node: usize) {
    loop {
        if let Some((machine, process)) = users.world.process(node) {
            let gateway = Gateway { users: users.clone(), process, budget: journaled_operation() };
            drop(machine.spawn(gateway.run()).await);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// The name and fence of each attempt that was sent.
fn sent(events: &[Event]) -> impl Iterator<Item = (&Name, u64)> {
    events.iter().filter_map(|event| match &event.what {
        What::Sent { name, fence, .. } => Some((name, *fence)),
        _ => None,
    })
}

/// A request that is unfinished, although it does not wait for an operator.
async fn find_unfinished(world: &World) -> Option<(Name, Next)> {
    let names = BTreeSet::from_iter(sent(&world.history.events()).map(|(name, _)| name.clone()));
    let (machine, process) = world.process(0).unwrap();
    let search = machine.spawn(async move {
        for name in names {
            let deadline = gateway::now() + HEALED;
            let found = process.read(&name_of(&name), deadline).await.unwrap();
            let next =
                found.record.and_then(|record| next(&record, &operation(), found.basis.time));

            // A clock step of days ends the retention, which deletes a stored request.
            let next = next.filter(|next| next.reason != Reason::NotResent(Obstacle::Deleted));
            if let Some(next) = next.filter(|next| next.actor() != Actor::Operator) {
                return Some((name, next));
            }
        }
        None
    });
    search.await.unwrap()
}

async fn run(seed: u64) -> Vec<Event> {
    let history = History::begin();
    let world = World::new(history.clone(), &mut generator(seed, 0));
    let users = Users::new(world.clone(), Upstream::new(history.clone(), seed));
    world.start_all().await;
    world.ready(FIRST, HEALED).await.unwrap();
    Movers::new(&world, seed).add_last(HEALED).await.unwrap();

    let _gateways = JoinSet::from_iter((0..NODES).map(|node| supervise(users.clone(), node)));
    random_faults(&world, seed).await;
    heal(&world).await;

    for _ in 0..CHECKS {
        sleep(CHECK_PAUSE).await;
        if find_unfinished(&world).await.is_none() {
            return history.events();
        }
    }
    panic!("seed {seed} leaves {:?}", find_unfinished(&world).await);
}

#[test]
fn stored_requests_finish_without_their_clients() {
    let seeds = super::repetitions(3, 20);
    let mut finished = 0;
    for seed in 1..=seeds {
        let outcome = observe(run(seed));
        assert_eq!(outcome.panics, 0, "seed {seed}");

        let mut grants = BTreeSet::new();
        assert!(sent(&outcome.events).all(|grant| grants.insert(grant)), "seed {seed}");
        let has_finished = |event: &&Event| matches!(event.what, What::Installed(FINISHED));
        finished += outcome.events.iter().filter(has_finished).count() as u64;
    }
    assert!(finished >= seeds, "only {finished} requests were finished in the background");
}
