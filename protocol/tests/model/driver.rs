//! The model's gateway driver. It performs exactly the execution's actions unless a bug is
//! injected.

use std::sync::Arc;

use protocol::command::{Command, CommandOutput, Outcome};
use protocol::execution::{Action, ClientResponse, Event, Execution, Failure, RecordAt};
use protocol::lease::{Fence, PAUSE, claim_ttl};
use protocol::record::State;
use protocol::time::Millis;
use protocol::{Fingerprint, ReleaseEvidence};

use super::config::Config;
use super::gateway::{ClientResult, Connecting, Knowing, Request, Stage};
use super::shard::live;
use super::variant::Variant;
use super::witness::Rule;
use super::world::{Address, Parcel, ShardRequest, World, fingerprint, stamp};

impl World {
    /// Delivers a client request to a gateway.
    pub(crate) fn begin(&mut self, config: &Config, gateway: usize, knowing: Knowing) {
        let claim = self.claim(config, gateway, knowing);
        let (mut execution, actions) =
            Execution::begin(claim, Millis::new(config.answer_within), Millis::new(self.now));
        execution.renew_until_stored();
        if config.early {
            execution.allow_early_response();
        }
        if let Some(span) = config.listens_for {
            execution.keep_listening(Millis::new(span));
        }
        self.gateways[gateway].stage = Stage::Live(Arc::new(execution));
        self.carry_out(config, gateway, actions);
    }

    /// Delivers an event to a gateway's execution.
    pub(crate) fn tell(&mut self, config: &Config, gateway: usize, event: Event) {
        let now = self.now - self.gateways[gateway].clock_is_behind(config, self.now);
        self.gateways[gateway].asleep = false;
        if let Stage::Live(execution) = &mut self.gateways[gateway].stage {
            let actions = Arc::make_mut(execution).handle(Millis::new(now), event);
            self.carry_out(config, gateway, actions);
        }
    }

    /// Delivers a shard reply to a gateway.
    pub(crate) fn reply(
        &mut self,
        config: &Config,
        gateway: usize,
        number: u32,
        decided: CommandOutput,
    ) {
        let awaited = &mut self.gateways[gateway].awaited;
        awaited.remove(&number);
        let (mut number, mut decided) = (number, decided);
        match (config.variant, &decided.outcome) {
            (Some(Variant::SupersededIsFinal), Outcome::Superseded) => {
                self.gateways[gateway].leave();
                return;
            }
            (Some(Variant::BelievesOldReply), _) => {
                // Attribute the reply to the latest copy.
                number = awaited.pop_last().map_or(number, |(newest, _)| newest);
            }
            (Some(Variant::OwnAnswerOnStale), Outcome::Stale { .. })
                if self.gateways[gateway].kept.is_some() =>
            {
                decided.outcome = Outcome::Completed;
            }
            _ => {}
        }
        self.tell(config, gateway, Event::Reply { number, reply: Ok(decided) });
    }

    /// Delivers the result of a read through the log.
    pub(crate) fn read(&mut self, config: &Config, gateway: usize, number: u32) {
        self.gateways[gateway].awaited.remove(&number);
        let record = self.shard.record.clone().map(Box::new);
        let found = RecordAt { at: self.shard.time, record };
        self.tell(config, gateway, Event::Read { number, reply: Ok(found) });
    }

    /// Times out a shard request. It may still reach the shard.
    pub(crate) fn time_out(&mut self, config: &Config, gateway: usize, number: u32) {
        let Some(request) = self.gateways[gateway].awaited.remove(&number) else { return };
        if let Some(parcel) = self.wire.get_mut(&Address { sender: Some(gateway), number }) {
            parcel.delayed = true;
        }
        let ShardRequest::Command(command) = &*request else {
            let reply = Err(Failure::Indefinite);
            return self.tell(config, gateway, Event::Read { number, reply });
        };
        let mut reply = Err(Failure::Indefinite);
        match (config.variant, command) {
            (Some(Variant::ClaimsAgainUnconfirmed), Command::Release { .. }) => {
                let position = self.shard.shard_position();
                reply = Ok(CommandOutput { outcome: Outcome::Released, basis: position });
            }
            (Some(Variant::ReleasesOnFailedRenewal), Command::Renew { name, grant, .. }) => {
                let release = Command::Release {
                    name: name.clone(),
                    grant: *grant,
                    evidence: ReleaseEvidence::NotSent,
                };
                self.send(gateway, u32::MAX, Arc::new(ShardRequest::Command(release)));
                self.gateways[gateway].leave();
                return;
            }
            _ => {}
        }
        self.tell(config, gateway, Event::Reply { number, reply });
    }

    /// Fails a shard request definitely.
    pub(crate) fn refuse(&mut self, config: &Config, address: Address) {
        let Address { sender: Some(gateway), number } = address else { return };
        self.wire.remove(&address);
        let event = match self.gateways[gateway].awaited.remove(&number).as_deref() {
            Some(ShardRequest::Read) => Event::Read { number, reply: Err(Failure::Definite) },
            Some(ShardRequest::Command(_)) => {
                Event::Reply { number, reply: Err(Failure::Definite) }
            }
            None => return,
        };
        self.tell(config, gateway, event);
    }

