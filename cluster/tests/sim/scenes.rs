//! Scripted races that each depend on one protocol rule. Random load rarely produces them, so every
//! run repeats them with new keys.

use std::ops::Range;
use std::time::Duration;

use protocol::cause::Cause;
use protocol::{Command, Fence};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::history::{ClientResult, Name, Seen, Verdict, What};
use super::post::Fate;
use super::worker::Held;
use super::workload::{SHORT_RETENTION, Users, lease_of, name_of, submit};
use super::world::{NODES, generator};

/// The scenarios that run concurrently.
const PLAYED: [Scene; 11] = [
    Scene::LeaseEnds,
    Scene::RetentionEnds,
    Scene::RetentionEnds,
    Scene::TakenOver,
    Scene::Overslept,
    Scene::OldWord,
    Scene::SlowStart,
    Scene::NoResponse,
    Scene::DecidedTwice,
    Scene::StillAtWork,
    Scene::Resumed,
];

/// How long before a key becomes claimable the competing claims are sent, in milliseconds.
const EARLY_MS: Range<u64> = 100..600;
const LATECOMERS: usize = 3;
/// The delay between lease expiry and takeover.
const AFTERWARDS: Duration = Duration::from_millis(200);
/// The delivery script of a claim that gets no reply. Only its last copies arrive.
const LOST_REPLY_FATES: [Fate; 8] = [
    Fate::RefusedLate,
    Fate::RefusedLate,
    Fate::RefusedLate,
    Fate::ArrivesLate,
    Fate::ArrivesLate,
    Fate::ArrivesLate,
    Fate::ArrivesLate,
    Fate::ArrivesLate,
];

/// How many outcomes are removed once all is healed.
const FORGOTTEN: usize = 2;
/// How long a replica is kept from learning of the removal.
const DEAF: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug)]
enum Scene {
    /// A lease expires, then copies of previously rejected claims arrive.
    LeaseEnds,
    /// A record expires, then copies of earlier claims arrive.
    RetentionEnds,
    /// An attempt takes a key over and then releases it.
    TakenOver,
    /// A gateway pauses past its lease, and an operator resolves the key.
    Overslept,
    /// A gateway receives a delayed "in progress" for a key that is now free.
    OldWord,
    /// Both the claim's reply and the upstream connection are slow.
    SlowStart,
    /// A claim gets no reply until after the client has disconnected.
    NoResponse,
    /// A duplicate operator decision arrives while the next generation is indeterminate.
    DecidedTwice,
    /// A takeover occurs while the upstream is still executing the first attempt.
    StillAtWork,
    /// A retry or an operator comes between two attempts of a request with a journal.
    Resumed,
}

impl Users {
    /// Repeats every scenario forever.
    pub(crate) async fn scenes(self, seed: u64) {
        let mut players = JoinSet::new();
        for (scene, part) in PLAYED.into_iter().zip(800..) {
            players.spawn(self.clone().play(scene, generator(seed, part)));
        }
        players.join_all().await;
    }

