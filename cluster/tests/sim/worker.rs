//! Simulated workers that use the claims API.

use std::time::Duration;

use protocol::cause::Cause;
use protocol::command::Grant;
use protocol::{Command, Outcome, ReleaseEvidence};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::gateway;
use super::history::{ClientResult, Name, What};
use super::post::Line;
use super::upstream::Job;
use super::workload::{LEASE, MARGIN, Users, claim, lease_of, name_of, said, submit};
use super::world::NODES;

/// A worker's grant.
#[derive(Clone, Copy)]
pub(super) struct Held {
    pub(super) grant: Grant,
    generation: u64,
    begin_by: Instant,
}

impl Held {
    /// Whether the lease lasts long enough for its holder to begin.
    pub(super) fn may_begin(&self) -> bool {
        Instant::now() < self.begin_by
    }

    /// The upstream request for this grant.
    pub(super) fn job(&self, name: &Name) -> Job {
        let fence = self.grant.fence.as_number();
        Job { name: name.clone(), payload: 0, generation: self.generation, fence }
    }
}

impl Users {
    /// Runs a worker that occasionally fails to report its outcome.
    pub(crate) async fn worker(self, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(50..600))).await;
            let mut name = self.some_name(&mut random);
            name.key.push_str("-claimed");
            self.claim_once(&mut random, &name, self.post.line()).await;
        }
    }

    /// Runs one worker attempt on a key.
    pub(super) async fn claim_once(&self, random: &mut StdRng, name: &Name, line: Line) {
        let (request, name) = (self.next_request(), name.clone());
        let node = random.random_range(0..NODES);
        let requested = What::Requested { request, name: name.clone(), payload: 0, node };
        self.world.history.add(requested);
        let result = self.work(random, &name, line).await;
        self.world.history.add(What::Responded { request, name, payload: 0, result });
    }

    async fn work(&self, random: &mut StdRng, name: &Name, line: Line) -> ClientResult {
        let attempt = random.random();
        let held = match self.take(random, name, attempt, line).await {
            Ok(held) => held,
            Err(result) => return result,
        };
        if !held.may_begin() || random.random_ratio(1, 6) {
            if self.give_back(random, name, held.grant).await {
                self.come_back(random, name, held.grant).await;
            }
            return ClientResult::Other("released".to_owned());
        }
        let nonce = self.execute(name, held);
        sleep(Duration::from_millis(random.random_range(1..400))).await;
        self.finish(random, name, held, nonce).await
    }

    /// Claims a key. Returns the grant, or the response received instead.
    pub(super) async fn take(
        &self,
        random: &mut StdRng,
        name: &Name,
        attempt: u128,
        line: Line,
    ) -> Result<Held, ClientResult> {
        let begin_by = Instant::now() + (lease_of(attempt).to_std() - MARGIN);
        for _ in 0..4 {
            let (copied, way) = (name.clone(), line.clone());
            let response = self
                .with_node(random, move |node| async move {
                    let claim = claim(&node, &copied, 0, attempt).ok()?;
                    submit(&way, &node, Command::Claim(claim)).await
                })
                .await;
            match response {
                Some(Outcome::Granted { grant, generation, .. }) => {
                    return Ok(Held { grant, generation: generation.as_number(), begin_by });
                }
                Some(Outcome::Superseded) | None => sleep(Duration::from_millis(20)).await,
                Some(outcome) => {
                    line.leave();
                    return Err(said(outcome));
                }
            }
        }
        Err(ClientResult::Gone)
    }

    /// Releases an unused grant, and returns whether the release was acknowledged.
    pub(super) async fn give_back(&self, random: &mut StdRng, name: &Name, grant: Grant) -> bool {
        let fence = grant.fence.as_number();
        self.world.history.add(What::Released { name: name.clone(), fence });
        let release =
            Command::Release { name: name_of(name), grant, evidence: ReleaseEvidence::NotSent };
        matches!(self.tell(random, release).await, Some(Outcome::Released))
    }

    /// Executes the work and returns its nonce.
    pub(super) fn execute(&self, name: &Name, held: Held) -> String {
        self.upstream.execute(held.job(name))
    }

    async fn finish(
        &self,
        random: &mut StdRng,
        name: &Name,
        held: Held,
        nonce: String,
    ) -> ClientResult {
        let grant = held.grant;
        match random.random_range(0..20) {
            0 | 1 => ClientResult::Gone,
            2 | 3 => {
                let unknown =
                    Command::Unknown { name: name_of(name), grant, cause: Cause::Reported };
                if let Some(Outcome::Unknown { .. }) = self.tell(random, unknown).await {
                    self.renew_again(random, name, grant).await;
                }
                ClientResult::Other("unknown".to_owned())
            }
            lucky => {
                if lucky < 8 {
                    sleep(Duration::from_millis(random.random_range(500..6000))).await;
                    let renew = Command::Renew { name: name_of(name), grant, lease: LEASE };
                    self.tell(random, renew).await;
                }
                self.complete(random, name, held, nonce).await
            }
        }
    }

    /// Reports the work as completed.
    pub(super) async fn complete(
        &self,
        random: &mut StdRng,
        name: &Name,
        held: Held,
        nonce: String,
    ) -> ClientResult {
        let Held { grant, generation, .. } = held;
        let fence = grant.fence.as_number();
        self.world.history.add(What::Completing { name: name.clone(), fence });
        let response = gateway::stored(&nonce);
        let complete = Command::Complete { name: name_of(name), grant, response };
        match self.tell(random, complete).await {
            Some(Outcome::Completed) => ClientResult::Own { generation, nonce },
            other => ClientResult::Other(format!("{other:?}").chars().take(40).collect()),
        }
    }

    /// Submits a late completion for a grant that was already released.
    pub(super) async fn come_back(&self, random: &mut StdRng, name: &Name, grant: Grant) {
        sleep(Duration::from_millis(random.random_range(1..1500))).await;
        let response = gateway::stored("never ran");
        let complete = Command::Complete { name: name_of(name), grant, response };
        if let Some(Outcome::Completed) = self.tell(random, complete).await {
            self.revived(name, grant, "what was given back was completed");
        }
    }

    /// Tries to renew a relinquished grant.
    async fn renew_again(&self, random: &mut StdRng, name: &Name, grant: Grant) {
        sleep(Duration::from_millis(random.random_range(1..500))).await;
        let renew = Command::Renew { name: name_of(name), grant, lease: LEASE };
        if let Some(Outcome::Renewed { .. }) = self.tell(random, renew).await {
            self.revived(name, grant, "what was given up was renewed");
        }
    }

    fn revived(&self, name: &Name, grant: Grant, how: &'static str) {
        let (name, fence) = (name.clone(), grant.fence.as_number());
        self.world.history.add(What::Revived { name, fence, how });
    }
}
