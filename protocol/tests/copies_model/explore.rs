//! Plays the same events against a rule and its controls, and searches for a schedule that shows
//! the rule to be worse.

use stateright::{Checker, HasDiscoveries, Model, Path, Property, UniformChooser};

use super::host::{HOSTS, NODES, Release};
use super::world::Event::{Cut, Pay, Serve, Start, Stop, SwitchOff};
use super::world::{Config, Event, World};

pub(crate) const NO_LESS_SAFE: &str = "a second execution is prevented wherever a release does so";
pub(crate) const GAP_REPORTED: &str = "what only an account prevented in 0.10.0 raises the alert";
pub(crate) const NO_NEEDLESS_STOP: &str = "no stop unless copies have committed another entry";
pub(crate) const MAJORITY_SERVES: &str = "idle copies stop no connected majority of originals";
pub(crate) const ORIGINALS_RETURN: &str = "every original returns once its idle copy has gone";

/// Sets of hosts, with a bit for each.
pub(crate) const WITNESS: u8 = 0b00001;
pub(crate) const SECOND: u8 = 0b00010;
pub(crate) const THIRD: u8 = 0b00100;
pub(crate) const MOVED: u8 = 0b00110;
pub(crate) const COPIES: u8 = 0b11000;

const EVENTS_MAX: usize = 12;

/// Ways to get copies whose accounts will count the grants of the real cluster.
pub(crate) const COPY_WITHOUT_PEER: &[Event] =
    &[Stop(SECOND), Start(THIRD), Serve(0), Event::Copy(4), Start(SECOND)];
pub(crate) const MOVE_UNDER_TRAFFIC: &[Event] =
    &[SwitchOff(MOVED), Event::Copy(3), Event::Copy(4), Start(MOVED)];
pub(crate) const MOVE_WITHOUT_WITNESS: &[Event] =
    &[Stop(WITNESS), Start(MOVED), Serve(1), Event::Copy(3), Event::Copy(4), Start(WITNESS)];

/// Random events would seldom make a payment early, or let the copies form a cluster.
const OPENINGS: &[&[Event]] = &[
    &[],
    &[Pay(0)],
    &[Pay(0), Start(COPIES)],
    &[Cut(WITNESS | MOVED, COPIES), Start(COPIES)],
    &[Cut(WITNESS | MOVED, COPIES), Start(COPIES), Pay(NODES)],
    &[Serve(0), Serve(0), Cut(WITNESS | MOVED, COPIES), Start(COPIES), Pay(NODES)],
    COPY_WITHOUT_PEER,
    MOVE_UNDER_TRAFFIC,
    MOVE_WITHOUT_WITNESS,
];

/// An event, and whether the copies then win the races for a seat.
pub(crate) type Step = (Event, bool);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Worlds {
    subject: World,
    /// The same cluster on earlier releases, of which 0.10.0 ignores accounts. One drops out if it
    /// has not made the first payment.
    controls: Vec<World>,
    /// The same cluster on 0.10.0 as it was released.
    released: Option<World>,
}

/// `config`, with `rule` in the place of the current release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search {
    pub(crate) config: Config,
    pub(crate) rule: Release,
    /// Every schedule begins with one of these.
    pub(crate) openings: &'static [&'static [Event]],
}

impl Worlds {
    fn is_no_less_safe(&self) -> bool {
        let is_prevented = self.controls.iter().any(|control| !control.would_execute_again());
        !(is_prevented && self.subject.would_execute_again())
    }

    fn is_gap_reported(&self) -> bool {
        let is_prevented = self.released.as_ref().is_some_and(|world| !world.would_execute_again());
        !(is_prevented && self.subject.would_execute_again()) || self.subject.has_alerted
    }

    fn has_stopped(&self) -> bool {
        self.subject.hosts[..NODES].iter().any(|host| host.disk.diverged_from.is_some())
    }

    fn majority_serves(&self) -> bool {
        let world = &self.subject;
        let has_majority = (0..NODES).any(|one| (0..one).any(|other| world.reaches(one, other)));
        let serves = (0..NODES).any(|host| world.quorum_of(host).is_some());
        serves || !has_majority || world.have_copies_acted
    }

    /// The majority may need an original that is sidelined, so it cannot wait to catch up.
    fn originals_return(&self) -> bool {
        let mut world = self.subject.clone();
        world.apply(Event::Stop(COPIES), false);
        let has_peer = |host| (0..NODES).any(|peer| world.reaches(host, peer));
        world.have_copies_acted || (0..NODES).all(|host| world.is_fit(host) || !has_peer(host))
    }
}

impl Search {
    pub(crate) fn new(config: Config, rule: Release) -> Self {
        Self { config, rule, openings: OPENINGS }
    }

    pub(crate) fn stops_after(self, events: &[Event]) -> bool {
        self.after(events).has_stopped()
    }

