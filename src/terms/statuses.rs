//! Publishes where an operation's storage rules differ from the default status handling.

use protocol::policy::{ResponseSource, StoreRules, classify};
use serde_json::{Map, Value};

use crate::config::{CallerKind, OperationSettings};
use crate::protocols::effect::{EffectRules, ruling_status};

const STATUSES: std::ops::RangeInclusive<u16> = 200..=599;

/// The operation's rules that take effect, and the statuses that other settings change.
pub(super) fn overrides(
    operation: &OperationSettings,
    source: ResponseSource,
) -> Map<String, Value> {
    let rules = EffectRules::new(operation, CallerKind::Verified, source);
    let covers = |rule: &str, status: u16| status.to_string().starts_with(rule.trim_matches('x'));
    let mut published = Map::new();
    for (rule, effect) in operation.store.entries() {
        let mut covered = STATUSES.filter(|status| covers(&rule, *status));
        if covered.any(|status| rules.effect_of_status(status) == effect) {
            published.insert(rule, effect.as_str().into());
        }
    }
    // A reader applies the published rules to the defaults. Add whatever that would get wrong.
    let mut read = StoreRules::new(true);
    for (rule, effect) in &published {
        let added = read.set(rule, effect.as_str().unwrap_or_default());
        debug_assert!(added.is_ok(), "the policy has the same rule");
    }
    for status in STATUSES {
        let effect = rules.effect_of_status(status);
        if effect != classify(&read, source, ruling_status(&read, status, false), None, false, 1) {
            published.insert(status.to_string(), effect.as_str().into());
        }
    }
    published
}

/// The statuses whose effect is different for callers that oncegate does not verify.
pub(super) fn unverified(
    operation: &OperationSettings,
    source: ResponseSource,
) -> Map<String, Value> {
    let [verified, other] = [CallerKind::Verified, CallerKind::Named]
        .map(|caller| EffectRules::new(operation, caller, source));
    let effects = STATUSES.map(|status| (status, other.effect_of_status(status)));
    let different =
        effects.filter(|(status, effect)| *effect != verified.effect_of_status(*status));
    different.map(|(status, effect)| (status.to_string(), effect.as_str().into())).collect()
}
