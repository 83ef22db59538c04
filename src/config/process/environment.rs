//! Expands `${NAME}` and `${NAME:-default}` in the strings of a process file.
//!
//! Expansion follows parsing, so a variable cannot add settings and diagnostics keep their
//! positions. Policies are never expanded: they must mean the same in every process.

use std::env::{self, VarError};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::syntax::diagnostic::Diagnostics;

const SYNTAX: &str = "write a variable as ${NAME} or ${NAME:-default}, and a literal ${ as $${";

/// Expands every string in `table`. Reports each one that fails, and then returns `None`.
pub(super) fn expand_all(diagnostics: &Diagnostics<'_>, table: &mut DeTable<'_>) -> Option<()> {
    let mut pending: Vec<&mut Spanned<DeValue<'_>>> = table.iter_mut().map(|(_, it)| it).collect();
    let mut result = Some(());
    while let Some(value) = pending.pop() {
        let at = value.span();
        match value.get_mut() {
            DeValue::Table(table) => pending.extend(table.iter_mut().map(|(_, it)| it)),
            DeValue::Array(items) => pending.extend(items.iter_mut()),
            DeValue::String(text) => match expand(text, variable) {
                Ok(expanded) => *text = expanded.into(),
                Err(message) => {
                    diagnostics.error(&at, "environment", message);
                    result = None;
                }
            },
            _ => {}
        }
    }
    result
}

#[expect(clippy::disallowed_methods, reason = "the process file names the variable")]
fn variable(name: &str) -> Result<String, VarError> {
    env::var(name)
}

fn expand(mut rest: &str, lookup: fn(&str) -> Result<String, VarError>) -> Result<String, String> {
    let mut expanded = String::new();
    while let Some((before, after)) = rest.split_once("${") {
        expanded.push_str(before);
        if before.ends_with('$') {
            expanded.push('{');
            rest = after;
            continue;
        }
        let (reference, after) = after.split_once('}').ok_or(SYNTAX)?;
        let (name, default) = match reference.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (reference, None),
        };
        let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
        if !is_name || reference.contains("${") {
            return Err(SYNTAX.to_owned());
        }
        match (lookup(name), default) {
            (Ok(value), _) if !value.is_empty() => expanded.push_str(&value),
            (Err(VarError::NotUnicode(_)), _) => {
                return Err(format!("environment variable {name} is not valid UTF-8"));
            }
            (_, Some(default)) => expanded.push_str(default),
            (_, None) => {
                return Err(format!(
                    "environment variable {name} is not set or is empty; set it, or write \
                     ${{{name}:-default}}"
                ));
            }
        }
        rest = after;
    }
    Ok(expanded + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Result<String, VarError> {
        match name {
            "A" => Ok("a".to_owned()),
            "EMPTY" => Ok(String::new()),
            "NESTED" => Ok("${A}\"\n".to_owned()),
            _ => Err(VarError::NotPresent),
        }
    }

    #[test]
    fn variables_are_expanded_once() {
        for (text, expected) in [
            ("/é/${A}${A}/$A$$", "/é/aa/$A$$"),
            ("${A:-x} ${B:-http://b:80} ${EMPTY:-x}${B:-}", "a http://b:80 x"),
            ("$${A}", "${A}"),
            ("${NESTED}", "${A}\"\n"),
        ] {
            assert_eq!(expand(text, lookup).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn missing_variables_and_unknown_syntax_are_errors() {
        for text in ["${B}", "${EMPTY}"] {
            assert!(expand(text, lookup).unwrap_err().contains("is not set"), "{text}");
        }
        for text in ["${A", "${}", "${1}", "${A:?x}", "${A-x}", "${B:-${A}}"] {
            assert_eq!(expand(text, lookup).unwrap_err(), SYNTAX, "{text}");
        }
    }
}
