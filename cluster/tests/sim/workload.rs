//! The workload: gateway clients, workers, operators and readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster::Client;
use protocol::command::{Claim, ReleaseEvidence, Verdict as Decision};
use protocol::journal::{Access, Database, JournalClaim, Sender};
use protocol::lineage::Handover;
use protocol::record::{OnUnknown, RecordPolicy, Retention, State};
use protocol::{
    Command, Fence, Fingerprint, HolderId, IdempotencyKey, Millis, Outcome, Record, RecordName,
    Scope, Token,
};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::gateway::{self, Driver};
use super::history::{ClientResult, Name, Seen, Verdict, What};
use super::post::{Line, Post};
use super::resends::is_resumed;
use super::upstream::Upstream;
use super::world::{NODES, World};

const TENANTS: [&str; 2] = ["acme", "brew"];
pub(super) const LEASE: Millis = Millis::from_secs(3);
/// The minimum lease. Some claims use it so that grants arrive too late to be used.
const SHORT_LEASE: Millis = Millis::from_secs(2);
/// The shortest lease that is meant to outlast faults between regions.
const USUAL_LEASE: Millis = Millis::from_secs(5);
/// The lease time that must remain when a holder starts, to allow for clock skew and pauses.
pub(crate) const MARGIN: Duration = Duration::from_millis(1250);
const MAX_EXECUTION: Millis = Millis::from_secs(5);
/// The retention of short-lived keys. All other keys outlast the run.
pub(crate) const SHORT_RETENTION: Duration = Duration::from_secs(8);
const DOWNSTREAM_RETENTION: Millis = Millis::from_secs(60);
/// The number of keys in use at a time. The set rotates periodically.
const KEYS: u64 = 3;
const KEYS_LAST: u64 = 6;

/// The clients of a run. Clones share the request counter.
#[derive(Clone)]
pub(crate) struct Users {
    pub(crate) world: World,
    pub(crate) upstream: Upstream,
    pub(super) post: Post,
    requests: Arc<AtomicU64>,
}

pub(super) fn lease_of(attempt: u128) -> Millis {
    if attempt.is_multiple_of(4) { SHORT_LEASE } else { LEASE }
}

/// Whether a key has [`USUAL_LEASE`] and an upstream that responds at once, to measure the cluster.
pub(crate) fn is_usual(key: &str) -> bool {
    key.starts_with("usual")
}

/// Whether the outcomes of a key are kept for [`SHORT_RETENTION`] only.
pub(crate) fn is_short(key: &str) -> bool {
    key.starts_with("short")
}

/// Whether requests for a key may run late, long after the connection has ended. Operators never
/// release such a key by force.
pub(crate) fn is_late(key: &str) -> bool {
    key.starts_with("late")
}

/// Whether upstream connections for this key are slow.
pub(crate) fn is_far(key: &str) -> bool {
    key.starts_with("far")
}

/// Whether another attempt may take a key over.
pub(crate) fn is_takeover(key: &str) -> bool {
    key.starts_with("takeover")
}

impl Users {
    /// Clients with reliable command delivery.
    pub(crate) fn new(world: World, upstream: Upstream) -> Self {
        let post = Post::reliable(world.clone());
        Self { world, upstream, post, requests: Arc::default() }
    }

    /// The same clients, with commands delivered by `post`.
    pub(crate) fn by(self, post: Post) -> Self {
        Self { post, ..self }
    }

    pub(super) fn some_name(&self, random: &mut StdRng) -> Name {
        let period = self.world.history.now().as_secs() / KEYS_LAST;
        let kind = ["plain", "plain", "short", "takeover", "late"][random.random_range(0..5)];
        // Also retry earlier keys, most of which are completed.
        let period = period.saturating_sub(u64::from(random.random_ratio(1, 4)));
        let key = format!("{kind}-{period}-{}", random.random_range(0..KEYS));
        Name { tenant: TENANTS[random.random_range(0..TENANTS.len())], key }
    }

    pub(super) fn next_request(&self) -> u64 {
        self.requests.fetch_add(1, Ordering::Relaxed)
    }

