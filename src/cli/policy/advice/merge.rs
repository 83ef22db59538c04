//! Merges advised lines into a policy, and keeps its comments and its layout.
//!
//! The lines are written as `[table]`s. The policy may have those as tables, inline tables or
//! dotted keys, and may name an operation's route in a list.

use std::mem::take;

use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, RawString, Table};
use toml_edit::{TableLike, Value};

use crate::config::Route;

/// Returns `None` if the lines do not say where they belong.
pub(super) fn merge(policy: &mut DocumentMut, lines: &str) -> Option<()> {
    let lines = lines.parse::<DocumentMut>().ok().filter(|lines| !lines.is_empty())?;

    for (mode, settings) in lines.get("auth").and_then(Item::as_table).into_iter().flatten() {
        set_in(policy.get_mut("auth")?.get_mut(mode)?, settings.as_table()?)?;
    }

    if let Some(settings) = lines.get("defaults").and_then(Item::as_table) {
        set_in(policy.entry("defaults").or_insert_with(toml_edit::table), settings)?;

        // An operation's own value would hide the new one.
        for (name, item) in settings {
            let value = item.as_value()?;
            for_each_operation(policy, |operation, is_inline| {
                if operation.contains_key(name) {
                    set(operation, is_inline, name, value);
                }
            });
        }
    }

    for settings in lines.get("operation").and_then(Item::as_array_of_tables).into_iter().flatten()
    {
        merge_operation(policy, settings)?;
    }
    Some(())
}

fn merge_operation(policy: &mut DocumentMut, settings: &Table) -> Option<()> {
    let route = settings.get("match")?.as_str()?;
    let service = settings.get("service").and_then(Item::as_str);
    let mut changes = settings.clone();
    changes.retain(|name, _| !matches!(name, "match" | "service"));

    let mut is_found = false;
    let mut moved = None;
    for_each_operation(policy, |operation, is_inline| {
        if is_found || operation.get("service").and_then(Item::as_str) != service {
            return;
        }
        let Some(routes) = operation.get("match").and_then(Item::as_value) else { return };
        let entries = routes.as_array().map_or_else(|| vec![routes], |list| list.iter().collect());
        let Some(index) = entries.iter().position(|entry| is_route(entry, route)) else { return };

        is_found = true;
        if entries.len() == 1 {
            set_all(operation, is_inline, &changes);
        } else {
            // What is safe for one route need not be for the others.
            moved = take_route(operation, index);
        }
    });

    let mut added = match moved {
        Some(copy) => copy,
        None if is_found => return Some(()),
        None => Table::new(),
    };
    set_all(&mut added, false, if is_found { &changes } else { settings });
    push_operation(policy, added)
}

/// Whether an entry of `match` is this route, however it is spelled.
fn is_route(entry: &Value, route: &str) -> bool {
    let text = entry.as_inline_table().and_then(|table| table.get("match")).unwrap_or(entry);
    let parsed = text.as_str().and_then(|text| Route::parse(text).ok());
    parsed.is_some_and(|parsed| parsed.to_string() == route)
}

/// Removes a route from the operation's list, and returns a copy of the operation for it.
fn take_route(operation: &mut dyn TableLike, index: usize) -> Option<Table> {
    let routes = operation.get_mut("match")?.as_array_mut()?;
    let entry = routes.remove(index);

    // The entry's prefix has the comment of the line before it, and the list's opening space.
    let prefix = raw(entry.decor().prefix()).to_owned();
    match routes.get_mut(index) {
        Some(next) if !raw(next.decor().prefix()).contains('#') => {
            next.decor_mut().set_prefix(prefix)
        }
        Some(next) => {
            let both = prefix + raw(next.decor().prefix()).trim_start_matches(' ');
            next.decor_mut().set_prefix(both);
        }
        None => {
            let rest = raw(entry.decor().suffix()).to_owned() + raw(Some(routes.trailing()));
            let comment = if prefix.contains('#') { prefix.trim_end() } else { "" };
            let line_end = if comment.is_empty() || rest.contains('\n') { "" } else { "\n" };
            routes.set_trailing([comment, &rest, line_end].concat());
        }
    }

    let mut copy = Table::new();
    match entry.as_inline_table() {
        Some(named) => named.iter().for_each(|(name, value)| set(&mut copy, true, name, value)),
        None => set(&mut copy, true, "match", &entry),
    }
    for (name, item) in operation.iter().filter(|(name, _)| *name != "match") {
        // A table of the copy would be written in the place of the original's.
        set(&mut copy, true, name, &item.clone().into_value().ok()?);
    }
    Some(copy)
}

