//! A simulated gateway. It drives the protocol's state machines as the real driver does,
//! but calls the simulated upstream instead of using HTTP.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cluster::{Certainty, Client, SubmitError};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use protocol::command::Claim;
use protocol::execution::resend::{Input, OperationState, Output, Resender, Schedule};
use protocol::execution::{
    Action, ClientResponse, Disposition, Event, Failure, RecordAt, Upstream as News,
};
use protocol::journal::{Marker, Progress};
use protocol::response::StoredBody;
use protocol::{
    Command, CommandOutput, Fence, HolderId, Millis, Outcome, RecordName, StoredResponse, Token,
};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::history::{ClientResult, History, Name, What};
use super::injected_bugs;
use super::post::{Line, Received, in_time};
use super::upstream::{Job, Reply, Upstream};

const READ_WAIT: Duration = Duration::from_secs(2);
/// The client timeout, which exceeds the longest execution plus a lease expiry.
pub(crate) const RESPONSE_TIMEOUT: Millis = Millis::from_secs(8);
const RESEND_FOR: Millis = Millis::from_secs(4);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A request in flight.
pub(crate) struct Driver {
    pub(crate) node: Client,
    pub(crate) upstream: Upstream,
    pub(crate) claim: Claim,
    pub(crate) name: Name,
    pub(crate) payload: u8,
    pub(crate) history: History,
    pub(crate) line: Line,
    pub(crate) client: Option<oneshot::Sender<ClientResult>>,
}

/// A reply from the cluster.
enum Word {
    /// The result of the submission with this number.
    Submitted {
        number: u32,
        command: Box<Command>,
        received: Received,
    },
    Read(Event),
}

/// Driver state outside the state machine.
struct Run {
    driver: Driver,
    resender: Resender,
    replies: FuturesUnordered<Boxed<Word>>,
    /// The creation times of the claim copies that may have been granted since the last confirmed
    /// release.
    copies: BTreeMap<u32, Millis>,
    exchange: Option<Boxed<(News, Option<String>)>>,
    attempt: Option<(Fence, Fence)>,
    nonce: Option<String>,
    /// When the current connection attempt started, on the lease clock.
    connecting: Option<Millis>,
}

/// The current time for deadlines, on the paused runtime's clock.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The state of an operation that has shown a marker.
pub(crate) fn journaled_operation() -> Mutex<OperationState> {
    let mut operation = OperationState::default();
    operation.has_journal = Some(true);
    Mutex::new(operation)
}

impl Driver {
    /// Runs to completion, even if the client disconnects.
    pub(crate) async fn run(self) {
        self.run_within(&journaled_operation()).await;
    }

    /// Like [`Self::run`], with a resend budget that other requests share.
    pub(crate) async fn run_within(self, operation: &Mutex<OperationState>) {
        let begun = boot(&self.node);
        let seed = u128::from_le_bytes(*self.claim.token.as_bytes()) as u64;
        let schedule = Schedule {
            answer_within: RESPONSE_TIMEOUT,
            resend_for: if self.claim.is_background() { Millis::ZERO } else { RESEND_FOR },
            responds_early: false,
            seed,
        };
        let (resender, mut outputs) = Resender::begin(self.claim.clone(), schedule, begun);
        let mut run = Run {
            driver: self,
            resender,
            replies: FuturesUnordered::new(),
            copies: BTreeMap::new(),
            exchange: None,
            attempt: None,
            nonce: None,
            connecting: None,
        };
        loop {
            let mut prepared = None;
            for output in outputs {
                let Output::Attempt(action) = output else {
                    prepared = Some(run.prepare_resend());
                    continue;
                };
                if matches!(action, Action::Finish) || run.driver.leaves(&action).await {
                    return run.driver.line.leave();
                }
                run.carry_out(action);
            }
            let input = match prepared {
                Some(input) => input,
                None => run.next_input().await,
            };
            let (now, node) = (run.clock(), &run.driver.node);
            run.resender.wait_through_election(now, |claim| node.awaits_election(&claim.name));
            outputs = run.resender.handle(now, input, &mut operation.lock().unwrap());
        }
    }

    /// Whether an injected bug makes the gateway abandon the request at this action.
    async fn leaves(&self, action: &Action) -> bool {
        if !injected_bugs::gives_up(action) || !injected_bugs::looks_first() {
            return injected_bugs::gives_up(action);
        }
        let found = in_time(self.node.read(&self.claim.name, now() + READ_WAIT)).await;
        found.is_ok_and(|found| !injected_bugs::is_held(found.record.as_ref(), &self.claim))
    }
}

