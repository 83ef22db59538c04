//! Model steps and their effects.

use protocol::command::{Command, CommandOutput};
use protocol::execution::{Event, Upstream};
use protocol::record::State;

use super::config::Config;
use super::delay::Pending;
use super::gateway::{Knowing, SlowReply, Stage};
use super::shard::live;
use super::witness::Rule;
use super::world::{Address, Budget, Parcel, ShardRequest, World, holder, name};

/// A state transition. Gateways are identified by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A client request arrives.
    Begin { gateway: usize, knowing: Knowing },
    /// A request arrives at the shard.
    Arrive(Address),
    /// A request arrives once more.
    ArriveAgain(Address),
    /// A separately delivered reply arrives at the gateway.
    Reply { gateway: usize, number: u32 },
    /// A request times out.
    TimeOut { gateway: usize, number: u32 },
    /// A request is refused before it was proposed.
    Refuse(Address),
    /// The connection to the upstream is ready.
    Ready(usize),
    /// Connecting to the upstream fails.
    Unreachable(usize),
    /// The upstream executes what it was sent.
    Execute(usize),
    /// The upstream responds.
    Answer(usize),
    /// The upstream rejects the request without executing it.
    TurnAway(usize),
    /// The downstream reports that an earlier attempt is in progress.
    InUse(usize),
    /// The connection to the upstream breaks.
    Break(usize),
    /// An abandoned request is lost before it reaches the upstream.
    Vanish(usize),
    /// The gateway pauses past its timer.
    Nap(usize),
    /// The gateway resumes.
    WakeUp(usize),
    /// The gateway's process ends.
    Crash(usize),
    /// An injected bug makes the gateway abandon its claim.
    GiveUp(usize),
    /// The leader proposes an expiry.
    Expire,
    /// An operator resolves an indeterminate record.
    Resolve { released: bool },
    /// The reconciler looks up the request at the upstream.
    LookUp { fails: bool },
    /// An operator removes an outcome.
    Forget,
    /// The shard is backed up.
    BackUp,
    /// The shard is lost, and a new one is made from the backup.
    Restore,
    /// An operator ends the quarantine of the restored shard.
    EndQuarantine,
    /// The next of the configured leaders is elected.
    Elect,
    /// The replica catches up.
    CatchUp,
    /// The replica answers the gateway's claim.
    AnswerFromReplica(usize),
    /// A pending event is delayed.
    Delay(Pending),
    /// Time advances to the next deadline.
    Pass,
}

impl World {
    /// Applies a step.
    pub(crate) fn take(&mut self, config: &Config, step: Step) {
        self.left.spend(step);
        match step {
            Step::Begin { gateway, knowing } => self.begin(config, gateway, knowing),
            Step::Arrive(address) | Step::ArriveAgain(address) => self.arrive(config, address),
            Step::Reply { gateway, number } => {
                if let Some(reply) = self.gateways[gateway].replies.remove(&number) {
                    self.reply(config, gateway, number, reply.decided);
                }
            }
            Step::TimeOut { gateway, number } => self.time_out(config, gateway, number),
            Step::Refuse(address) => self.refuse(config, address),
            Step::Ready(gateway) => self.tell(config, gateway, Event::Upstream(Upstream::Ready)),
            Step::Unreachable(gateway) => {
                self.gateways[gateway].connecting = None;
                let news = Upstream::Unsent { pooled: false };
                self.tell(config, gateway, Event::Upstream(news));
            }
            Step::Execute(gateway) => self.execute(config, gateway),
            Step::Answer(gateway) => self.respond(config, gateway),
            Step::TurnAway(gateway) => self.turn_away(config, gateway),
            Step::InUse(gateway) => self.say_in_use(config, gateway),
            Step::Vanish(gateway) => self.gateways[gateway].request = None,
            Step::Break(gateway) => self.break_connection(config, gateway),
            Step::Nap(gateway) => self.gateways[gateway].asleep = true,
            Step::WakeUp(gateway) => self.tell(config, gateway, Event::Wake),
            Step::Crash(gateway) => self.gateways[gateway].crash(),
            Step::GiveUp(gateway) => self.gateways[gateway].leave(),
            Step::Expire => {
                self.apply(config, &Command::Expire { name: name() }, None);
            }
            Step::Resolve { released } => self.resolve(config, released),
            Step::LookUp { fails } => self.look_up(config, fails),
            Step::Forget => self.forget(),
            Step::BackUp => self.back_up(),
            Step::Restore => self.restore(config),
            Step::EndQuarantine => self.end_quarantine(config),
            Step::Elect => {
                self.shard.leader += 1;
                self.reconciler = None;
            }
            Step::CatchUp => self.catch_up(),
            Step::AnswerFromReplica(gateway) => self.replay_from_replica(config, gateway),
            Step::Delay(pending) => self.delay(pending),
            Step::Pass => self.pass(config),
        }
        self.look_for_ghosts();
        self.forget_what_cannot_matter(config);
    }

