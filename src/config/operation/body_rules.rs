//! `store.release` and `store.unknown`: the outcomes that a handler reports in its response body.

use std::sync::Arc;

use protocol::policy::Effect;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use toml::de::DeValue;

use crate::config::reconcile::{Condition, Test};
use crate::config::syntax::section::Section;
use crate::net::raw_json;
use crate::protocols::effect::BodyEffect;

/// The effects that a body can have, in order of precedence. Their names are keys of `store`.
const EFFECTS: [Effect; 2] = [Effect::Unknown, Effect::Release];

/// Each condition scans the body.
const CONDITIONS_MAX: usize = 32;

const EXPECTED: &str = "must be conditions on the response body, such as \
                        { \"/status\" = \"RETRY\" } or { \"\" = \"fail\" }, or a list of those";

/// An operation's rules, in order of precedence.
#[derive(Debug)]
pub(crate) struct BodyRules(Vec<Rule>);

/// A rule applies if all its conditions hold.
#[derive(Debug)]
struct Rule {
    effect: Effect,
    conditions: Vec<BodyCondition>,
}

#[derive(Debug)]
struct BodyCondition {
    condition: Condition,
    /// With `{ not = … }`, the value must be present, and none of the listed ones.
    is_negated: bool,
}

/// The effect of the rules under a key of `store`, or `None` if the key is a status.
pub(super) fn effect_named(key: &str) -> Option<Effect> {
    EFFECTS.into_iter().find(|effect| effect.as_str() == key)
}

impl BodyRules {
    /// Returns `None` if there are no rules. Reports invalid ones, which rejects the policy.
    pub(super) fn read(section: &Section<'_>) -> Option<Arc<Self>> {
        let mut rules = Vec::new();
        for (key, value) in section.table("store")?.table_itself() {
            let Some(effect) = effect_named(key.get_ref()) else { continue };
            let alternatives = match value.get_ref() {
                DeValue::Array(items) if !items.is_empty() => items.iter().collect(),
                _ => vec![value],
            };
            for alternative in alternatives {
                match Rule::parse(effect, alternative.get_ref()) {
                    Ok(rule) => rules.push(rule),
                    Err(error) => {
                        let message = format!("\"store\": \"{}\": {error}", effect.as_str());
                        section.findings.error(&alternative.span(), "wrong-value", message);
                    }
                }
            }
        }
        if rules.iter().map(|it| it.conditions.len()).sum::<usize>() > CONDITIONS_MAX {
            section.wrong_value("store", &format!("may have at most {CONDITIONS_MAX} conditions"));
        }
        rules.sort_by_key(|rule| EFFECTS.iter().position(|it| *it == rule.effect));
        (!rules.is_empty()).then(|| Arc::new(Self(rules)))
    }

    pub(crate) fn has_negation(&self) -> bool {
        self.0.iter().flat_map(|rule| &rule.conditions).any(|it| it.is_negated)
    }

    /// The rules in the policy's syntax, with a list for each effect.
    pub(crate) fn published(&self) -> Map<String, Value> {
        let groups = self.0.chunk_by(|one, other| one.effect == other.effect);
        let list = |rules: &[Rule]| rules.iter().map(Rule::published).collect::<Value>();
        groups.map(|rules| (rules[0].effect.as_str().to_owned(), list(rules))).collect()
    }
}

impl BodyEffect for BodyRules {
    fn effect(&self, body: &[u8]) -> Option<Effect> {
        let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii();
        let document = raw_json::parse(text);
        // The client may see a match in ambiguous JSON, such as that with duplicate members.
        if document.is_none() && serde_json::from_slice::<IgnoredAny>(text).is_ok() {
            return Some(Effect::Unknown);
        }
        let applies = |rule: &&Rule| rule.conditions.iter().all(|it| it.holds(text, document));
        self.0.iter().find(applies).map(|rule| rule.effect)
    }
}

impl Rule {
    fn parse(effect: Effect, value: &DeValue<'_>) -> Result<Self, String> {
        let mut conditions = Vec::new();
        for (pointer, test) in value.as_table().filter(|it| !it.is_empty()).ok_or(EXPECTED)? {
            let pointer = pointer.get_ref();
            let condition = BodyCondition::parse(pointer, test.get_ref());
            conditions.push(condition.map_err(|error| format!("{pointer:?} {error}"))?);
        }
        if effect == Effect::Release && !conditions.iter().any(|it| it.condition.is_specific()) {
            return Err("a missing value does not prove that nothing was executed; test a value \
                        that the body has, or use \"unknown\""
                .to_owned());
        }
        Ok(Self { effect, conditions })
    }

    fn published(&self) -> Value {
        Value::Object(self.conditions.iter().map(BodyCondition::published).collect())
    }
}

impl BodyCondition {
    fn parse(pointer: &str, test: &DeValue<'_>) -> Result<Self, String> {
        let negated = test.as_table().filter(|it| it.len() == 1).and_then(|_| test.get("not"));
        let condition = Condition::parse(pointer, negated.map_or(test, |it| it.get_ref()), &[])?;
        match &condition.test {
            Test::OneOf(texts) if texts.iter().any(|it| it.literal().is_none()) => {
                Err("cannot have a placeholder here".to_owned())
            }
            Test::Exists(_) | Test::Empty(_) if negated.is_some() => {
                Err("needs a value or a list of values after \"not\"".to_owned())
            }
            _ => Ok(Self { condition, is_negated: negated.is_some() }),
        }
    }

    fn holds(&self, text: &[u8], document: Option<&RawValue>) -> bool {
        let is_met = holds(&self.condition, text, document);
        if !self.is_negated {
            return is_met;
        }
        let is_present = self.condition.pointer.as_ref().is_none_or(|pointer| {
            let value = document.and_then(|document| raw_json::select(document, pointer));
            value.is_some_and(|it| it.get() != "null")
        });
        is_present && !is_met
    }

    fn published(&self) -> (String, Value) {
        let Condition { pointer, test } = &self.condition;
        let test = match test {
            Test::OneOf(texts) => texts.iter().filter_map(|it| it.literal()).collect(),
            Test::Exists(wanted) => json!({ "exists": wanted }),
            Test::Empty(wanted) => json!({ "empty": wanted }),
        };
        let pointer = pointer.as_ref().map(ToString::to_string).unwrap_or_default();
        (pointer, if self.is_negated { json!({ "not": test }) } else { test })
    }
}

/// Tests a body, which is also a `document` if it is JSON. Any other body has no members.
fn holds(condition: &Condition, text: &[u8], document: Option<&RawValue>) -> bool {
    if let (None, Test::OneOf(texts)) = (&condition.pointer, &condition.test)
        && texts.iter().any(|it| it.literal().map(str::as_bytes) == Some(text))
    {
        return true;
    }
    condition.holds(document.unwrap_or(RawValue::NULL), |_| Ok(String::new())) == Ok(true)
}
