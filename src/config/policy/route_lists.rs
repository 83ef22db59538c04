//! Expands an `[[operation]]` whose `match` is a list into one operation per route.
//!
//! Everything that reads a policy's operations expands them first. Both spellings therefore give
//! the same record names, and moving from one to the other is no change.

use std::ops::Range;

use cluster::meta::POLICY_BYTES_MAX;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::syntax::section::Section;

type Value<'a> = Spanned<DeValue<'a>>;

const ENTRY: &str = "each entry of \"match\" must be a route such as \"POST /orders\", or \
                     { match = \"POST /orders\", name = \"orders\" }; a route with other settings \
                     needs its own [[operation]]";
const NAME: &str = "routes cannot share a \"name\", because each has its own keys; name a route in \
                    the list, as in { match = \"POST /orders\", name = \"orders\" }, or list the \
                    other routes in \"aliases\" to share keys";
const TOO_LARGE: &str = "with these settings written out for each route, the policy would exceed \
                         its size limit; list fewer routes";

/// Expands the valid lists of a root table, and returns whether it had any. Values keep their
/// source spans. An invalid list stays, and [`reject_list`] reports it.
pub(crate) fn expand(root: &mut DeTable<'_>) -> bool {
    let Some(DeValue::Array(operations)) = root.get_mut("operation").map(Spanned::get_mut) else {
        return false;
    };
    let (mut expanded, mut budget) = (Vec::new(), POLICY_BYTES_MAX);
    for operation in operations.iter() {
        match split(operation.get_ref(), &mut budget) {
            Some(copies) => expanded.extend(copies),
            None => expanded.push(operation.clone()),
        }
    }
    *operations = expanded.into_iter().collect();
    budget < POLICY_BYTES_MAX
}

/// Whether the operation comes from a list. Its span is then its entry, which follows `match`.
pub(in crate::config) fn is_entry(operation: &Section<'_>) -> bool {
    operation.table_itself().keys().any(|key| key.span().start < operation.at.start)
}

/// Reports why an operation's list was not expanded. Returns whether it has one.
pub(in crate::config) fn reject_list(operation: &Section<'_>) -> bool {
    let Some(routes) = routes(operation.table_itself()) else { return false };
    let (at, message) = routes.err().unwrap_or((operation.place("match"), TOO_LARGE));
    operation.findings.error(&at, "wrong-value", message);
    true
}

/// One copy of the operation for each of its routes, if they fit in `budget` bytes.
fn split<'a>(operation: &DeValue<'a>, budget: &mut usize) -> Option<Vec<Value<'a>>> {
    let routes = routes(operation.as_table()?)?.ok()?;
    let mut shared = operation.as_table()?.clone();
    *shared.get_mut("match")?.get_mut() = DeValue::String("".into());
    *budget = budget.checked_sub(table_bytes(&shared).saturating_mul(routes.len()))?;
    let copy = |route: &Value<'a>| {
        let mut table = shared.clone();
        *table.get_mut("match")? = route.get_ref().get("match").unwrap_or(route).clone();
        if let Some(name) = route.get_ref().get("name") {
            table.insert(Spanned::new(name.span(), "name".into()), name.clone());
        }
        Some(Spanned::new(route.span(), DeValue::Table(table)))
    };
    routes.iter().map(copy).collect()
}

/// The position of an error, and its message.
type ListError = (Range<usize>, &'static str);

/// The entries of `match`, or `None` if it is not a list.
fn routes<'t, 'a>(operation: &'t DeTable<'a>) -> Option<Result<&'t [Value<'a>], ListError>> {
    let list = operation.get("match")?;
    let routes: &[Value<'a>] = list.get_ref().as_array()?;
    let is_invalid = |route: &&Value<'_>| match route.get_ref() {
        DeValue::Table(table) => {
            table.get("match").is_none_or(|it| it.get_ref().as_str().is_none())
                || table.keys().any(|key| !matches!(&**key.get_ref(), "match" | "name"))
        }
        other => other.as_str().is_none(),
    };
    Some(match (routes.iter().find(is_invalid), operation.get("name")) {
        (Some(route), _) => Err((route.span(), ENTRY)),
        (_, Some(name)) => Err((name.span(), NAME)),
        _ if routes.is_empty() => Err((list.span(), "\"match\" must list at least one route")),
        _ => Ok(routes),
    })
}

/// Roughly the length of a table's text.
fn table_bytes(table: &DeTable<'_>) -> usize {
    fn bytes(value: &Value<'_>) -> usize {
        4 + match value.get_ref() {
            DeValue::Table(table) => table_bytes(table),
            DeValue::Array(items) => items.iter().map(bytes).sum(),
            other => other.as_str().map_or(0, str::len),
        }
    }
    table.iter().map(|(key, value)| key.get_ref().len() + bytes(value)).sum()
}