impl Run {
    /// The current time on the lease clock.
    fn clock(&self) -> Millis {
        injected_bugs::clock(boot(&self.driver.node), self.connecting, &self.copies)
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Submit { number, command } => self.submit(number, command),
            Action::Read { number, name } => self.read(number, name),
            Action::Connect { fence, generation, .. } => {
                self.attempt = Some((fence, generation));
                self.connecting = Some(boot(&self.driver.node));
                let (took, there) = self.driver.upstream.connecting(&self.driver.name);
                self.exchange = Some(Box::pin(async move {
                    sleep(took).await;
                    let unsent = News::Unsent { pooled: false };
                    (if there { News::Ready } else { unsent }, None)
                }));
            }
            Action::Send => self.send(),
            Action::CloseUpstream => self.exchange = None,
            Action::Answer(response) => self.respond(response),
            Action::Finish => {}
        }
    }

    fn submit(&mut self, number: u32, mut command: Command) {
        injected_bugs::forget_grant(&mut command);
        if let (Command::Unknown { cause, .. }, Some(_)) = (&mut command, self.resender.journal()) {
            *cause = self.resender.cause();
        }
        if let Command::Release { grant, .. } = &command {
            let (name, fence) = (self.driver.name.clone(), grant.fence.as_number());
            self.driver.history.add(What::Released { name, fence });
        }
        if let Command::Complete { grant, .. } = &command {
            let (name, fence) = (self.driver.name.clone(), grant.fence.as_number());
            self.driver.history.add(What::Completing { name, fence });
        }
        let (node, history) = (self.driver.node.clone(), self.driver.history.clone());
        let command = Box::new(command);
        if let Command::Claim(claim) = &*command {
            // Simulated disk reads complete at once.
            if let Some(decided) = node.replay_local(claim).now_or_never().flatten() {
                let received = Received { reply: Ok(decided), later: None };
                let word = Word::Submitted { number, command, received };
                return self.replies.push(Box::pin(std::future::ready(word)));
            }
            self.copies.insert(number, boot(&node));
        }
        let (name, line) = (self.driver.name.clone(), self.driver.line.clone());
        self.replies.push(Box::pin(async move {
            let received = line.send(&node, (*command).clone()).await;
            let instead = injected_bugs::release_instead(&command, received.reply.is_err());
            if let Some((release, fence)) = instead {
                history.add(What::Released { name, fence });
                line.send(&node, release).await;
            }
            Word::Submitted { number, command, received }
        }));
    }

    /// Handles a submission's result, and schedules any delayed reply as another event.
    fn submitted(&mut self, number: u32, command: Box<Command>, received: Received) -> Event {
        match (&*command, &received.reply) {
            (Command::Claim(_), Err(error)) if error.certainty() == Certainty::Definite => {
                self.copies.remove(&number);
            }
            // A stale release was either applied earlier or refers to another holder's grant.
            (
                Command::Release { .. },
                Ok(CommandOutput { outcome: Outcome::Released | Outcome::Stale { .. }, .. }),
            ) => self.copies.retain(|copy, _| *copy > number),
            _ => {}
        }
        let event = injected_bugs::misheard(
            number,
            &command,
            received.reply.map_err(failure),
            &self.copies,
        );
        if let Some((after, reply)) = received.later {
            self.replies.push(Box::pin(async move {
                sleep(after).await;
                Word::Submitted { number, command, received: Received { reply, later: None } }
            }));
        }
        event
    }

    fn read(&mut self, number: u32, name: RecordName) {
        let node = self.driver.node.clone();
        self.replies.push(Box::pin(async move {
            let reply = in_time(node.read(&name, now() + READ_WAIT)).await;
            let reply = reply
                .map(|found| RecordAt { at: found.basis.time, record: found.record.map(Box::new) })
                .map_err(failure);
            Word::Read(Event::Read { number, reply })
        }));
    }

    fn send(&mut self) {
        let Some((fence, generation)) = self.attempt else { return };
        let now = self.clock();
        self.connecting = None;
        if now >= self.resender.execution().send_before() {
            self.exchange =
                Some(Box::pin(std::future::ready((News::Unsent { pooled: false }, None))));
            return;
        }
        let job = Job {
            name: self.driver.name.clone(),
            payload: self.driver.payload,
            generation: generation.as_number(),
            fence: fence.as_number(),
        };
        let first = self.copies.values().min().copied().unwrap_or_default();
        self.driver.history.add(What::Sent {
            name: job.name.clone(),
            fence: job.fence,
            claimed_for: boot(&self.driver.node).minus(first).to_std(),
            lease: self.driver.claim.lease.to_std(),
        });
        let reply = self.driver.upstream.send(job);
        self.exchange = Some(Box::pin(async move {
            let responded = |status, disposition| News::Answered { status, disposition };
            match reply.await {
                Ok(Reply::Done { nonce }) => {
                    let stored = Disposition::Store(stored(&nonce));
                    (responded(201, stored), Some(nonce))
                }
                Ok(Reply::Retryable) => (responded(503, Disposition::Retryable), None),
                Ok(Reply::Ambiguous) => (responded(504, Disposition::Unknown), None),
                Ok(Reply::InUse) => {
                    let stored = Disposition::Store(stored("in use"));
                    (responded(injected_bugs::status(409), stored), Some("in use".to_owned()))
                }
                Ok(Reply::Broken) | Err(_) => (News::Broken, None),
            }
        }));
    }

    fn respond(&mut self, response: ClientResponse) {
        let generation = self.attempt.map_or(0, |(_, generation)| generation.as_number());
        let result = match response {
            ClientResponse::Own => {
                ClientResult::Own { generation, nonce: self.nonce.clone().unwrap_or_default() }
            }
            ClientResponse::Replay(replay) => ClientResult::Replay {
                generation: replay.generation.as_number(),
                nonce: nonce_of(&replay.response),
            },
            ClientResponse::InProgress { .. } => ClientResult::InProgress,
            ClientResponse::Reused { .. } => ClientResult::Reused,
            ClientResponse::Indeterminate => ClientResult::Indeterminate,
            other => ClientResult::Other(format!("{other:?}")),
        };
        if let Some(client) = self.driver.client.take() {
            drop(client.send(result));
        }
    }

    fn prepare_resend(&mut self) -> Input {
        let Driver { node, claim, history, .. } = &mut self.driver;
        let attempt = u128::from_le_bytes(*claim.token.as_bytes()).wrapping_add(1).to_le_bytes();
        (claim.holder, claim.token) = (HolderId::of(b"resend", &attempt), Token::new(attempt));
        self.copies.clear();
        history.add(What::Installed("resent"));
        Input::Prepared(node.seen(&claim.name).ok().map(|seen| (seen, claim.holder, claim.token)))
    }

    async fn next_input(&mut self) -> Input {
        let event = self.next_event().await;
        if let Some(nap) = self.driver.line.nap(&event) {
            sleep(nap).await;
        }
        match event {
            Event::Upstream(News::Answered { status, disposition })
                if self.resender.journal().is_some() =>
            {
                let progress = match status {
                    201 => Progress::Marked(Marker::Complete),
                    _ => Progress::Failed,
                };
                let disposition =
                    if progress.is_outcome() { disposition } else { Disposition::Unknown };
                let response = News::Answered { status, disposition };
                Input::Response { response, progress, retry_after: Millis::from_secs(1) }
            }
            event => Input::Attempt(event),
        }
    }

    async fn next_event(&mut self) -> Event {
        let now = self.clock();
        let late = self.connecting.is_some() && injected_bugs::sends_late();
        let wake_at = self.resender.wake_at().filter(|_| !late);
        let wait = wake_at.map(|at| at.minus(now).to_std());
        let wake = async {
            match wait {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        let news = async {
            match &mut self.exchange {
                Some(step) => step.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            (news, nonce) = news => {
                self.exchange = None;
                self.nonce = nonce;
                Event::Upstream(news)
            }
            Some(word) = self.replies.next() => match word {
                Word::Submitted { number, command, received } => {
                    self.submitted(number, command, received)
                }
                Word::Read(event) => event,
            },
            () = wake => Event::Wake,
        }
    }
}

/// The stored response of an execution.
pub(crate) fn stored(nonce: &str) -> StoredResponse {
    let body = StoredBody::Whole(nonce.as_bytes().to_vec().into());
    StoredResponse { status: 201, headers: vec![], body }
}

/// The nonce of the execution that produced a stored response.
pub(crate) fn nonce_of(response: &StoredResponse) -> String {
    match &response.body {
        StoredBody::Whole(body) => String::from_utf8_lossy(body).into_owned(),
        other => format!("{other:?}"),
    }
}

pub(crate) fn boot(node: &Client) -> Millis {
    Millis::new(node.boot().as_millis() as u64)
}

fn failure(error: SubmitError) -> Failure {
    match error.certainty() {
        Certainty::Definite if error.is_lasting() => Failure::Lasting,
        Certainty::Definite => Failure::Definite,
        Certainty::Indefinite => Failure::Indefinite,
    }
}
