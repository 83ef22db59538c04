//! Reads `response.status`: the status that is stored for a request that a lookup has found.

use protocol::fields::JsonPointer;
use toml::de::DeValue;

use super::predicate::integer;
use crate::config::operation::scope_by::one_member;

const EXPECTED: &str = "must be a 2xx or 4xx status, a JSON pointer to one, or a table such as \
                        { \"/state\" = { paid = 201, declined = 402 } }";

#[derive(Debug, PartialEq)]
pub(crate) enum StatusMapping {
    Fixed(u16),
    /// The lookup's response holds the status.
    Value(JsonPointer),
    /// A value in the lookup's response selects the status.
    Table(JsonPointer, Vec<(String, u16)>),
}

impl StatusMapping {
    pub(super) const DEFAULT: Self = Self::Fixed(200);

    pub(super) fn parse(value: &DeValue<'_>) -> Result<Self, String> {
        let status = |value: &DeValue<'_>| {
            let status = integer(value).and_then(|it| u16::try_from(it).ok());
            status.filter(|it| is_outcome(*it)).ok_or(EXPECTED)
        };
        match value {
            DeValue::String(pointer) => one_member(pointer).map(Self::Value),
            DeValue::Table(table) if table.len() == 1 => {
                let (pointer, cases) = table.iter().next().ok_or(EXPECTED)?;
                let cases = cases.get_ref().as_table().filter(|it| !it.is_empty());
                let cases = cases.ok_or(EXPECTED)?.iter().map(|(text, it)| {
                    status(it.get_ref()).map(|status| (text.get_ref().to_string(), status))
                });
                Ok(Self::Table(one_member(pointer.get_ref())?, cases.collect::<Result<_, _>>()?))
            }
            other => Ok(Self::Fixed(status(other)?)),
        }
    }

    /// The value of the lookup's response on which the status depends.
    pub(crate) fn pointer(&self) -> Option<&JsonPointer> {
        match self {
            Self::Fixed(_) => None,
            Self::Value(pointer) | Self::Table(pointer, _) => Some(pointer),
        }
    }

    /// The status for a response that has `value` at [`Self::pointer`], if that is an outcome.
    pub(crate) fn status(&self, value: Option<&str>) -> Option<u16> {
        match self {
            Self::Fixed(status) => Some(*status),
            Self::Value(_) => value?.parse().ok().filter(|it| is_outcome(*it)),
            Self::Table(_, cases) => cases.iter().find(|it| Some(&*it.0) == value).map(|it| it.1),
        }
    }

    /// The statuses that the policy names.
    pub(super) fn listed(&self) -> Vec<u16> {
        match self {
            Self::Fixed(status) => vec![*status],
            Self::Value(_) => Vec::new(),
            Self::Table(_, cases) => cases.iter().map(|it| it.1).collect(),
        }
    }
}

/// Whether a status is a success or a decline. The excluded 4xx statuses invite a retry.
fn is_outcome(status: u16) -> bool {
    matches!(status, 200..=299 | 400..=499) && !matches!(status, 401 | 407 | 408 | 421 | 425 | 429)
}
