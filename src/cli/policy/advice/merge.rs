//! Writes raised timeouts into a policy, and keeps its comments and its layout.
//!
//! The policy may have its operations as tables or as inline tables, and may name a route in a
//! list. The other routes of that list get the same timeouts, because nothing is split.

use protocol::Millis;
use toml_edit::{DocumentMut, Item, RawString, TableLike, Value};

use crate::advice::timeouts::{self, Raise};
use crate::config::{OperationSettings, Route, parse_duration};

/// Returns `None` if the policy lacks the operation.
pub(super) fn merge(policy: &mut DocumentMut, raise: &Raise<'_>) -> Option<()> {
    let is_meant = |table: &dyn TableLike| is_table_of(table, raise.operation);
    let (table, is_inline): (&mut dyn TableLike, bool) = match policy.get_mut("operation")? {
        Item::ArrayOfTables(tables) => (tables.iter_mut().find(|table| is_meant(*table))?, false),
        list => {
            let mut tables = list.as_array_mut()?.iter_mut().filter_map(Value::as_inline_table_mut);
            (tables.find(|table| is_meant(*table))?, true)
        }
    };

    for (name, timeout) in &raise.timeouts {
        set_at_least(table, is_inline, name, *timeout);
    }
    Some(())
}

fn is_table_of(table: &dyn TableLike, operation: &OperationSettings) -> bool {
    let Some(routes) = table.get("match").and_then(Item::as_value) else { return false };
    let entries = routes.as_array().map_or_else(|| vec![routes], |list| list.iter().collect());
    let is_own = |entry: &Value| {
        let text = entry.as_inline_table().and_then(|named| named.get("match")).unwrap_or(entry);
        let route = text.as_str().and_then(|text| Route::parse(text).ok());
        route.map(|route| route.to_string()) == operation.route.as_ref().map(Route::to_string)
    };
    table.get("service").and_then(Item::as_str) == operation.service.as_deref()
        && entries.into_iter().any(is_own)
}

/// Earlier advice for the same table may have asked for more.
fn set_at_least(table: &mut dyn TableLike, is_inline: bool, name: &str, timeout: Millis) {
    let mut value = Value::from(timeouts::text(timeout));
    let Some(present) = table.get_mut(name).and_then(Item::as_value_mut) else {
        if is_inline {
            move_closing_space(table, &mut value);
        }
        table.insert(name, Item::Value(value));
        return;
    };

    if present.as_str().and_then(parse_duration) < Some(timeout) {
        *value.decor_mut() = present.decor().clone();
        *present = value;
    }
}

/// The space before an inline table's closing brace belongs to its last value.
fn move_closing_space(table: &mut dyn TableLike, added: &mut Value) {
    let has_space =
        |last: &&mut Value| last.decor().suffix().and_then(RawString::as_str) == Some(" ");
    let last = table.iter_mut().last().and_then(|(_, item)| item.as_value_mut());
    if let Some(last) = last.filter(has_space) {
        last.decor_mut().set_suffix("");
        added.decor_mut().set_suffix(" ");
    }
}
