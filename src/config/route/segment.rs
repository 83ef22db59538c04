//! One segment of a route pattern.

use super::RouteError;

/// The part of a pattern between two slashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    Literal(String),
    /// At least one character, followed by `suffix`.
    Parameter {
        suffix: String,
    },
}

impl Segment {
    pub(super) fn parse(text: &str) -> Result<Self, RouteError> {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || ":.-_~".contains(it);
        match parameter(text) {
            Some(("", _)) => Err(RouteError::Brace),
            Some(_) if text.matches(['{', '}']).count() > 2 => Err(RouteError::Brace),
            Some((name, suffix)) => {
                let is_valid = suffix.is_empty() || (is_name(name) && suffix.chars().all(is_plain));
                let parameter = Self::Parameter { suffix: suffix.to_owned() };
                is_valid.then_some(parameter).ok_or(RouteError::Pattern)
            }
            None if text.contains(['{', '}']) => Err(RouteError::Brace),
            None if text.contains('*') || text.starts_with(':') => Err(RouteError::Pattern),
            None if text.contains(['?', '#', ' ']) => Err(RouteError::Path),
            None => Ok(Self::Literal(text.to_owned())),
        }
    }

    /// Whether a normalized path segment matches.
    pub(super) fn matches(&self, text: &str) -> bool {
        match self {
            Self::Literal(literal) => literal == text,
            Self::Parameter { suffix } => {
                let fits = |text: &str| text.len() > suffix.len() && text.ends_with(suffix);
                // Many servers decode the path before routing, so `%3A` reaches the same handler.
                // Only the end of a long value is decoded.
                let end = text.len().saturating_sub(3 * (suffix.len() + 1));
                let end = &text[text.floor_char_boundary(end)..];
                fits(text) || (end.contains("%3A") && fits(&end.replace("%3A", ":")))
            }
        }
    }

    /// Whether this segment matches everything that `other` does.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (_, Self::Literal(text)) => self.matches(text),
            (Self::Literal(_), Self::Parameter { .. }) => false,
            (Self::Parameter { suffix }, Self::Parameter { suffix: other }) => {
                other.ends_with(suffix)
            }
        }
    }
}

/// Whether the text is `{*name}`.
pub(super) fn is_rest(text: &str) -> bool {
    text.strip_prefix("{*").and_then(|rest| rest.strip_suffix('}')).is_some_and(is_name)
}

/// Explains a valid segment that resembles another router's syntax, or that clients never send.
pub(super) fn misleading(text: &str) -> Option<String> {
    const REMEDY: &str = "use \"{name}\" for one segment, or a final \"{*name}\" for the rest of \
                          the path";
    let is_pattern = text.contains(['<', '>', '[', ']', '(', ')', '|', '^', '\\', '+'])
        || text.ends_with('$')
        || text.ends_with("...");
    match parameter(text) {
        Some((name, _)) if is_name(name) => None,
        Some(_) => Some(format!("{text:?} matches exactly one segment, of any content; {REMEDY}")),
        None if is_pattern => Some(format!("{text:?} is matched literally; {REMEDY}")),
        None if text.bytes().all(|byte| byte.is_ascii_graphic()) => None,
        None => Some(format!("{text:?} does not match its percent-encoded form; encode it")),
    }
}

/// Splits `{name}suffix`.
pub(super) fn parameter(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix('{')?.split_once('}')
}

/// Whether a parameter name is free of operators: `id`, `order-id` or `order.id`.
fn is_name(name: &str) -> bool {
    let is_word = |it: char| it.is_alphanumeric() || matches!(it, '_' | '-');
    name.split('.').all(|word| !word.is_empty() && word.chars().all(is_word))
}
