//! Typed getters for numbers, durations, sizes, enumerations and lists.

use std::ops::RangeInclusive;

use bytesize::ByteSize;
use protocol::Millis;
use toml::de::DeValue;

use super::{Located, Read, Section};
use crate::config::syntax::duration::{duration_text, parse_duration};

impl<'a> Section<'a> {
    /// Reads an integer within a range.
    pub(in crate::config) fn number(
        &self,
        name: &'static str,
        range: RangeInclusive<u64>,
    ) -> Option<Located<u64>> {
        self.record(name, || Read::number(&range));
        let found = self.raw(name)?;
        let number = match (found.value, self.expanded(&found).map(str::parse)) {
            (DeValue::Integer(it), _) => u64::from_str_radix(it.as_str(), it.radix()).ok(),
            (_, Some(Ok(number))) => Some(number),
            _ => return self.wrong_type(name, &found, "a whole number"),
        };
        match number.filter(|number| range.contains(number)) {
            Some(number) => Some(found.map(|_| number)),
            None => {
                let message = format!("\"{name}\" must be {} to {}", range.start(), range.end());
                self.findings.error(&found.at, "out-of-range", message);
                None
            }
        }
    }

    /// Reads a duration string with a unit.
    pub(in crate::config) fn duration(
        &self,
        name: &'static str,
        range: RangeInclusive<Millis>,
    ) -> Option<Located<Millis>> {
        const EXAMPLE: &str = "a duration with a unit, such as \"500ms\", \"10s\" or \"7d\"";
        self.record(name, || Read::Duration);
        let found = self.raw(name)?;
        let DeValue::String(text) = found.value else {
            return self.wrong_type(name, &found, EXAMPLE);
        };
        let Some(span) = parse_duration(text) else {
            self.findings.error(&found.at, "wrong-unit", format!("\"{name}\" must be {EXAMPLE}"));
            return None;
        };
        if !range.contains(&span) {
            let (least, most) = (duration_text(*range.start()), duration_text(*range.end()));
            let message = format!("\"{name}\" must be {least} to {most}");
            self.findings.error(&found.at, "out-of-range", message);
            return None;
        }
        Some(found.map(|_| span))
    }

    /// Reads a size string with a unit.
    pub(in crate::config) fn size(
        &self,
        name: &'static str,
        most: ByteSize,
    ) -> Option<Located<ByteSize>> {
        const EXAMPLE: &str = "a size with a unit, such as \"64KiB\" or \"1MiB\"";
        self.record(name, || Read::Size);
        let found = self.raw(name)?;
        let DeValue::String(text) = found.value else {
            return self.wrong_type(name, &found, EXAMPLE);
        };
        let has_unit = text.ends_with(|last: char| last.is_ascii_alphabetic());
        let Some(size) = text.parse::<ByteSize>().ok().filter(|_| has_unit) else {
            self.findings.error(&found.at, "wrong-unit", format!("\"{name}\" must be {EXAMPLE}"));
            return None;
        };
        if size > most {
            let message = format!("\"{name}\" must be at most {most}");
            self.findings.error(&found.at, "out-of-range", message);
            return None;
        }
        Some(found.map(|_| size))
    }

    /// Reads an enumerated value.
    pub(in crate::config) fn choice<T: Copy>(
        &self,
        name: &'static str,
        choices: &[(&str, T)],
    ) -> Option<Located<T>> {
        self.record(name, || Read::Choice(choices.iter().map(|it| it.0.to_owned()).collect()));
        let text = self.text(name)?;
        match choices.iter().find(|(word, _)| *word == text.value) {
            Some((_, choice)) => Some(text.map(|_| *choice)),
            None => {
                let words: Vec<String> =
                    choices.iter().map(|(word, _)| format!("\"{word}\"")).collect();
                let message = format!("\"{name}\" must be {}", words.join(" or "));
                self.findings.error(&text.at, "wrong-value", message);
                None
            }
        }
    }

    /// Reads a string or a list of strings.
    pub(in crate::config) fn text_or_texts(
        &self,
        name: &'static str,
    ) -> Option<Vec<Located<&'a str>>> {
        self.record(name, || Read::TextOrTexts);
        let found = self.raw(name)?;
        match found.value {
            DeValue::Array(_) => self.texts(name),
            DeValue::String(_) => self.text(name).map(|text| vec![text]),
            _ => self.wrong_type(name, &found, "a string or a list of strings"),
        }
    }

    /// Reads a list of strings.
    pub(in crate::config) fn texts(&self, name: &'static str) -> Option<Vec<Located<&'a str>>> {
        self.record(name, || Read::Texts);
        let found = self.raw(name)?;
        let DeValue::Array(items) = found.value else {
            return self.wrong_type(name, &found, "a list of strings");
        };
        let mut texts = Vec::with_capacity(items.len());
        for item in items {
            let located = Located { value: item.get_ref(), at: item.span(), own: found.own };
            match item.get_ref() {
                DeValue::String(text) => texts.push(located.map(|_| &**text)),
                _ => return self.wrong_type(name, &located, "a list of strings"),
            }
        }
        Some(texts)
    }

    /// Reads a list of names that are matched exactly, and warns of each that looks like a pattern.
    /// It is no error, because existing policies must keep their meaning.
    pub(in crate::config) fn exact_names(
        &self,
        name: &'static str,
    ) -> Option<Vec<Located<&'a str>>> {
        let texts = self.texts(name)?;
        for text in texts.iter().filter(|text| looks_like_pattern(text.value)) {
            let message = format!(
                "\"{name}\": {:?} is taken literally, not as a pattern, so it probably matches \
                 nothing; list each name in full",
                text.value
            );
            self.findings.warn(&text.at, "literal-pattern", message);
        }
        Some(texts)
    }
}

/// A whole segment `*` of a JSON pointer does not count: it is either a wildcard or an error.
fn looks_like_pattern(text: &str) -> bool {
    let is_pointer = text.starts_with('/') || text.starts_with("json:/");
    text.split('/').any(|part| part.contains(['*', '^', '|']) && !(is_pointer && part == "*"))
}