    fn arrive(&mut self, config: &Config, address: Address) {
        let Some(parcel) = self.wire.get_mut(&address) else { return };
        parcel.arrived = true;
        let Parcel { request, meant, .. } = parcel.clone();
        let gateway = address.sender.filter(|gateway| {
            let awaits = &self.gateways[*gateway].awaited;
            config.slow_replies || awaits.contains_key(&address.number)
        });
        match &*request {
            ShardRequest::Read => {
                self.enter_log(config);
                if let Some(gateway) = gateway {
                    self.read(config, gateway, address.number);
                }
            }
            ShardRequest::Command(command) => {
                let decided = self.apply(config, command, meant);
                if let Some(gateway) = gateway {
                    self.reply_travels(config, gateway, address.number, command, decided);
                }
            }
        }
    }

    fn reply_travels(
        &mut self,
        config: &Config,
        gateway: usize,
        number: u32,
        command: &Command,
        decided: CommandOutput,
    ) {
        if config.slow_replies && matches!(command, Command::Claim(_)) {
            if self.gateways[gateway].execution().is_some() {
                let reply = SlowReply { decided, delayed: false };
                self.gateways[gateway].replies.insert(number, reply);
            }
        } else if self.gateways[gateway].awaited.contains_key(&number) {
            self.reply(config, gateway, number, decided);
        }
    }

    /// Checks that no grant is held by an execution that finished without sending. Crashed gateways
    /// and grants from a lost shard are exempt.
    fn look_for_ghosts(&mut self) {
        let Some(generation) = live(self.shard.record.as_ref()) else { return };
        let unsettled = match generation.state {
            State::InFlight { .. } | State::Over { .. } => true,
            // An expired record blocks nobody, even before its leader has removed it.
            State::Indeterminate { since } => {
                generation.blocked_until(since).is_none_or(|end| self.shard.time < end)
            }
            State::Done { .. } | State::Forgotten { .. } => false,
        };
        let ghost = unsettled
            && generation.fence.epoch() == self.shard.epoch
            && !self.witness.was_sent(generation.fence)
            && self.gateways.iter().enumerate().any(|(place, gateway)| {
                generation.holder == Some(holder(place)) && gateway.stage == Stage::Finished
            });
        if ghost {
            self.witness.breaks(Rule::NoGhost);
        }
    }

    /// Drops state that cannot affect later steps, so equivalent states merge.
    fn forget_what_cannot_matter(&mut self, config: &Config) {
        if self.left.duplicates == 0 {
            self.wire.retain(|_, parcel| !parcel.arrived);
        }
        for place in 0..self.gateways.len() {
            let over = self.gateways[place].request.is_some_and(|request| {
                !request.connected && (request.executed || !self.is_in_flight(config, place))
            });
            // With takeover, other attempts can still find the key in use downstream.
            if over && config.takeover.is_none() {
                self.gateways[place].request = None;
            }
        }
    }
}

impl Budget {
    /// Deducts the cost of `step`.
    fn spend(&mut self, step: Step) {
        let left = match step {
            Step::TimeOut { .. } => &mut self.losses,
            Step::Refuse(_) => &mut self.refusals,
            Step::ArriveAgain(_) => &mut self.duplicates,
            Step::Delay(_) => &mut self.delays,
            Step::Nap(_) => &mut self.naps,
            Step::Crash(_) => &mut self.crashes,
            Step::Resolve { .. } => &mut self.verdicts,
            Step::Forget => &mut self.forgets,
            Step::Restore => &mut self.restores,
            Step::CatchUp => &mut self.catch_ups,
            _ => return,
        };
        *left -= 1;
    }
}
