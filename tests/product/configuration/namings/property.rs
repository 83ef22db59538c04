//! Draws sequences of policies and shard sets, and retries every request through its entry point
//! after each change.
//!
//! `NAMING_SEEDS=FIRST..END` selects other seeds.

mod clients;
mod layouts;
mod policies;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::clients::{Client, Outcome, Request, World, arbitrary_text};
use self::policies::Settings;
use super::{metric, wire};
use crate::support::{run, until};

const STEPS: usize = 7;

#[expect(clippy::disallowed_methods, reason = "a test has no configuration file")]
fn seeds() -> Vec<u64> {
    // These draw a root path, shadow mode, raw UTF-8, an import with a host, and a late isolation.
    let Ok(range) = std::env::var("NAMING_SEEDS") else { return vec![2, 4, 5, 10, 23] };
    let (first, end) = range.split_once("..").expect("NAMING_SEEDS is FIRST..END");
    (first.parse().unwrap()..end.parse().unwrap()).collect()
}

/// What happened in one run.
#[derive(Default)]
struct Run {
    /// The start of the path parameter of every request.
    ledger: String,
    /// The first outcome of each request that has a record.
    first: Vec<(Request, Outcome)>,
    violations: Vec<String>,
    /// The number of retries that executed.
    repeats: usize,
    /// Every step's policy, and its gateway requests with their outcomes.
    log: Vec<(Settings, Vec<(Request, Outcome)>)>,
}

impl Run {
    async fn send(&mut self, world: &World, request: &Request) -> Outcome {
        let outcome = world.send(request).await;
        if request.client.uses_gateway() {
            self.log.last_mut().unwrap().1.push((request.clone(), outcome.clone()));
        }
        outcome
    }

    /// Sends a request for the first time.
    async fn begin(&mut self, world: &World, request: Request) -> Outcome {
        let outcome = self.send(world, &request).await;
        if !matches!(outcome, Outcome::Rejected(_)) {
            self.first.push((request, outcome.clone()));
        }
        outcome
    }

    /// Sends a new request from every client.
    async fn new_requests(&mut self, world: &World, random: &mut StdRng) {
        let settings = self.log.last().unwrap().0.clone();
        // The records of one entry point can keep a naming alive on behalf of another.
        let is_idle = random.random_ratio(1, 4);
        for client in Client::ALL.into_iter().filter(|it| !(is_idle && it.uses_middleware())) {
            let mut request = Request::new(client, &settings, &self.ledger, random);
            if settings.is_shadow && !request.ignores_mode() {
                continue;
            }
            if client == Client::Bob {
                // He may or may not share Alice's keys.
                let alice = self.first.iter().rev().find(|(it, _)| it.client == Client::Alice);
                request = alice.map_or(request, |(it, _)| it.sent_by(client));
            }
            let outcome = self.begin(world, request.clone()).await;
            let is_expected = match &outcome {
                Outcome::Rejected(code) if code == "unauthenticated" => !settings.accepts(client),
                Outcome::Executed(_) | Outcome::Indeterminate => true,
                Outcome::Replayed(_) | Outcome::Rejected(_) => client == Client::Bob,
            };
            if !is_expected {
                self.violations.push(format!("{request:?} is new, but got {outcome:?}"));
            }
        }
    }

    /// Sends an earlier request from a caller with whom its sender never shares a key space.
    async fn impersonate(&mut self, world: &World, random: &mut StdRng) {
        for (owner, other) in [(Client::Alice, Client::Carol), (Client::User, Client::OtherUser)] {
            let own: Vec<_> = self.first.iter().filter(|(it, _)| it.client == owner).collect();
            let Some((request, first)) = own.choose(random).copied().cloned() else { continue };
            let twin = request.sent_by(other);
            if self.first.iter().all(|(known, _)| *known != twin) {
                let outcome = self.begin(world, twin).await;
                // A policy may give a caller the very name that another one had.
                let inherits =
                    other == Client::Carol && self.log.iter().any(|(it, _)| it.swaps_keys());
                if matches!(outcome, Outcome::Replayed(_)) && !inherits {
                    self.violations.push(format!("{other:?} got {first:?} of {request:?}"));
                }
            }
        }
    }

