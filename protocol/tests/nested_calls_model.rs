//! Model-checks a call inside a transaction step, and verifies that removing any rule is detected.
//!
//! A checkout reads its basket, writes an order and charges for it, all in one transaction. Three
//! attempts stall, wake, fail and die at any point. The basket may change or sell out between them.
//! The application may swallow the call's error, and may end the transaction by itself. The
//! database lets such a commit succeed, as MySQL does. `sdk/docs/contract.md` has the rules.

use stateright::{Checker, Model, Property};

const ATTEMPTS: usize = 3;

const ONE_ORDER: &str = "at most one order is saved";
const SUCCESS: &str = "a success has an order and a charge of the same amount";
const REJECTION: &str = "a rejection has neither an order nor a charge";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The last statement requires that the attempt still holds the journal.
    FenceNeedsHolder,
    /// It also requires the mark, which a rollback destroys.
    FenceNeedsMark,
    /// A mark that the work has committed blocks the request.
    TraceBlocks,
    /// Once it has the mark, the attempt checks that it holds the journal before its work.
    WorkNeedsHolder,
    /// A call's row survives the rollback.
    SeparatePool,
    /// The step has no outcome while its call is open.
    OpenCallPreventsOutcome,
    /// The work must reach every recorded call.
    CallsMustBeReached,
    /// An error is not final once a call has a result.
    EffectPreventsRejection,
    /// A call with another payload blocks.
    PayloadMustMatch,
}

type Cents = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Call {
    Open,
    Charged,
    Declined,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Unsent,
    Begun,
    Working,
    Calling,
    /// The provider has answered.
    Recording(Call),
    /// The work goes on with what it knows of its call.
    Called(Call),
    Ended,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Attempt {
    stage: Stage,
    basket: Cents,
}

/// An open transaction. Its mark's primary key makes any other wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Transaction {
    attempt: usize,
    order: Cents,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    attempts: [Attempt; ATTEMPTS],
    holder: usize,
    transaction: Option<Transaction>,
    /// The attempt whose mark has been committed.
    trace: Option<usize>,
    /// The call's row, with its payload.
    call: Option<(Call, Cents)>,
    /// What the provider did when it first saw the key.
    provider: Option<(Call, Cents)>,
    orders: Vec<Cents>,
    has_succeeded: bool,
    is_rejected: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Begin,
    Open(Cents),
    StartCall,
    Provider(Call),
    Record,
    SwallowTimeout,
    Return,
    FailFinally,
    OwnCommit,
    /// The work rolls back, or the database ends an idle transaction. The work goes on.
    Rollback,
}

struct Checkout {
    without: Option<Rule>,
}

impl Checkout {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Applies an event of one attempt. Returns its next stage, or `None` if it is refused.
    fn take(&self, world: &mut World, id: usize, event: Event) -> Option<Stage> {
        let Attempt { stage, basket } = world.attempts[id];
        let is_own = |transaction: &mut Transaction| transaction.attempt == id;
        match (stage, event) {
            (Stage::Unsent, Event::Begin) => {
                world.holder = id;
                let replays = world.has_succeeded || world.is_rejected;
                Some(if replays { Stage::Ended } else { Stage::Begun })
            }
            (Stage::Begun, Event::Open(order)) => {
                let is_blocked = world.trace.is_some() && self.has(Rule::TraceBlocks);
                let is_superseded = world.holder != id && self.has(Rule::WorkNeedsHolder);
                if world.transaction.is_some() || is_blocked || is_superseded {
                    return None;
                }
                world.attempts[id].basket = order;
                world.transaction = Some(Transaction { attempt: id, order });
                Some(Stage::Working)
            }
            (Stage::Working, Event::StartCall) => {
                match *world.call.get_or_insert((Call::Open, basket)) {
                    (_, payload) if payload != basket && self.has(Rule::PayloadMustMatch) => None,
                    (Call::Open, _) => (world.holder == id).then_some(Stage::Calling),
                    (outcome, _) => Some(Stage::Called(outcome)),
                }
            }
            (Stage::Calling, Event::Provider(outcome)) => {
                Some(Stage::Recording(world.provider.get_or_insert((outcome, basket)).0))
            }
            (Stage::Recording(outcome), Event::Record) => {
                world.call.as_mut()?.0 = outcome;
                Some(Stage::Called(outcome))
            }
            (Stage::Calling | Stage::Recording(_), Event::SwallowTimeout) => {
                Some(Stage::Called(Call::Open))
            }
            (Stage::Called(Call::Open), Event::Return | Event::FailFinally)
                if self.has(Rule::OpenCallPreventsOutcome) =>
            {
                None
            }
            (Stage::Called(Call::Open | Call::Charged), Event::Return) => self.fence(world, id),
            (Stage::Working | Stage::Called(_), Event::FailFinally) => self.reject(world, id),
            (_, Event::OwnCommit) => {
                world.orders.push(world.transaction.take_if(is_own)?.order);
                world.trace = Some(id);
                Some(stage)
            }
            (_, Event::Rollback) => {
                world.transaction.take_if(is_own)?;
                world.call.take_if(|_| !self.has(Rule::SeparatePool));
                Some(stage)
            }
            _ => None,
        }
    }

