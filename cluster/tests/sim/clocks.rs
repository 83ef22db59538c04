//! Clock errors that a majority shares end no retention or lease early, and heal by themselves.

mod journals;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::history::{ClientResult, History, Name, Seen};
use super::run::on_simulated_time;
use super::upstream::Upstream;
use super::workload::{SHORT_RETENTION, Users};
use super::world::{FIRST, World, generator};

const DAY_MS: i64 = 86_400_000;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Longer than cluster time takes to follow a lasting step.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(25);

/// How the wrong time reaches the cluster.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// While the nodes run. A leader then crashes.
    Running,
    /// While all nodes are down.
    Reboot,
    /// An operator accepts it by mistake.
    Accepted,
    /// Gradually: the clocks run at ten times the true rate.
    Fast,
}

#[test]
fn shared_clock_error_ends_no_retention_and_heals() {
    let steps = [Step::Running, Step::Reboot, Step::Accepted];
    let cases = steps.into_iter().flat_map(|it| [2 * DAY_MS, 60_000, -DAY_MS].map(|ms| (it, ms)));
    for (seed, (step, error_ms)) in (1..).zip(cases.chain([(Step::Fast, 18_000)])) {
        println!("seed {seed}: {step:?} by {error_ms} ms");
        on_simulated_time(run(seed, step, error_ms));
    }
}

async fn run(seed: u64, step: Step, error_ms: i64) {
    let (history, mut random) = (History::begin(), generator(seed, 1));
    let world = World::of(FIRST, history.clone(), &mut generator(seed, 0));
    let users = Users::new(world.clone(), Upstream::new(history.clone(), seed));
    world.start_all().await;
    world.ready(FIRST, TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let truth = world.host(0).lock().await.clock().beside(0);
    let (paid, before) = complete(&users, "short-before", &mut random).await;

    inject(&world, step, error_ms).await;
    let mut replays = 0;
    while history.now() + Duration::from_secs(1) < before + SHORT_RETENTION {
        let sent_at = history.now();
        let result = users
            .send_request(random.random_range(0..FIRST), paid.clone(), 0, random.random())
            .await;
        let is_late = history.now() >= before + SHORT_RETENTION;
        assert!(
            is_late || !matches!(result, ClientResult::Own { .. }),
            "executed again at {sent_at:?}"
        );
        replays += u32::from(matches!(result, ClientResult::Replay { .. }));
        sleep(Duration::from_millis(100)).await;
    }
    assert!(replays > 0, "the cluster served nothing during the step");
    let (during, _) = complete(&users, "short-during", &mut random).await;
    let crashed = Name { tenant: "acme", key: "plain-claimed".to_owned() };
    users.until_granted(0, &crashed, random.random()).await;

    set_clocks(&world, 0).await;
    sleep(FOLLOWED_WITHIN + SHORT_RETENTION).await;
    for node in 0..FIRST {
        let clock = world.process(node).unwrap().1.cluster_time();
        let error = clock.time.as_millis().abs_diff(cluster::Clock::wall(&truth).as_millis());
        assert!(error <= 1000 && clock.step_ms.is_none(), "node {node}: {clock:?}");
    }
    let (machine, client) = world.process(0).unwrap();
    let deadline = super::gateway::now() + TIMEOUT;
    let queue = machine.spawn(async move { client.unsettled(None, 100, deadline).await });
    let queue = queue.await.unwrap().unwrap();
    assert!(queue.iter().any(|it| it.name == super::workload::name_of(&crashed)), "{queue:?}");
    for name in [paid, during] {
        assert_eq!(users.look(0, &name, TIMEOUT).await, Some(Seen::Absent), "{name}");
    }
}

/// Completes a new key. Returns it with a time before its completion.
async fn complete(users: &Users, prefix: &str, random: &mut StdRng) -> (Name, Duration) {
    for number in 0..100 {
        let name = Name { tenant: "acme", key: format!("{prefix}-{number}") };
        let sent_at = users.world.history.now();
        if let ClientResult::Own { .. } =
            users.send_request(0, name.clone(), 0, random.random()).await
        {
            return (name, sent_at);
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("no key was completed");
}

async fn set_clocks(world: &World, error_ms: i64) {
    for node in 0..FIRST {
        world.host(node).lock().await.clock().jump_to(error_ms);
    }
}

async fn kill(world: &World, node: usize) {
    world.down(node);
    world.host(node).lock().await.kill();
}

async fn inject(world: &World, step: Step, error_ms: i64) {
    match step {
        Step::Running => {
            set_clocks(world, error_ms).await;
            sleep(Duration::from_millis(1200)).await;
            kill(world, (0..FIRST).find(|node| world.leads(*node)).unwrap()).await;
        }
        Step::Reboot => {
            for node in 0..FIRST {
                kill(world, node).await;
            }
            set_clocks(world, error_ms).await;
        }
        Step::Accepted => {
            set_clocks(world, error_ms).await;
            sleep(Duration::from_millis(1200)).await;
            let (machine, client) = world.process(0).unwrap();
            machine.spawn(async move { client.accept_clock_step().await }).await.unwrap().unwrap();
        }
        Step::Fast => {
            for part in 1..=40 {
                set_clocks(world, error_ms * part / 40).await;
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
    world.start_all().await;
}