    /// Sends the requests that no previous key scheme may affect: those without a key, and those of
    /// other callers with an API key that has always been isolated.
    async fn unrelated_requests(&mut self, world: &World) {
        let settings = &self.log.last().unwrap().0;
        if !settings.has_natural_keys() {
            let (gateway, path) =
                (world.cluster.gateway(0), format!("/ledgers/{}1/pay", self.ledger));
            self.violations.extend(wire::unserved_keyless(gateway, &path).await);
        }
        let earlier =
            self.first.iter().filter(|(it, _)| [Client::Alice, Client::Carol].contains(&it.client));
        for (request, _) in earlier.filter(|_| settings.isolates_api_keys()) {
            let credential = vec![("authorization", format!("Bearer {}", settings.newcomer))];
            if let Outcome::Replayed(body) = world.gateway_with(request, credential).await
                && self.first.iter().any(|(_, first)| *first == Outcome::Executed(body.clone()))
            {
                self.violations.push(format!("a new API key got {body} of {request:?}"));
            }
        }
    }

    async fn retry_all(&mut self, world: &World) {
        let settings = self.log.last().unwrap().0.clone();
        for (request, first) in self.first.clone() {
            let expected = match first {
                _ if !settings.accepts(request.client) => {
                    Outcome::Rejected("unauthenticated".into())
                }
                Outcome::Executed(body) => Outcome::Replayed(body),
                other => other,
            };
            let executions = world.executions();
            let outcome = self.send(world, &request).await;
            self.repeats += world.executions() - executions;
            if outcome != expected || world.executions() != executions {
                self.violations.push(format!("{request:?}: {outcome:?}, not {expected:?}"));
            }
        }
    }
}

async fn enforce(seed: u64, arguments: &[&str]) -> Run {
    let (mut random, mut run) = (StdRng::seed_from_u64(seed), Run::default());
    let mut layout_random = StdRng::seed_from_u64(!seed);
    let mut settings = Settings::draw(&mut random);
    let world = World::start(&settings, "enforce", arguments).await;
    run.ledger = arbitrary_text(&mut random);
    for step in 0..STEPS {
        run.log.push((settings.clone(), Vec::new()));
        world.complete_open_claims(&mut run.violations).await;
        run.retry_all(&world).await;
        run.new_requests(&world, &mut random).await;
        run.impersonate(&world, &mut random).await;
        run.unrelated_requests(&world).await;
        if run.repeats > 0 {
            break;
        }
        let layout = settings.layout.changed(&mut layout_random);
        settings = match random.random_bool(0.2) {
            true => run.log.choose(&mut random).unwrap().0.clone(),
            false => settings.changed(&mut random),
        };
        // A return to shadow mode would give up the live keys.
        (settings.layout, settings.is_shadow) = (layout, false);
        settings.newcomer = format!("newcomer-{step}");
        world.change(&settings, "enforce").await;
    }
    run
}

#[test]
fn no_retry_executes_again_and_no_caller_gets_another_response() {
    for seed in seeds() {
        run(async {
            let run = enforce(seed, &[]).await;
            let policies: Vec<_> = run.log.iter().map(|(settings, _)| settings).collect();
            assert!(run.violations.is_empty(), "seed {seed}: {:#?}\n{policies:?}", run.violations);
            assert!(run.first.len() > 5 * STEPS, "seed {seed}");
        });
    }
}

#[test]
fn shadow_verdicts_equal_enforcement() {
    for seed in seeds().into_iter().take(2) {
        run(async {
            let log = enforce(seed, &[]).await.log;
            let world = World::start(&log[0].0, "shadow", &[]).await;
            for (settings, requests) in &log {
                world.change(settings, "shadow").await;
                for (request, outcome) in requests.iter().filter(|(it, _)| !it.is_lost) {
                    let verdict = format!("verdict=\"{}\"", outcome.verdict());
                    let count = async |selector| metric(&world.cluster, selector).await;
                    let before = (count("verdict=").await, count(&verdict).await);
                    world.send(request).await;
                    until("there is a verdict", async || count("verdict=").await > before.0).await;
                    let after = count(&verdict).await;
                    assert_eq!(after, before.1 + 1, "seed {seed}: {request:?}: {outcome:?}");
                }
            }
        });
    }
}

#[test]
fn skipping_a_former_naming_or_a_draining_set_is_detected() {
    for bug in ["NewestNamingSkipped:0", "OldestNamingSkipped:0", "DrainingSetSkipped:0"] {
        run(async {
            for seed in seeds() {
                if enforce(seed, &["--failpoint", bug]).await.repeats > 0 {
                    return;
                }
            }
            panic!("{bug} went unnoticed");
        });
    }
}