    pub(crate) fn alerts_after(self, events: &[Event]) -> bool {
        self.after(events).subject.has_alerted
    }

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
        discoveries.map(|(property, path)| (property, self.schedule(property, path))).collect()
    }

    /// The steps of `path`, from its opening to the first violation of `property`.
    fn schedule(self, property: &'static str, path: Path<Worlds, Step>) -> Vec<Step> {
        let path = path.into_vec();
        let opening = self.openings.iter().find(|events| self.after(events) == path[0].0).unwrap();
        let holds = self.property(property).condition;

        let before = path.into_iter().take_while(|(worlds, _)| holds(&self, worlds));
        let opening = opening.iter().map(|event| (*event, false));
        opening.chain(before.filter_map(|(_, step)| step)).collect()
    }

    fn after(self, events: &[Event]) -> Worlds {
        let take = |worlds, event: &Event| self.next_state(&worlds, (*event, false)).unwrap();
        events.iter().fold(self.after_move(), take)
    }

    fn after_move(self) -> Worlds {
        // During an upgrade, the control is the release that the other nodes still have.
        let oldest = self.config.witness.min(self.config.moved);
        let is_control = |release: &Release| {
            *release < self.rule && [*release, Release::Current].contains(&oldest)
        };
        let controls = [Release::V0_8, Release::V0_9, Release::V0_10]
            .into_iter()
            .filter(is_control)
            .map(|release| Config { ignores_accounts: true, ..self.control(release) });

        // Only an upgraded witness raises the alert.
        let has_alert = self.rule.min(oldest) == Release::Current;
        Worlds {
            subject: World::after_move(self.config.with(self.rule)),
            controls: controls.map(World::after_move).collect(),
            released: has_alert.then(|| World::after_move(self.control(Release::V0_10))),
        }
    }

    fn control(self, release: Release) -> Config {
        // A copy that can take no seat meets no leader, whose log could show its fork by chance.
        let Config { witness, moved, copies, .. } = self.config;
        let outdates_copies = release == Release::V0_10 && copies < witness.min(moved);
        Config { outdates_copies, without: None, ..self.config.with(release) }
    }
}

impl Model for Search {
    type State = Worlds;
    type Action = Step;

    fn init_states(&self) -> Vec<Worlds> {
        self.openings.iter().map(|events| self.after(events)).collect()
    }

    fn actions(&self, worlds: &Worlds, steps: &mut Vec<Step>) {
        let world = &worlds.subject;
        let mut events = Vec::new();
        for hosts in (0..HOSTS).map(|host| 1 << host).chain([MOVED, COPIES]) {
            events.extend([Event::Start(hosts), Event::Stop(hosts)]);
        }
        events.extend([SwitchOff(MOVED), Serve(0), Serve(1), Serve(NODES)]);

        let links = (0..HOSTS).flat_map(|one| (0..one).map(move |other| (1 << one, 1 << other)));
        for (one, other) in links.chain([(WITNESS, MOVED), (WITNESS, COPIES), (MOVED, COPIES)]) {
            events.push(match world.is_any_cut(one, other) {
                true => Event::Heal(one, other),
                false => Event::Cut(one, other),
            });
        }

        let is_off = |host: &usize| world.hosts[*host].process.is_none();
        events.extend((NODES..HOSTS).filter(is_off).map(Event::Copy));
        events.extend((NODES..HOSTS).filter(is_off).map(Event::Revert));
        if !world.has_executed {
            events.extend((0..HOSTS).map(Event::Pay));
        }
        steps.extend(events.into_iter().flat_map(|event| [(event, false), (event, true)]));
    }

    fn next_state(&self, worlds: &Worlds, (event, copies_are_first): Step) -> Option<Worlds> {
        let mut next = worlds.clone();
        for world in next.controls.iter_mut().chain(&mut next.released).chain([&mut next.subject]) {
            world.apply(event, copies_are_first);
        }
        let has_executed = next.subject.has_executed;
        next.controls.retain(|control| control.has_executed == has_executed);
        next.released.take_if(|released| released.has_executed != has_executed);

        // Before 0.10.0, any copy could stop the cluster, and so did a second cluster that no
        // checksum reached. That is the accepted gap.
        let is_paid_at_copy =
            matches!(event, Pay(NODES..)) && has_executed && !worlds.subject.has_executed;
        if is_paid_at_copy && self.rule >= Release::V0_10 {
            next.controls.retain(|control| control.config.witness >= Release::V0_10);
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(NO_LESS_SAFE, |_, worlds: &Worlds| worlds.is_no_less_safe()),
            Property::always(GAP_REPORTED, |_, worlds: &Worlds| worlds.is_gap_reported()),
        ];

        // A witness of 0.10.0 still stops on the account of a process of 0.10.0.
        let Config { witness, moved, copies, .. } = self.config;
        let stops_on_account = moved == Release::V0_10 || [witness, copies] == [Release::V0_10; 2];
        if !stops_on_account {
            properties.push(Property::always(NO_NEEDLESS_STOP, |_, worlds: &Worlds| {
                !worlds.has_stopped() || worlds.subject.has_forked
            }));
        }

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
