//! Plays the same events against a rule and its controls, and searches for a schedule that shows
//! the rule to be worse.

use stateright::{Checker, HasDiscoveries, Model, Property, UniformChooser};

use super::host::{HOSTS, NODES, Release};
use super::world::{Config, Event, World};

pub(crate) const NO_LESS_SAFE: &str = "a second execution is prevented wherever a release does so";
pub(crate) const MAJORITY_SERVES: &str = "idle copies stop no connected majority of originals";
pub(crate) const ORIGINALS_RETURN: &str = "every original returns once its idle copy has gone";

/// Sets of hosts, with a bit for each.
pub(crate) const WITNESS: u8 = 0b00001;
pub(crate) const MOVED: u8 = 0b00110;
pub(crate) const COPIES: u8 = 0b11000;

const EVENTS_MAX: usize = 12;

/// An event, and whether the copies then win the races for a seat.
pub(crate) type Step = (Event, bool);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Worlds {
    subject: World,
    /// The same cluster on earlier releases. One drops out if it has not made the first payment.
    controls: Vec<World>,
    /// Whether the payment was made where only a copy's own account could reveal it, by a release
    /// that keeps none.
    is_untraceable: bool,
}

/// `config`, with `rule` in the place of the current release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    pub(crate) config: Config,
    pub(crate) rule: Release,
}

impl Worlds {
    fn is_no_less_safe(&self) -> bool {
        let is_prevented = self.controls.iter().any(|control| !control.would_execute_again());
        !(is_prevented && self.subject.would_execute_again()) || self.is_untraceable
    }

    fn majority_serves(&self) -> bool {
        let world = &self.subject;
        let has_majority = (0..NODES).any(|one| (0..one).any(|other| world.reaches(one, other)));
        let serves = (0..NODES).any(|host| world.quorum_of(host).is_some());
        serves || !has_majority || world.have_copies_acted
    }

    /// The majority may need an original that is fenced, so it cannot wait to catch up.
    fn originals_return(&self) -> bool {
        let mut world = self.subject.clone();
        world.apply(Event::Stop(COPIES), false);
        let has_peer = |host| (0..NODES).any(|peer| world.reaches(host, peer));
        world.have_copies_acted || (0..NODES).all(|host| world.is_fit(host) || !has_peer(host))
    }
}

impl Search {
    pub(crate) fn executes_again_after(self, events: &[Event]) -> bool {
        self.after(events).subject.would_execute_again()
    }

    pub(crate) fn violations_after(self, events: &[Event]) -> Vec<&'static str> {
        let worlds = self.after(events);
        let violated = self.properties().into_iter().filter(|it| !(it.condition)(&self, &worlds));
        violated.map(|property| property.name).collect()
    }

    /// Visits this many states on seeded schedules, unless it finds a violation of `until` first.
    pub(crate) fn run(
        self,
        states: usize,
        until: &[&'static str],
    ) -> Vec<(&'static str, Vec<Step>)> {
        let checker = self
            .checker()
            .target_state_count(states)
            .target_max_depth(EVENTS_MAX)
            .finish_when(HasDiscoveries::AnyOf(until.iter().copied().collect()))
            .spawn_simulation(1, UniformChooser)
            .join();
        let discoveries = checker.discoveries().into_iter();
        discoveries.map(|(property, path)| (property, path.into_actions())).collect()
    }

    fn after(self, events: &[Event]) -> Worlds {
        let take = |worlds, event: &Event| self.next_state(&worlds, (*event, false)).unwrap();
        events.iter().fold(self.after_move(), take)
    }

    fn after_move(self) -> Worlds {
        // During an upgrade, the control is the release that the other nodes still have.
        let oldest = self.config.witness.min(self.config.moved);
        let controls = [Release::V0_8, Release::V0_9]
            .into_iter()
            .filter(|release| {
                *release < self.rule && [*release, Release::Current].contains(&oldest)
            })
            .map(|release| World::after_move(self.config.with(release)));
        let subject = World::after_move(self.config.with(self.rule));
        Worlds { subject, controls: controls.collect(), is_untraceable: false }
    }
}

impl Model for Search {
    type State = Worlds;
    type Action = Step;

    /// Random events would seldom make a payment early, or let the copies form a cluster.
    fn init_states(&self) -> Vec<Worlds> {
        let apart = [Event::Cut(WITNESS | MOVED, COPIES), Event::Start(COPIES)];
        let openings: [&[Event]; 5] = [
            &[],
            &[Event::Pay(0)],
            &[Event::Pay(0), Event::Start(COPIES)],
            &apart,
            &[apart[0], apart[1], Event::Pay(NODES)],
        ];
        openings.iter().map(|events| self.after(events)).collect()
    }

    fn actions(&self, worlds: &Worlds, steps: &mut Vec<Step>) {
        let world = &worlds.subject;
        let mut events = Vec::new();
        for hosts in (0..HOSTS).map(|host| 1 << host).chain([MOVED, COPIES]) {
            events.extend([Event::Start(hosts), Event::Stop(hosts)]);
        }

        let links = (0..HOSTS).flat_map(|one| (0..one).map(move |other| (1 << one, 1 << other)));
        for (one, other) in links.chain([(WITNESS, MOVED), (WITNESS, COPIES), (MOVED, COPIES)]) {
            events.push(match world.is_any_cut(one, other) {
                true => Event::Heal(one, other),
                false => Event::Cut(one, other),
            });
        }

        let is_off = |host: &usize| world.hosts[*host].process.is_none();
        events.extend((NODES..HOSTS).filter(is_off).map(Event::Copy));
        if !world.has_executed {
            events.extend((0..HOSTS).map(Event::Pay));
        }
        steps.extend(events.into_iter().flat_map(|event| [(event, false), (event, true)]));
    }

    fn next_state(&self, worlds: &Worlds, (event, copies_are_first): Step) -> Option<Worlds> {
        let mut next = worlds.clone();
        for world in next.controls.iter_mut().chain([&mut next.subject]) {
            world.apply(event, copies_are_first);
        }
        next.controls.retain(|control| control.has_executed == next.subject.has_executed);

        if matches!(event, Event::Pay(NODES..)) && next.subject.has_executed {
            next.is_untraceable =
                !self.config.compares_logs && self.config.copies < Release::Current;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties =
            vec![Property::always(NO_LESS_SAFE, |_, worlds: &Worlds| worlds.is_no_less_safe())];
        // A node of an earlier release can still pass a copy's numbers on to an original.
        if self.config.witness.min(self.config.moved) == Release::Current {
            properties.extend([
                Property::always(MAJORITY_SERVES, |_, worlds: &Worlds| worlds.majority_serves()),
                Property::always(ORIGINALS_RETURN, |_, worlds: &Worlds| worlds.originals_return()),
            ]);
        }
        properties
    }
}