fn push_operation(policy: &mut DocumentMut, operation: Table) -> Option<()> {
    match policy.entry("operation").or_insert_with(|| ArrayOfTables::new().into()) {
        Item::ArrayOfTables(operations) => operations.push(operation),
        inline => push(inline.as_array_mut()?, operation.into_inline_table().into()),
    }
    Some(())
}

/// `visit` also learns whether the operation is an inline table.
fn for_each_operation(policy: &mut DocumentMut, mut visit: impl FnMut(&mut dyn TableLike, bool)) {
    match policy.as_table_mut().get_mut("operation") {
        Some(Item::ArrayOfTables(tables)) => tables.iter_mut().for_each(|it| visit(it, false)),
        Some(Item::Value(Value::Array(values))) => {
            let tables = values.iter_mut().filter_map(Value::as_inline_table_mut);
            tables.for_each(|table| visit(table, true));
        }
        _ => {}
    }
}

fn set_in(table: &mut Item, settings: &Table) -> Option<()> {
    let is_inline = table.is_inline_table();
    set_all(table.as_table_like_mut()?, is_inline, settings);
    Some(())
}

fn set_all(table: &mut dyn TableLike, is_inline: bool, settings: &Table) {
    for (name, value) in settings.iter().filter_map(|(name, item)| Some((name, item.as_value()?))) {
        set(table, is_inline, name, value);
    }
}

/// The advised lists and tables repeat the present entries, so only the others are added. A new
/// value keeps its comment, unless it goes into a table that `is_inline`.
fn set(table: &mut dyn TableLike, is_inline: bool, name: &str, value: &Value) {
    let Some(present) = table.get_mut(name).filter(|item| !item.is_none()) else {
        let mut value = value.clone();
        if is_inline {
            value.decor_mut().clear();
            move_closing_space(table, &mut value);
        }
        table.insert(name, Item::Value(value));
        return;
    };

    if let Some(entries) = value.as_inline_table()
        && present.is_table_like()
    {
        return set_entries(present, entries);
    }
    if let (Some(list), Some(wanted)) = (present.as_array_mut(), texts(value)) {
        for text in wanted {
            let is_same = |entry: &Value| entry.as_str().is_some_and(|it| is_same_name(it, text));
            if !list.iter().any(is_same) {
                push(list, text.into());
            }
        }
        return;
    }

    if present.as_str().is_none_or(|text| Some(text) != value.as_str()) {
        let mut value = value.clone();
        *value.decor_mut() = present.as_value().map(|it| it.decor().clone()).unwrap_or_default();
        *present = Item::Value(value);
    }
}

fn set_entries(present: &mut Item, entries: &InlineTable) {
    let Some(table) = present.as_table_like_mut() else { return };
    for (name, value) in entries {
        set(table, true, name, value);
    }
}

/// The space before an inline table's closing brace belongs to its last value.
fn move_closing_space(table: &mut dyn TableLike, added: &mut Value) {
    let last = table.iter_mut().last().and_then(|(_, item)| item.as_value_mut());
    if let Some(last) = last.filter(|last| raw(last.decor().suffix()) == " ") {
        last.decor_mut().set_suffix("");
        added.decor_mut().set_suffix(" ");
    }
}

fn texts(value: &Value) -> Option<Vec<&str>> {
    value.as_array()?.iter().map(Value::as_str).collect()
}

/// Advice spells headers in lowercase. The names of cookies differ by case.
fn is_same_name(present: &str, advised: &str) -> bool {
    present == advised || (!advised.starts_with("cookie:") && present.eq_ignore_ascii_case(advised))
}

/// Appends to a list, on a line of its own if the last entry has one.
fn push(list: &mut Array, mut value: Value) {
    let mut closing = raw(Some(list.trailing())).to_owned();
    let mut prefix = String::new();
    if let Some(last) = list.iter_mut().last() {
        let decor = take(last.decor_mut());
        last.decor_mut().set_prefix(raw(decor.prefix()));
        closing.insert_str(0, raw(decor.suffix()));

        // The comment after the last entry stays on its line.
        let indent = raw(decor.prefix()).rsplit_once('\n').map(|(_, indent)| indent);
        prefix = match (indent, closing.rfind('\n')) {
            (Some(indent), Some(end)) => {
                let comment = String::from_iter(closing.drain(..end));
                format!("{comment}\n{indent}")
            }
            _ => " ".to_owned(),
        };
    }
    value.decor_mut().set_prefix(prefix);
    list.push_formatted(value);
    list.set_trailing(closing);
}

fn raw(text: Option<&RawString>) -> &str {
    text.and_then(RawString::as_str).unwrap_or_default()
}