    /// Whether the `GivesUpByFirstCopy` bug can trigger.
    pub(crate) fn may_give_up(&self, config: &Config, gateway: usize) -> bool {
        let gateway = &self.gateways[gateway];
        let Some((first, _)) = gateway.copies else { return false };
        let first_ends = stamp(first, 0).plus(claim_ttl(Millis::new(config.lease)));
        config.breaks(Variant::GivesUpByFirstCopy)
            && gateway.result == Some(ClientResult::NotRun)
            && self.leader_time(config) > first_ends
    }

    fn carry_out(&mut self, config: &Config, gateway: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Submit { number, command } => {
                    self.gateways[gateway].note_copies(&command, self.now);
                    if let Command::Complete { grant, response, .. } = &command
                        && config.breaks(Variant::EarlyWithTakeover)
                    {
                        self.witness.observe_early_response(grant.fence, response);
                    }
                    self.submit_request(gateway, number, ShardRequest::Command(command));
                }
                Action::Read { number, .. } => {
                    self.submit_request(gateway, number, ShardRequest::Read)
                }
                Action::Connect { fence, .. } => {
                    let since = self.now;
                    self.gateways[gateway].connecting =
                        Some(Connecting { fence, since, delayed: false });
                }
                Action::Send => self.bytes_leave(config, gateway),
                Action::CloseUpstream => self.gateways[gateway].close(),
                Action::Answer(response) => self.respond_to_client(config, gateway, &response),
                Action::Finish => self.gateways[gateway].leave(),
            }
        }
    }

    fn submit_request(&mut self, gateway: usize, number: u32, request: ShardRequest) {
        let request = Arc::new(request);
        self.gateways[gateway].awaited.insert(number, Arc::clone(&request));
        self.send(gateway, number, request);
    }

    fn send(&mut self, gateway: usize, number: u32, request: Arc<ShardRequest>) {
        let address = Address { sender: Some(gateway), number };
        self.wire.insert(address, Parcel::new(request, None));
    }

    fn bytes_leave(&mut self, config: &Config, gateway: usize) {
        let Some(Connecting { fence, .. }) = self.gateways[gateway].connecting.take() else {
            return;
        };
        // The wait for a late response counts from the first copy of the claim.
        let claimed_at = self.gateways[gateway].copies.map_or(self.now, |(first, _)| first);
        let queued_for = config.listens_for.filter(|_| config.queues);
        let request = Request {
            fence,
            sent_at: self.now,
            queued_until: queued_for.map(|span| claimed_at + span),
            executed: false,
            connected: true,
            delayed: false,
        };
        self.gateways[gateway].request = Some(request);
        self.witness.bytes_left(fence);
        if self.gateways[gateway].result == Some(ClientResult::NotRun) {
            self.witness.breaks(Rule::NotRunIsTrue);
        }
        if !self.is_leased(config, fence) {
            self.witness.breaks(Rule::SentUnderLease);
        }
    }

    /// Whether the fence's lease is valid on every leader's clock until a write that starts now
    /// reaches the network.
    fn is_leased(&self, config: &Config, fence: Fence) -> bool {
        if fence.epoch() < self.shard.epoch {
            // The shard that granted it is gone.
            return true;
        }
        let latest = config.leaders.iter().copied().max().unwrap_or_default();
        let on_wire = stamp(self.now, latest).plus(PAUSE);
        live(self.shard.record.as_ref()).is_some_and(|generation| {
            let State::InFlight { lease_until } = generation.state else { return false };
            generation.fence == fence && on_wire < lease_until
        })
    }

    /// Records and validates the client's response.
    fn respond_to_client(&mut self, config: &Config, gateway: usize, response: &ClientResponse) {
        let result = match response {
            ClientResponse::Own => {
                if let Some((fence, own)) = &self.gateways[gateway].kept {
                    match config.early && self.is_leased(config, *fence) {
                        true => self.witness.observe_early_response(*fence, own),
                        false => self.witness.observe_own_response(*fence, own),
                    }
                }
                ClientResult::Outcome
            }
            ClientResponse::Replay(replay) => {
                self.witness.outcome(replay.generation, &replay.response);
                let request = fingerprint(config.requests[gateway]);
                if !self.is_present(replay.generation, request) {
                    self.witness.breaks(Rule::OwnReplay);
                }
                ClientResult::Outcome
            }
            ClientResponse::InProgress { .. }
            | ClientResponse::Reused { .. }
            | ClientResponse::OtherOperation
            | ClientResponse::Indeterminate
            | ClientResponse::Forgetting { .. } => ClientResult::Refused,
            ClientResponse::PassThrough
            | ClientResponse::Unreachable { .. }
            | ClientResponse::ShardUnavailable => ClientResult::NotRun,
            ClientResponse::OutcomePending | ClientResponse::OutcomeUnknown(_) => {
                ClientResult::Unknown
            }
        };
        let sent = self.gateways[gateway].request.map(|request| request.fence);
        if result == ClientResult::NotRun
            && sent.is_some_and(|fence| self.witness.has_executed(fence))
        {
            self.witness.breaks(Rule::NotRunIsTrue);
        }
        self.gateways[gateway].result = Some(result);
        if config.breaks(Variant::GivesUp) && *response == ClientResponse::ShardUnavailable {
            self.gateways[gateway].leave();
        }
    }

    /// Whether `generation` is current and was created by `request`.
    fn is_present(&self, generation: Fence, request: Fingerprint) -> bool {
        live(self.shard.record.as_ref())
            .is_some_and(|present| present.id == generation && present.print.fingerprint == request)
    }
}
