//! Conditions on the JSON of a response: a lookup's `found` and `not_found`, and `store` rules.

use protocol::fields::JsonPointer;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use toml::de::DeValue;

use super::template::{Placeholder, Template, Usage};
use crate::config::operation::references::Reference;
use crate::config::operation::scope_by::one_member;
use crate::net::raw_json;

/// A condition on one value. A predicate is a list of conditions that must all hold.
#[derive(Debug, PartialEq)]
pub(crate) struct Condition {
    /// `None` selects the whole document.
    pub(crate) pointer: Option<JsonPointer>,
    pub(crate) test: Test,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Test {
    /// The value is a scalar with one of these texts.
    OneOf(Vec<Template>),
    /// Whether the value is present and not `null`.
    Exists(bool),
    /// The value is an array, which is empty or not.
    Empty(bool),
}

impl Condition {
    /// Tests a document. Fails if `fill` has no value for a placeholder.
    pub(crate) fn holds(
        &self,
        document: &RawValue,
        fill: impl Fn(&Placeholder) -> Result<String, String>,
    ) -> Result<bool, String> {
        let value =
            self.pointer.as_ref().map_or(Some(document), |it| raw_json::select(document, it));
        Ok(match &self.test {
            Test::Exists(wanted) => value.is_some_and(|it| it.get() != "null") == *wanted,
            Test::Empty(wanted) => value
                .and_then(|it| serde_json::from_str::<Vec<IgnoredAny>>(it.get()).ok())
                .is_some_and(|items| items.is_empty() == *wanted),
            Test::OneOf(templates) => {
                let wanted = templates.iter().map(|it| it.render(|it, _| fill(it)));
                let wanted = wanted.collect::<Result<Vec<_>, _>>()?;
                value.and_then(raw_json::scalar).is_some_and(|text| wanted.contains(&text))
            }
        })
    }

    /// The placeholders whose values every matching response contains.
    pub(super) fn required_placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        let choices = self.choices();
        let first = choices.first().into_iter().flat_map(Template::placeholders);
        first.filter(move |it| {
            choices.iter().all(|choice| choice.placeholders().any(|own| own == *it))
        })
    }

    /// Every placeholder that the condition uses.
    pub(super) fn placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        self.choices().iter().flat_map(Template::placeholders)
    }

    fn choices(&self) -> &[Template] {
        match &self.test {
            Test::OneOf(choices) => choices,
            Test::Exists(_) | Test::Empty(_) => &[],
        }
    }

    /// Whether the condition can fail for a document that knows nothing about the lookup.
    pub(in crate::config) fn is_specific(&self) -> bool {
        match self.test {
            Test::OneOf(_) | Test::Empty(_) => true,
            Test::Exists(wanted) => wanted && self.pointer.is_some(),
        }
    }

    pub(in crate::config) fn parse(
        pointer: &str,
        value: &DeValue<'_>,
        references: &[Reference],
    ) -> Result<Self, String> {
        const EXPECTED: &str = "must be a string, an integer, a boolean, a list of those, \
            { exists = true|false } or { empty = true|false }";
        let scalar = |value: &DeValue<'_>| {
            let text = match value {
                DeValue::String(text) => Some(text.to_string()),
                DeValue::Boolean(flag) => Some(flag.to_string()),
                other => integer(other).map(|number| number.to_string()),
            };
            Template::parse(&text.ok_or(EXPECTED)?, Usage::Other, references)
        };
        let test = match value {
            DeValue::Table(table) if table.len() == 1 => {
                let flag = |name: &str| value.get(name)?.get_ref().as_bool();
                flag("exists")
                    .map(Test::Exists)
                    .or(flag("empty").map(Test::Empty))
                    .ok_or(EXPECTED)?
            }
            DeValue::Array(items) if !items.is_empty() => {
                Test::OneOf(items.iter().map(|it| scalar(it.get_ref())).collect::<Result<_, _>>()?)
            }
            other => Test::OneOf(vec![scalar(other)?]),
        };
        Ok(Self { pointer: pointer_or_root(pointer)?, test })
    }
}

pub(super) fn pointer_or_root(text: &str) -> Result<Option<JsonPointer>, String> {
    (!text.is_empty()).then(|| one_member(text)).transpose()
}

pub(super) fn integer(value: &DeValue<'_>) -> Option<i64> {
    let DeValue::Integer(integer) = value else { return None };
    i64::from_str_radix(integer.as_str(), integer.radix()).ok()
}
