//! The features and steps of one run, drawn from a seed or given on the command line.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use sha2::{Digest, Sha256};

use super::feature::{Action, Caller, Feature, Route, Setting, every};

/// One action, with the traffic that accompanies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) action: Action,
    /// Seeds the step's choices, so that they stay the same when other steps are removed.
    pub(super) number: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// The callers, routes, mishaps and settings.
    pub(super) features: BTreeSet<Feature>,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let callers: Vec<Caller> = subset(every(), random.random_range(1..=3), random);
        let usable = every().filter(|route| callers.iter().any(|caller| caller.can_use(*route)));
        let mut routes = subset(usable, random.random_range(2..=5), random);
        // These have the most states, so every run has one.
        routes.extend([Route::Lookup, Route::Journal, Route::Takeover].choose(random));
        let mut features = BTreeSet::from_iter(routes.into_iter().map(Feature::Route));
        features.extend(callers.into_iter().map(Feature::Caller));
        let settings = every()
            .filter(|it| !Setting::OF_JOURNAL.contains(it))
            .filter(|setting| !Setting::TAUGHT.contains(setting));
        let optional = every().map(Feature::Mishap).chain(settings.map(Feature::Setting));
        features.extend(optional.filter(|_| random.random_bool(0.5)));
        let mut actions = actions(random);
        if features.contains(&Feature::Route(Route::Journal)) {
            let settings = Setting::OF_JOURNAL.map(Feature::Setting);
            features.extend(settings.into_iter().filter(|_| random.random_bool(0.5)));
        }
        if random.random_bool(0.07) {
            actions = vec![Action::Send, Action::Grow, Action::Retry, Action::LoseDisk];
        } else if features.contains(&Feature::Route(Route::Journal)) {
            add_journal_faults(&mut actions, random);
        }
        // That value declares that no such code exists.
        if features.contains(&Feature::Setting(Setting::Always)) {
            actions.retain(|action| !matches!(action, Action::OldCode | Action::MixedFleet));
        }
        if features.contains(&Feature::Caller(Caller::Passthrough)) && random.random_bool(0.7) {
            let modes = [Setting::Rotating, Setting::ForwardAuth].map(Feature::Setting);
            features.extend(modes.choose(random));
        }
        features.extend(random.random_bool(0.5).then_some(Feature::Setting(Setting::Expire)));
        if !actions.contains(&Action::Grow) && random.random_bool(0.3) {
            // The previous release lets former hosts serve.
            let upgrade = actions.iter().position(|action| *action == Action::Upgrade);
            let at = random.random_range(upgrade.unwrap_or(0) + 1..=actions.len());
            actions.insert(at, Action::FormerHosts);
        }
        add_long_outage(&mut actions, random);
        add_leaked_secret(&mut actions, random);
        let steps = actions.into_iter().zip(1..);
        Self {
            seed,
            features,
            steps: steps.map(|(action, number)| Step { action, number }).collect(),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        match feature {
            Feature::Action(action) => self.does(action),
            // Flags decide these settings.
            Feature::Setting(Setting::Continuous) if self.does(Action::Grow) => true,
            Feature::Setting(Setting::Encryption | Setting::Standalone)
                if self.does(Action::Grow) =>
            {
                false
            }
            Feature::Setting(Setting::Continuous) if self.does(Action::RestartEmpty) => true,
            Feature::Setting(Setting::Encryption) if self.does(Action::RotateEncryption) => true,
            Feature::Setting(Setting::Encryption) if self.does(Action::LeakedSecret) => true,
            Feature::Setting(Setting::Encryption) if self.sets(Setting::Stored) => true,
            Feature::Setting(Setting::Encryption) if self.sets(Setting::Continuous) => true,
            // The previous release lets the refused caller pay.
            Feature::Setting(Setting::PathCheck) if self.does(Action::Upgrade) => false,
            // A policy cannot have both.
            Feature::Setting(Setting::Expire) if self.sets(Setting::Money) => false,
            Feature::Setting(Setting::Rotating) if self.sets(Setting::ForwardAuth) => false,
            _ => self.features.contains(&feature),
        }
    }

    pub(super) fn sets(&self, setting: Setting) -> bool {
        self.has(Feature::Setting(setting))
    }

    pub(super) fn does(&self, action: Action) -> bool {
        self.steps.iter().any(|step| step.action == action)
    }

    /// Whether `ONCEGATE_SECRET` is the cluster secret and the encryption key.
    pub(super) fn has_secret_variable(&self) -> bool {
        // That rotation needs a file, which processes reload.
        let needs_key_file = self.does(Action::RotateEncryption);
        self.does(Action::Grow) || (self.does(Action::LeakedSecret) && !needs_key_file)
    }

    /// The same plan without a feature, or without every step of an action.
    pub(super) fn without(mut self, feature: Feature) -> Self {
        self.features.remove(&feature);
        self.steps.retain(|step| Feature::Action(step.action) != feature);
        self
    }

    /// A generator that depends only on the seed and on `purpose`.
    pub(super) fn random(&self, purpose: &str) -> StdRng {
        StdRng::from_seed(Sha256::digest(format!("{} {purpose}", self.seed)).into())
    }
}