    /// Runs a gateway client that sends requests sequentially to random nodes.
    pub(crate) async fn client(self, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(5..400))).await;
            let name = self.some_name(&mut random);
            let payload = u8::from(random.random_ratio(1, 12));
            // Retry while the key is in progress.
            for _ in 0..4 {
                let (node, attempt) = (random.random_range(0..NODES), random.random());
                if self.send_request(node, name.clone(), payload, attempt).await
                    != ClientResult::InProgress
                {
                    break;
                }
                sleep(Duration::from_millis(random.random_range(50..700))).await;
            }
        }
    }

    /// Sends one request through a gateway and waits for the response.
    pub(crate) async fn send_request(
        &self,
        node: usize,
        name: Name,
        payload: u8,
        attempt: u128,
    ) -> ClientResult {
        self.request_via(self.post.line(), node, name, payload, attempt).await
    }

    /// Like `ask`, over the given link to the cluster.
    pub(super) async fn request_via(
        &self,
        line: Line,
        node: usize,
        name: Name,
        payload: u8,
        attempt: u128,
    ) -> ClientResult {
        let request = self.next_request();
        let history = &self.world.history;
        history.add(What::Requested { request, name: name.clone(), payload, node });
        let result = match self.world.process(node) {
            None => {
                history.add(What::Finished { request });
                ClientResult::Gone
            }
            Some((machine, process)) => {
                let (client, response) = oneshot::channel();
                let (upstream, name) = (self.upstream.clone(), name.clone());
                let history = history.clone();
                machine.spawn(async move {
                    match claim(&process, &name, payload, attempt) {
                        Err(error) => drop(client.send(ClientResult::Other(error))),
                        Ok(claim) => {
                            let (client, node, history) = (Some(client), process, history.clone());
                            let driver = Driver {
                                node,
                                upstream,
                                claim,
                                name,
                                payload,
                                history,
                                line,
                                client,
                            };
                            driver.run().await;
                        }
                    }
                    history.add(What::Finished { request });
                });
                let response = timeout(Duration::from_secs(9), response).await;
                response
                    .map_or(ClientResult::Gone, |response| response.unwrap_or(ClientResult::Gone))
            }
        };
        history.add(What::Responded { request, name, payload, result: result.clone() });
        result
    }

    /// Claims a new key at a node until it is granted.
    pub(crate) async fn until_granted(&self, node: usize, name: &Name, attempt: u128) {
        loop {
            let Some((machine, process)) = self.world.process(node) else { return };
            let name = name.clone();
            let result = machine.spawn(async move {
                let claim = Command::Claim(claim(&process, &name, 0, attempt).ok()?);
                let until = gateway::now() + Duration::from_secs(2);
                process.submit(claim, until).await.ok()
            });
            let result = result.await.ok().flatten().map(|decided| decided.outcome);
            if let Some(Outcome::Granted { .. }) = result {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Retries an idempotent command until it gets a reply.
    pub(super) async fn tell(&self, random: &mut StdRng, command: Command) -> Option<Outcome> {
        let by_operator = matches!(command, Command::Resolve { .. } | Command::Forget { .. });
        let line = if by_operator { self.post.impatient() } else { self.post.line() };
        for _ in 0..4 {
            let (command, line) = (command.clone(), line.clone());
            let result = self
                .with_node(random, move |node| async move { submit(&line, &node, command).await });
            if let Some(outcome) = result.await {
                return Some(outcome);
            }
            sleep(Duration::from_millis(50)).await;
        }
        None
    }

    /// Runs an operation on any running node, with a two-second timeout.
    pub(super) async fn with_node<T, F>(
        &self,
        random: &mut StdRng,
        work: impl FnOnce(Client) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Option<T>> + Send + 'static,
        T: Send + 'static,
    {
        self.on(random.random_range(0..NODES), work).await
    }

    /// Like `with_node`, on a specific node.
    pub(super) async fn on<T, F>(&self, node: usize, work: impl FnOnce(Client) -> F) -> Option<T>
    where
        F: Future<Output = Option<T>> + Send + 'static,
        T: Send + 'static,
    {
        let (machine, node) = self.world.process(node)?;
        let done = machine.spawn(work(node));
        timeout(Duration::from_millis(2500), done).await.ok()?.ok()?
    }

    /// Resolves indeterminate records.
    pub(crate) async fn settler(self, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(50..400))).await;
            self.resolve(&mut random).await;
        }
    }

    /// Forgets outcomes.
    pub(crate) async fn forgetter(self, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(300..1500))).await;
            self.forget(&mut random).await;
        }
    }

    async fn resolve(&self, random: &mut StdRng) {
        let listed = self.with_node(random, |node| async move {
            node.unsettled(None, 20, gateway::now() + Duration::from_secs(2)).await.ok()
        });
        let Some(listed) = listed.await else { return };
        // The newest record's request may still be executing.
        let any = random.random_range(0..listed.len().max(1));
        let place = if random.random() { any } else { listed.len().saturating_sub(1) };
        let Some(chosen) = listed.get(place) else { return };
        let (Record::Live(generation), Some(name)) = (&chosen.record, known(&chosen.name)) else {
            return;
        };
        let released = random.random_ratio(2, 3);
        let verdict = if released { Verdict::Released } else { Verdict::Completed };
        let force = !is_late(&name.key) && random.random();
        let decision = self.decision(&name, generation.fence, verdict, force);
        self.tell(random, decision).await;
    }

    /// The command that resolves a fence.
    pub(super) fn decision(
        &self,
        name: &Name,
        fence: Fence,
        verdict: Verdict,
        force: bool,
    ) -> Command {
        let request = What::Operator { name: name.clone(), fence: fence.as_number(), verdict };
        self.world.history.add(request);
        Command::Resolve {
            name: name_of(name),
            fence,
            verdict: match verdict {
                Verdict::Completed => Decision::Completed(gateway::stored("operator")),
                _ => Decision::Released(ReleaseEvidence::Operator),
            },
            by: "operator".to_owned(),
            reason: "asked the bank".to_owned(),
            force,
            handover: Handover::None,
        }
    }

    async fn forget(&self, random: &mut StdRng) {
        let mut name = self.some_name(random);
        let mut seen = self.read(random, &name).await;
        for _ in 0..5 {
            if matches!(seen, Seen::Done { .. }) {
                break;
            }
            name = self.some_name(random);
            seen = self.read(random, &name).await;
        }
        let Seen::Done { fence, .. } = seen else { return };
        let mut asks = JoinSet::new();
        for _ in 0..5 {
            let (node, attempt) = (random.random_range(0..NODES), random.random());
            let after = Duration::from_millis(random.random_range(50..1500));
            let (users, name) = (self.clone(), name.clone());
            asks.spawn(async move {
                sleep(after).await;
                users.send_request(node, name, 0, attempt).await;
            });
        }
        let removal = self.removal(&name, fence);
        self.tell(random, removal).await;
        asks.join_all().await;
    }

    /// The command that forgets an outcome.
    pub(super) fn removal(&self, name: &Name, fence: u64) -> Command {
        let verdict = Verdict::Forgotten;
        self.world.history.add(What::Operator { name: name.clone(), fence, verdict });
        Command::Forget { name: name_of(name), fence: Fence::from_number(fence) }
    }

    /// Looks records up through the log, at any node.
    pub(crate) async fn reader(self, mut random: StdRng) {
        loop {
            sleep(Duration::from_millis(random.random_range(20..300))).await;
            let mut name = self.some_name(&mut random);
            if random.random_ratio(1, 4) {
                name.key.push_str("-claimed");
            }
            self.read(&mut random, &name).await;
        }
    }

    pub(super) async fn read(&self, random: &mut StdRng, name: &Name) -> Seen {
        let requested_at = self.world.history.now();
        let node = random.random_range(0..NODES);
        match self.look(node, name, Duration::from_secs(2)).await {
            None => Seen::NoResponse,
            Some(seen) => {
                let (name, seen_too) = (name.clone(), seen.clone());
                self.world.history.add(What::Read { requested_at, name, node, seen: seen_too });
                seen
            }
        }
    }

    /// Reads a record through the log on the given node.
    pub(crate) async fn look(&self, node: usize, name: &Name, timeout: Duration) -> Option<Seen> {
        let (machine, process) = self.world.process(node)?;
        let name = name_of(name);
        let found = machine
            .spawn(async move { process.read(&name, gateway::now() + timeout).await })
            .await
            .ok()?
            .ok()?;
        Some(seen(found.record.as_ref()))
    }
}

