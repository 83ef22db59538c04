//! Reads `found` and `not_found`: conditions on the JSON of a lookup's response.

use protocol::fields::JsonPointer;
use toml::de::DeValue;

use super::template::{Placeholder, Template, Usage};
use crate::config::operation::references::Reference;
use crate::config::operation::scope_by::one_member;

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
    /// The placeholders whose values every matching response contains.
    pub(super) fn required_placeholders(&self) -> impl Iterator<Item = &Placeholder> {
        let choices = match &self.test {
            Test::OneOf(choices) => choices.as_slice(),
            Test::Exists(_) | Test::Empty(_) => &[],
        };
        let first = choices.first().into_iter().flat_map(Template::placeholders);
        first.filter(move |it| {
            choices.iter().all(|choice| choice.placeholders().any(|own| own == *it))
        })
    }

    /// Whether the condition can fail for a document that knows nothing about the lookup.
    pub(super) fn is_specific(&self) -> bool {
        match self.test {
            Test::OneOf(_) | Test::Empty(_) => true,
            Test::Exists(wanted) => wanted && self.pointer.is_some(),
        }
    }

    pub(super) fn parse(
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