fn subset<T>(all: impl Iterator<Item = T>, size: usize, random: &mut StdRng) -> Vec<T> {
    let mut all = Vec::from_iter(all);
    all.shuffle(random);
    all.truncate(size);
    all
}

fn actions(random: &mut StdRng) -> Vec<Action> {
    use Action::{EndQuarantine, Enforce, Send, Upgrade};
    let (disasters, others): (Vec<Action>, Vec<Action>) = every()
        .filter(|action| !matches!(action, Send | Enforce | Upgrade | EndQuarantine))
        .filter(|action| !Action::REPLICA_FAULTS.contains(action))
        .filter(|action| !Action::JOURNAL_FAULTS.contains(action))
        .filter(|action| !matches!(action, Action::Grow | Action::LoseDisk | Action::FormerHosts))
        .filter(|action| !matches!(action, Action::LongOutage | Action::LeakedSecret))
        .partition(|action| action.loses_the_cluster());
    // Few kinds of action in each run make it likely that one repeats, or undoes itself.
    let mut actions = subset(others.into_iter(), random.random_range(3..=6), random);
    actions.extend(subset(actions.clone().into_iter(), 2, random));
    actions.shuffle(random);
    for probability in [0.45, 0.1] {
        if let Some(disaster) = disasters.choose(random).filter(|_| random.random_bool(probability))
        {
            let at = random.random_range(0..=actions.len());
            actions.insert(at, *disaster);
            if random.random_bool(0.7) {
                actions.insert(random.random_range(at + 1..=actions.len()), EndQuarantine);
            }
        }
    }
    if random.random_bool(0.25) {
        actions.insert(random.random_range(0..2), Enforce);
    }
    // The upgrade comes first, because a procedure on the old release would find its known faults.
    if random.random_bool(0.2) {
        actions.insert(0, Upgrade);
    }
    for fault in Action::REPLICA_FAULTS {
        if random.random_bool(0.2) {
            actions.insert(random.random_range(1..=actions.len()), fault);
        }
    }
    actions.insert(0, Send);
    actions
}

fn add_journal_faults(actions: &mut Vec<Action>, random: &mut StdRng) {
    let mut faults = vec![Action::OldCode, Action::MixedFleet];
    faults.retain(|_| random.random_bool(0.6));

    // Nothing can protect a request that both the cluster and its database have lost.
    if !actions.iter().any(|action| action.loses_the_cluster()) {
        faults.extend([Action::SecondDatabase, Action::Failover].choose(random));
    }
    for fault in faults {
        actions.insert(random.random_range(1..=actions.len()), fault);
    }
}

fn add_long_outage(actions: &mut Vec<Action>, random: &mut StdRng) {
    // These steps set clocks, or start processes in a way of their own.
    let conflicts = [Action::Clock, Action::Grow, Action::FormerHosts];
    if !conflicts.iter().any(|action| actions.contains(action)) && random.random_bool(0.5) {
        // The previous release blocks new payments after it.
        let upgrade = actions.iter().position(|action| *action == Action::Upgrade);
        let at = random.random_range(upgrade.unwrap_or(0) + 1..=actions.len());
        actions.insert(at, Action::LongOutage);
    }
}

fn add_leaked_secret(actions: &mut Vec<Action>, random: &mut StdRng) {
    if random.random_bool(0.35) {
        // The previous release cannot shut a value out.
        let upgrade = actions.iter().position(|action| *action == Action::Upgrade);
        let at = random.random_range(upgrade.unwrap_or(0) + 1..=actions.len());
        actions.insert(at, Action::LeakedSecret);
    }
}

/// The arguments that run this plan again.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let features = Vec::from_iter(self.features.iter().map(Feature::to_string)).join(",");
        let steps = Vec::from_iter(self.steps.iter().map(Step::to_string)).join(",");
        write!(f, "--seeds {} --features {features} --steps {steps}", self.seed)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", Feature::Action(self.action), self.number)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':').map(|(name, number)| (name.parse(), number.parse())) {
            Some((Ok(Feature::Action(action)), Ok(number))) => Ok(Self { action, number }),
            _ => Err("a step is an action and a number, such as reshard:3".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_feature_is_in_some_plans_and_missing_from_others() {
        let plans = Vec::from_iter((1..=400).map(Plan::draw));
        for feature in Feature::all().filter(|it| *it != Feature::Action(Action::Send)) {
            let count = plans.iter().filter(|plan| plan.has(feature)).count();
            assert!((10..360).contains(&count), "{feature} is in {count} plans");
        }
    }

    #[test]
    fn a_plan_is_reproducible_from_its_seed_and_its_text() {
        assert_eq!(Plan::draw(7), Plan::draw(7));
        for step in Plan::draw(7).steps {
            assert_eq!(step.to_string().parse(), Ok(step));
        }
        assert!("grpc:1".parse::<Step>().is_err());
    }
}
