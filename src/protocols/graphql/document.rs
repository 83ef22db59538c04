//! Scans the text of a GraphQL document in constant memory. The server validates it.

use std::iter;

use super::RootFields;

const BLOCK_QUOTE: &str = "\"\"\"";

/// What the document's largest operation selects.
pub(super) fn root_fields(document: &str) -> RootFields {
    let (mut braces, mut parentheses) = (0_usize, 0_usize);
    let (mut keyword, mut previous, mut fields) = (None, "", 0);
    let mut found = None;
    let mut tokens = tokens(document).peekable();
    while let Some(token) = tokens.next() {
        let is_root = *keyword.get_or_insert(token) != "fragment" && braces == 1;
        if parentheses == 0 && braces > 0 && !is_root && matches!(token, "(" | "{") {
            found = found.max(Some(RootFields::Nested));
        }
        match token {
            "(" => parentheses += 1,
            ")" => parentheses = parentheses.saturating_sub(1),
            _ if parentheses > 0 => {}
            "{" => braces += 1,
            "}" if braces <= 1 => (braces, keyword, fields) = (0, None, 0),
            "}" => braces -= 1,
            // Directives and aliases are not fields, and `__typename` has no effect.
            "@" | ":" | "__typename" => {}
            _ if !is_root || previous == "@" || tokens.peek() == Some(&":") => {}
            // Each dot of a fragment spread counts as a field.
            _ if fields > 0 => return RootFields::Several,
            _ => (fields, found) = (1, found.max(Some(RootFields::Flat))),
        }
        previous = token;
    }
    found.filter(|_| braces == 0).unwrap_or(RootFields::Several)
}

/// Whether the document may define a mutation.
pub(super) fn is_mutation(document: &str) -> bool {
    tokens(document).any(|token| token == "mutation")
}

/// Whether an argument or input field called `name` is a literal, or a variable that `is_set`.
pub(super) fn has_argument(
    document: &str,
    name: &str,
    mut is_set: impl FnMut(&str) -> bool,
) -> bool {
    let is_literal = |it: &str| it.starts_with(|c: char| matches!(c, '"' | '-' | '0'..='9'));
    let mut last = [""; 5];
    tokens(document).any(|token| {
        let is_found = match last {
            [.., argument, ":"] => argument == name && is_literal(token),
            [.., argument, ":", "$"] => argument == name && is_set(token),
            // The default value of a variable.
            [.., variable, ":", _, "="] | [variable, ":", _, "!", "="] => {
                variable == name && is_literal(token)
            }
            _ => false,
        };
        last = [last[1], last[2], last[3], last[4], token];
        is_found
    })
}

/// Words, strings and single punctuation marks.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let with_comments = iter::from_fn(move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', '\u{feff}']);
        let length = match rest.chars().next()? {
            '#' => rest.find(['\r', '\n']),
            '"' => string_length(rest),
            first if is_word(first) => rest.find(|it| !is_word(it)),
            mark => Some(mark.len_utf8()),
        };
        let (token, after) = rest.split_at(length.unwrap_or(rest.len()));
        rest = after;
        Some(token)
    });
    with_comments.filter(|token| !token.starts_with('#'))
}

/// The length of the string with which `text` starts, including its quotes.
fn string_length(text: &str) -> Option<usize> {
    let is_block = text.starts_with(BLOCK_QUOTE);
    let quote = if is_block { BLOCK_QUOTE } else { "\"" }.as_bytes();
    let mut at = quote.len();
    loop {
        at += match text.as_bytes().get(at..)? {
            rest if rest.starts_with(quote) => return Some(at + quote.len()),
            // A block string can escape only its own quote.
            [b'\\', escaped @ ..] if !is_block || escaped.starts_with(quote) => 1 + quote.len(),
            _ => 1,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::RootFields::{Flat, Nested, Several};
    use super::*;

    #[test]
    fn root_fields_are_counted_through_any_syntax() {
        for (document, expected) in [
            ("mutation { pay }", Flat),
            ("mutation P($a: I = {b: 1}) @x { p: pay(a: {b: $a}) @y(z: 1) { id n } }", Flat),
            ("mutation { __typename pay # ship\n }", Flat),
            (r#"mutation { pay(a: "\") ship(", b: """ \""" ") é ship( """) }"#, Flat),
            ("mutation A { pay { ...F } } fragment F on P { id n } mutation B { ship }", Flat),
            ("mutation { pay { receipt { url } } }", Nested),
            ("mutation { shop { pay(n: 1) ship } }", Nested),
            ("fragment F on P { receipt { url } } mutation { pay { ...F } }", Nested),
            ("mutation { pay,ship }", Several),
            ("mutation fragment { a: pay { id } b: pay }", Several),
            ("mutation { pay # x\r __typename: ship }", Several),
            (r##"mutation { pay(a: "#\\", b: "") ship }"##, Several),
            ("mutation { ...F } fragment F on Mutation { pay ship }", Several),
            ("mutation { ... { pay ship } }", Several),
            ("mutation A { pay } mutation B { pay ship }", Several),
            ("mutation { pay(a: \"\\", Several),
            ("", Several),
        ] {
            assert_eq!(root_fields(document), expected, "{document}");
        }
    }
}