fn seen(record: Option<&Record>) -> Seen {
    let Some(generation) = record.and_then(Record::generation) else { return Seen::Absent };
    let held = |state| Seen::Held { fence: generation.fence.as_number(), state };
    match &generation.state {
        State::Done { revisions, .. } => Seen::Done {
            generation: generation.id.as_number(),
            fence: generation.fence.as_number(),
            nonce: gateway::nonce_of(&revisions[0].response),
        },
        State::Forgotten { .. } => Seen::Forgotten,
        State::InFlight { .. } => held("in flight"),
        State::Over { .. } => held("over"),
        State::Indeterminate { .. } => held("indeterminate"),
    }
}

pub(super) fn said(outcome: Outcome) -> ClientResult {
    match outcome {
        Outcome::Replay(replay) => ClientResult::Replay {
            generation: replay.generation.as_number(),
            nonce: gateway::nonce_of(&replay.response),
        },
        Outcome::InProgress { .. } => ClientResult::InProgress,
        Outcome::Reused { .. } => ClientResult::Reused,
        Outcome::Indeterminate => ClientResult::Indeterminate,
        other => ClientResult::Other(format!("{other:?}").chars().take(40).collect()),
    }
}

pub(super) async fn submit(line: &Line, node: &Client, command: Command) -> Option<Outcome> {
    line.send(node, command).await.reply.ok().map(|decided| decided.outcome)
}