    async fn play(self, scene: Scene, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(50..800))).await;
            match scene {
                Scene::LeaseEnds => self.lease_ends(&mut random).await,
                Scene::RetentionEnds => self.retention_ends(&mut random).await,
                Scene::TakenOver => self.taken_over(&mut random).await,
                Scene::Overslept => self.overslept(&mut random).await,
                Scene::OldWord => self.old_word(&mut random).await,
                Scene::SlowStart => self.slow_start(&mut random).await,
                Scene::NoResponse => self.lose_replies(&mut random).await,
                Scene::DecidedTwice => self.decided_twice(&mut random).await,
                Scene::StillAtWork => self.still_at_work(&mut random).await,
                Scene::Resumed => self.resumed(&mut random).await,
            }
        }
    }

    pub(super) fn new_name(&self, kind: &str, by: &str) -> Name {
        Name { tenant: "acme", key: format!("{kind}-scene-{}{by}", self.next_request()) }
    }

    /// Claims a key, with enough lease left to start immediately.
    async fn takes(&self, random: &mut StdRng, name: &Name, attempt: u128) -> Option<Held> {
        let (request, node) = (self.next_request(), random.random_range(0..NODES));
        let requested = What::Requested { request, name: name.clone(), payload: 0, node };
        self.world.history.add(requested);
        self.take(random, name, attempt, self.post.line()).await.ok().filter(Held::may_begin)
    }

    async fn lease_ends(&self, random: &mut StdRng) {
        let name = self.new_name("takeover", "-claimed");
        let attempt = short_lease(random);
        if self.takes(random, &name, attempt).await.is_some() {
            let ends = self.world.history.now() + lease_of(attempt).to_std();
            self.latecomers(random, &name, ends).await;
        }
    }

    async fn retention_ends(&self, random: &mut StdRng) {
        let name = self.new_name("short", "-claimed");
        let attempt = random.random();
        if let Some(held) = self.takes(random, &name, attempt).await {
            let nonce = self.execute(&name, held);
            self.complete(random, &name, held, nonce).await;
            let ends = self.world.history.now() + SHORT_RETENTION;
            self.latecomers(random, &name, ends).await;
        }
    }

    /// Sends competing claims just before a key becomes claimable, with duplicates that arrive
    /// afterwards.
    async fn latecomers(&self, random: &mut StdRng, name: &Name, free_at: Duration) {
        let mut in_flight = JoinSet::new();
        for _ in 0..LATECOMERS {
            let early = Duration::from_millis(random.random_range(EARLY_MS));
            let (users, name) = (self.clone(), name.clone());
            let mut random = StdRng::seed_from_u64(random.random());
            in_flight.spawn(async move {
                sleep(free_at.saturating_sub(users.world.history.now() + early)).await;
                let line = users.post.played(&[Fate::ArrivesTwice]);
                users.claim_once(&mut random, &name, line).await;
            });
        }
        in_flight.join_all().await;
    }

    async fn taken_over(&self, random: &mut StdRng) {
        let name = self.new_name("takeover", "-claimed");
        let attempt = short_lease(random);
        let Some(first) = self.takes(random, &name, attempt).await else { return };
        self.execute(&name, first);
        sleep(lease_of(attempt).to_std() + AFTERWARDS).await;
        let attempt = random.random();
        let Some(next) = self.takes(random, &name, attempt).await else { return };
        if self.give_back(random, &name, next.grant).await {
            self.come_back(random, &name, next.grant).await;
            self.claim_once(random, &name, self.post.line()).await;
        }
    }

    async fn overslept(&self, random: &mut StdRng) {
        let name = self.new_name("plain", "");
        let (node, attempt) = (random.random_range(0..NODES), short_lease(random));
        let request = self.request_via(self.post.overslept(), node, name.clone(), 0, attempt);
        tokio::join!(request, self.decides(random, &name));
    }

    /// Waits for a record to become indeterminate, and resolves it as completed.
    async fn decides(&self, random: &mut StdRng, name: &Name) {
        for _ in 0..50 {
            sleep(Duration::from_millis(100)).await;
            let node = random.random_range(0..NODES);
            match self.look(node, name, Duration::from_secs(1)).await {
                Some(Seen::Held { fence, state: "indeterminate" }) => {
                    let fence = Fence::from_number(fence);
                    let decision = self.decision(name, fence, Verdict::Completed, true);
                    self.tell(random, decision).await;
                    return;
                }
                Some(Seen::Done { .. }) => return,
                _ => {}
            }
        }
    }

    async fn old_word(&self, random: &mut StdRng) {
        let name = self.new_name("plain", "-claimed");
        let attempt = random.random();
        let Some(held) = self.takes(random, &name, attempt).await else { return };
        let mut request = JoinSet::new();
        for _ in 0..2 {
            let (node, attempt) = (random.random_range(0..NODES), random.random());
            let (users, name) = (self.clone(), name.clone());
            request.spawn(async move {
                let line =
                    users.post.played(&[Fate::ResponseLost, Fate::Arrives, Fate::ArrivesLate]);
                users.request_via(line, node, name, 0, attempt).await
            });
        }
        sleep(Duration::from_millis(random.random_range(10..60))).await;
        self.give_back(random, &name, held.grant).await;
        request.join_all().await;
    }

    async fn slow_start(&self, random: &mut StdRng) {
        let name = self.new_name("far", "");
        let (node, attempt) = (random.random_range(0..NODES), short_lease(random));
        let line = self.post.played(&[Fate::ResponseLost]);
        self.request_via(line, node, name, 0, attempt).await;
    }

    async fn lose_replies(&self, random: &mut StdRng) {
        let name = self.new_name("plain", "");
        let (node, attempt) = (random.random_range(0..NODES), random.random());
        self.request_via(self.post.played(&LOST_REPLY_FATES), node, name, 0, attempt).await;
    }

    async fn decided_twice(&self, random: &mut StdRng) {
        let name = self.new_name("plain", "-claimed");
        let Some(fence) = self.gives_up(random, &name).await else { return };
        let decision = self.decision(&name, fence, Verdict::Released, true);
        let line = self.post.played(&[Fate::ArrivesTwice]);
        self.with_node(random, |node| async move { submit(&line, &node, decision).await }).await;
        self.gives_up(random, &name).await;
    }

    /// Executes, reports an unknown outcome and returns the fence.
    async fn gives_up(&self, random: &mut StdRng, name: &Name) -> Option<Fence> {
        let attempt = random.random();
        let held = self.takes(random, name, attempt).await?;
        self.execute(name, held);
        let unknown =
            Command::Unknown { name: name_of(name), grant: held.grant, cause: Cause::Reported };
        self.tell(random, unknown).await;
        Some(held.grant.fence)
    }

    async fn still_at_work(&self, random: &mut StdRng) {
        let name = self.new_name("takeover", "-claimed");
        let attempt = short_lease(random);
        let Some(first) = self.takes(random, &name, attempt).await else { return };
        self.upstream.execute_slowly(first.job(&name));
        sleep(lease_of(attempt).to_std() + AFTERWARDS).await;
        let node = random.random_range(0..NODES);
        self.request_reliably(random, node, &name).await;
    }

    /// Forgets an outcome while a replica is partitioned. The replica must not replay it once a new
    /// outcome exists. Do not run this during other partitions.
    pub(crate) async fn forgotten(&self, mut random: StdRng) {
        for _ in 0..FORGOTTEN {
            let first = random.random_range(0..NODES);
            let mut nodes = (first..first + NODES).map(|node| node % NODES);
            let Some(deaf) = nodes.find(|node| !self.world.leads(*node)) else { return };
            let name = self.new_name("plain", "");
            self.request_reliably(&mut random, deaf, &name).await;
            let found = self.look(deaf, &name, Duration::from_secs(1)).await;
            if let Some(Seen::Done { fence, .. }) = found {
                self.forgotten_by_others(&mut random, &name, fence, deaf).await;
            }
        }
    }

    async fn forgotten_by_others(&self, random: &mut StdRng, name: &Name, fence: u64, deaf: usize) {
        self.world.isolate(deaf);
        let other = |random: &mut StdRng| (deaf + random.random_range(1..NODES)) % NODES;
        let (removal, line) = (self.removal(name, fence), self.post.played(&[]));
        // The removal takes effect only once no replica can replay the old outcome.
        let removed =
            self.on(other(random), |node| async move { submit(&line, &node, removal).await });
        let request = async {
            for _ in 0..5 {
                sleep(Duration::from_millis(50)).await;
                let node = other(random);
                if let ClientResult::Own { .. } = self.request_reliably(random, node, name).await {
                    break;
                }
            }
            self.request_reliably(random, deaf, name).await;
        };
        // After this timeout, the replica is too stale to serve local reads.
        let _ = tokio::join!(removed, timeout(DEAF, request));
        self.world.join();
    }

    /// Sends a request through a gateway with a reliable link.
    async fn request_reliably(
        &self,
        random: &mut StdRng,
        node: usize,
        name: &Name,
    ) -> ClientResult {
        self.request_via(self.post.played(&[]), node, name.clone(), 0, random.random()).await
    }
}

/// An attempt ID that selects the minimum lease.
fn short_lease(random: &mut StdRng) -> u128 {
    random.random::<u128>() & !3
}
