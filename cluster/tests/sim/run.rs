//! The phases of a run: startup, load with faults, healing, draining and final reads.

use std::cell::Cell;
use std::sync::Once;
use std::time::Duration;

use cluster::features::{OLDEST, SUPPORTED};
use cluster::testing::simulation::take_steps;
use futures_util::future::join_all;
use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::history::{ClientResult, Event, History, Name, What};
use super::movers::Movers;
use super::nemesis::Nemesis;
use super::post::Post;
use super::upstream::Upstream;
use super::workload::Users;
use super::world::{FIRST, NODES, World, generator};

/// How long the load lasts.
const LOAD: Duration = Duration::from_secs(14);
/// How long faults are injected. The load lasts longer, so that it also covers recovery.
const FAULTS: Duration = Duration::from_secs(12);
/// How long a healed cluster may take to be ready.
pub(crate) const HEALED: Duration = Duration::from_secs(20);
/// The time for all work started under load to finish.
const SETTLED: Duration = Duration::from_secs(9);
/// The time for the lease of the last delayed claim to expire.
const LAST_LEASE: Duration = Duration::from_secs(4);

/// From this seed on, the nodes are in three regions, so followers answer and requests are relayed.
pub(crate) const FIRST_REGIONAL_SEED: u64 = 1_000_000;

/// The last node shares the region of the first. The regions are close enough for short leases.
fn regional_round_trip_ms(one: usize, other: usize) -> u64 {
    [[0, 20, 30], [20, 0, 50], [30, 50, 0]][one % FIRST][other % FIRST]
}

/// The result of a run.
pub(crate) struct Outcome {
    pub(crate) events: Vec<Event>,
    /// How many steps the machines took, and a digest of when.
    pub(crate) steps: (u64, u64),
    /// Tasks that panicked.
    pub(crate) panics: usize,
}

thread_local! {
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

/// Runs the simulation of a seed, on this thread.
pub(crate) fn simulate(seed: u64) -> Outcome {
    observe(run(seed, false, async |world| random_faults(world, seed).await))
}

/// Runs the load of a seed with a script in place of its random faults. Leaders accept that a
/// follower's log reverts, as they do in production, so the script may rebuild replicas.
pub(crate) fn simulate_script(seed: u64, script: impl AsyncFnOnce(&World)) -> Outcome {
    observe(run(seed, true, script))
}

pub(crate) fn observe(run: impl Future<Output = Vec<Event>>) -> Outcome {
    count_panics();
    PANICS.set(0);
    take_steps();
    let events = on_simulated_time(run);
    Outcome { events, steps: take_steps(), panics: PANICS.get() }
}

/// Runs a future on this thread, with a paused clock that skips to the next timer.
pub(crate) fn on_simulated_time<F: Future>(run: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(run)
}

/// Counts panics in a hook, because a panic ends only its own task.
fn count_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            usual(info);
        }));
    });
}

async fn run(
    seed: u64,
    allows_log_reversion: bool,
    faults: impl AsyncFnOnce(&World),
) -> Vec<Event> {
    let history = History::begin();
    let mut world = World::new(history.clone(), &mut generator(seed, 0));
    if seed.is_multiple_of(4) {
        world.first_version = OLDEST + (seed / 4 % u64::from(SUPPORTED - OLDEST)) as u16;
    }
    if seed >= FIRST_REGIONAL_SEED {
        world = world.spread(regional_round_trip_ms);
    }
    if allows_log_reversion {
        for node in 0..NODES {
            world.host(node).lock().await.allow_log_reversion();
        }
    }
    let upstream = Upstream::new(history.clone(), seed);
    let post = Post::new(world.clone(), generator(seed, 700));
    let users = Users::new(world.clone(), upstream).by(post.clone());
    world.start_all().await;
    let formed = world.ready(FIRST, HEALED).await;
    let grown = match formed {
        Ok(()) => Movers::new(&world, seed).add_last(HEALED).await,
        formed => formed,
    };
    if let Err(reason) = grown {
        history.add(What::Unhealed(format!("never ready: {reason}")));
        return history.events();
    }
    load(&world, &users, seed, faults(&world)).await;
    heal(&world).await;
    tokio::join!(post.delivered(), sleep(SETTLED), users.forgotten(generator(seed, 303)));
    sleep(LAST_LEASE).await;
    final_reads(&world, &users, seed).await;
    history.events()
}

async fn load(world: &World, users: &Users, seed: u64, faults: impl Future<Output = ()>) {
    let begin = world.history.now();
    let mut tasks = JoinSet::new();
    for part in 0..6 {
        tasks.spawn(users.clone().client(generator(seed, 100 + part)));
    }
    for part in 0..5 {
        tasks.spawn(users.clone().worker(generator(seed, 200 + part)));
    }
    tasks.spawn(users.clone().reader(generator(seed, 300)));
    tasks.spawn(users.clone().settler(generator(seed, 301)));
    tasks.spawn(users.clone().forgetter(generator(seed, 302)));
    tasks.spawn(Movers::new(world, seed).run());
    tasks.spawn(users.clone().scenes(seed));
    faults.await;
    sleep(LOAD.saturating_sub(world.history.now() - begin)).await;
    tasks.shutdown().await;
}

pub(crate) async fn random_faults(world: &World, seed: u64) {
    let begin = world.history.now();
    let mut faults = JoinSet::new();
    for part in 0..2 {
        let nemesis = Nemesis { world: world.clone(), random: generator(seed, 400 + part) };
        faults.spawn(nemesis.run(begin + FAULTS));
    }
    while faults.join_next().await.is_some() {}
}

/// Heals all faults and waits for the cluster to recover.
pub(crate) async fn heal(world: &World) {
    for from in 0..NODES {
        world.usual_ways(from);
    }
    world.start_all().await;
    let healed = match world.ready(NODES, HEALED).await {
        Ok(()) => world.wait_until_stable(HEALED).await,
        unready => unready,
    };
    if let Err(reason) = healed {
        world.history.add(What::Unhealed(reason));
    }
}

/// Reads every key on every node, and checks that the cluster accepts new work.
async fn final_reads(world: &World, users: &Users, seed: u64) {
    let mut names: Vec<Name> = Vec::new();
    for event in world.history.events() {
        if let What::Requested { name, .. } = event.what {
            names.push(name);
        }
    }
    names.sort_unstable();
    names.dedup();
    let mut random = generator(seed, 500);
    for node in 0..NODES {
        let name = Name { tenant: "acme", key: format!("plain-after-{node}") };
        for _ in 0..10 {
            let result = users.send_request(node, name.clone(), 0, random.random()).await;
            if matches!(
                result,
                ClientResult::Own { .. }
                    | ClientResult::Replay { .. }
                    | ClientResult::Indeterminate
            ) {
                break;
            }
            sleep(Duration::from_millis(300)).await;
        }
    }
    world.history.add(What::Fault("final reads".to_owned()));
    for node in 0..NODES {
        let looks = names.iter().map(|name| users.look(node, name, Duration::from_secs(5)));
        for (name, seen) in names.iter().zip(join_all(looks).await) {
            match seen {
                Some(seen) => {
                    let name = name.clone();
                    world.history.add(What::Final { name, node, seen });
                }
                None => world.history.add(What::Unhealed(format!("{name} is unreadable"))),
            }
        }
    }
    world.digests(Duration::from_secs(10)).await;
}