/// Converts a harness name to a record name.
pub(crate) fn name_of(name: &Name) -> RecordName {
    let scope = Scope {
        tenant: name.tenant.to_owned(),
        home: None,
        sub_account: vec![],
        credential: None,
        operation: Some("orders".to_owned()),
    };
    RecordName::new(&scope, &IdempotencyKey::from_text(&name.key, 255).unwrap())
}

pub(crate) fn known(name: &RecordName) -> Option<Name> {
    let (scope, key) = name.parts()?;
    let tenant = TENANTS.into_iter().find(|tenant| *tenant == scope.tenant)?;
    Some(Name { tenant, key })
}

pub(super) fn claim(
    node: &Client,
    name: &Name,
    payload: u8,
    attempt: u128,
) -> Result<Claim, String> {
    let record = name_of(name);
    let takeover =
        OnUnknown::Takeover { downstream_retention: DOWNSTREAM_RETENTION, by_client_key: true };
    let retention =
        if is_short(&name.key) { SHORT_RETENTION.as_millis() as u64 } else { 86_400_000 };
    let database = Database { id: "primary".into(), spans_restore: true, ..Database::default() };
    let journal = JournalClaim {
        limits_crashes: true,
        sender: Some(Sender::Gateway(database)),
        is_required: true,
        access: Access::Always,
        ..JournalClaim::new(&record, DOWNSTREAM_RETENTION)
    };
    Ok(Claim {
        naming: 0,
        seen: node.seen(&record).map_err(|error| error.to_string())?,
        name: record,
        holder: HolderId::of(b"simulated", &attempt.to_be_bytes()),
        print: Fingerprint { version: 1, digest: [payload; 32] }.into(),
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        keeps_attempts: is_resumed(&name.key),
        caller_tag_bytes: 0,
        journal: is_resumed(&name.key).then(|| Box::new(journal)),
        lookup_max_age: None,
        operation: None,
        lease: if is_usual(&name.key) { USUAL_LEASE } else { lease_of(attempt) },
        terms: RecordPolicy {
            retention: Retention::For(Millis::new(retention)),
            on_unknown: if is_takeover(&name.key) { takeover } else { OnUnknown::FailClosed },
            max_execution: MAX_EXECUTION,
            expires_unknown: false,
        },
        token: Token::new(attempt.to_le_bytes()),
    })
}