    fn fence(&self, world: &mut World, id: usize) -> Option<Stage> {
        let transaction = world.transaction.take_if(|transaction| transaction.attempt == id);
        let trace = world.trace.take_if(|attempt| *attempt == id);
        let lacks_mark = transaction.is_none() && trace.is_none();
        if (lacks_mark && self.has(Rule::FenceNeedsMark))
            || (world.holder != id && self.has(Rule::FenceNeedsHolder))
        {
            return None;
        }
        world.orders.extend(transaction.map(|transaction| transaction.order));
        world.has_succeeded = true;
        Some(Stage::Ended)
    }

    fn reject(&self, world: &mut World, id: usize) -> Option<Stage> {
        let hides_a_call = match world.attempts[id].stage {
            Stage::Working => world.call.is_some() && self.has(Rule::CallsMustBeReached),
            Stage::Called(Call::Charged) => self.has(Rule::EffectPreventsRejection),
            _ => false,
        };
        if hides_a_call || world.trace.is_some() || world.holder != id {
            return None;
        }
        world.transaction.take_if(|transaction| transaction.attempt == id);
        world.is_rejected = true;
        Some(Stage::Ended)
    }
}

impl Model for Checkout {
    type State = World;
    type Action = (usize, Event);

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        let events = [
            Event::Begin,
            Event::Open(10),
            Event::Open(50),
            Event::StartCall,
            Event::Provider(Call::Charged),
            Event::Provider(Call::Declined),
            Event::Record,
            Event::SwallowTimeout,
            Event::Return,
            Event::FailFinally,
            Event::OwnCommit,
            Event::Rollback,
        ];
        // The attempts are alike, so they begin in order.
        let begun = world.attempts.iter().filter(|attempt| attempt.stage != Stage::Unsent).count();
        for id in 0..ATTEMPTS.min(begun + 1) {
            actions.extend(events.map(|event| (id, event)));
        }
    }

    fn next_state(&self, world: &World, (id, event): Self::Action) -> Option<World> {
        let mut next = world.clone();
        next.attempts[id].stage = self.take(&mut next, id, event)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn charge(world: &World) -> Option<Cents> {
            world.provider.filter(|(call, _)| *call == Call::Charged).map(|(_, cents)| cents)
        }
        vec![
            Property::always(ONE_ORDER, |_, world: &World| world.orders.len() <= 1),
            Property::always(SUCCESS, |_, world: &World| {
                !world.has_succeeded || charge(world).is_some_and(|cents| world.orders == [cents])
            }),
            Property::always(REJECTION, |_, world: &World| {
                !world.is_rejected || (world.orders.is_empty() && charge(world).is_none())
            }),
            Property::sometimes("a crash after the charge is resumed", |_, world: &World| {
                world.has_succeeded && world.attempts[0].stage == Stage::Recording(Call::Charged)
            }),
            Property::sometimes("a decline is final", |_, world: &World| {
                world.is_rejected && world.provider.is_some()
            }),
        ]
    }
}

#[test]
fn invariants_hold() {
    let checker = Checkout { without: None }.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn every_rule_is_needed() {
    for (rule, property) in [
        (Rule::FenceNeedsHolder, ONE_ORDER),
        (Rule::FenceNeedsMark, SUCCESS),
        (Rule::TraceBlocks, ONE_ORDER),
        (Rule::WorkNeedsHolder, ONE_ORDER),
        (Rule::SeparatePool, REJECTION),
        (Rule::OpenCallPreventsOutcome, SUCCESS),
        (Rule::CallsMustBeReached, REJECTION),
        (Rule::EffectPreventsRejection, REJECTION),
        (Rule::PayloadMustMatch, SUCCESS),
    ] {
        let checker = Checkout { without: Some(rule) }.checker().spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{rule:?} is not needed for: {property}");
    }
}
