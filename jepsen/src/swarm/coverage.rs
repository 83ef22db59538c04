//! Which pairs of features have met.
//!
//! Being in one run is not enough. Two features meet in an intent that reached the API and was then
//! retried: its caller, route and mishap, the run's settings, and the actions before the retry.

use std::collections::BTreeSet;

use super::feature::{Action, Caller, Feature, Setting, every};
use super::ledger::Ledger;
use super::plan::Plan;

/// The pairs that met in one run.
pub(super) fn pairs(plan: &Plan, ledger: &Ledger) -> BTreeSet<String> {
    let mut pairs = BTreeSet::new();
    for entry in ledger.entries.iter().filter(|entry| !entry.retried_after.is_empty()) {
        let mut features = BTreeSet::from_iter(entry.intent.features());
        features.extend(every().filter(|setting| plan.sets(*setting)).map(Feature::Setting));
        features.extend(entry.retried_after.iter().copied().map(Feature::Action));
        for one in &features {
            pairs.extend(features.range(one..).skip(1).map(|other| (*one, *other)));
        }
    }
    pairs.into_iter().map(|(one, other)| name(one, other)).collect()
}

fn name(one: Feature, other: Feature) -> String {
    format!("{}+{}", one.min(other), one.max(other))
}

fn can_meet(one: Feature, other: Feature) -> bool {
    match (one.min(other), one.max(other)) {
        (Feature::Caller(caller), Feature::Route(route)) => caller.can_use(route),
        (Feature::Caller(_), Feature::Caller(_))
        | (Feature::Route(_), Feature::Route(_))
        | (Feature::Caller(Caller::Import) | Feature::Mishap(_), Feature::Mishap(_))
        | (Feature::Setting(Setting::PathCheck), Feature::Action(Action::Upgrade))
        | (
            Feature::Setting(Setting::Always),
            Feature::Action(Action::OldCode | Action::MixedFleet),
        )
        | (Feature::Setting(Setting::Money), Feature::Setting(Setting::Expire))
        | (Feature::Setting(Setting::Rotating), Feature::Setting(Setting::ForwardAuth))
        | (Feature::Action(Action::SecondDatabase), Feature::Action(Action::Failover))
        | (Feature::Action(Action::Replace), Feature::Action(Action::Disk)) => false,
        _ => one != other,
    }
}

/// A summary line, followed by a Markdown table of what each feature has not met.
pub(super) fn report(met: &BTreeSet<&str>) -> String {
    let mut table = "| Feature | Has met | Has not met |\n|---|--:|---|\n".to_owned();
    let (mut covered, mut possible) = (0, 0);
    for one in Feature::all() {
        let (known, missing): (Vec<_>, Vec<_>) = Feature::all()
            .filter(|other| can_meet(one, *other))
            .partition(|other| met.contains(name(one, *other).as_str()));
        covered += known.len();
        possible += known.len() + missing.len();
        let missing = Vec::from_iter(missing.iter().map(Feature::to_string)).join(", ");
        table += &format!("| {one} | {} | {missing} |\n", known.len());
    }
    format!("{} of {} pairs of features have met.\n\n{table}", covered / 2, possible / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::feature::Route;
    use crate::swarm::intent::Intent;

    #[test]
    fn an_action_counts_only_once_a_retry_has_followed_it() {
        let plan = Plan { seed: 1, features: BTreeSet::new(), steps: Vec::new() };
        let intent = Intent::draw(&plan, 1, (Caller::Proxy, Route::Grpc), &mut plan.random(""));
        let mut ledger = Ledger::default();
        let entry = ledger.add(intent);
        entry.handled = true;
        entry.actions.insert(Action::Home);
        assert!(pairs(&plan, &ledger).is_empty());
        ledger.begin(0);
        let met = pairs(&plan, &ledger);
        assert_eq!(Vec::from_iter(&met), ["grpc+home", "proxy+grpc", "proxy+home"]);
        assert!(report(&met.iter().map(String::as_str).collect()).starts_with("3 of "));
    }
}
