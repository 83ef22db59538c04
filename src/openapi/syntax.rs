//! Parses JSON and YAML in bounded memory.

use std::fmt;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::{NonFiniteFloatPolicy, UserMessageFormatter};

use crate::config::syntax::pasted;

pub(super) const EXPECTED: &str = "expected an OpenAPI 3 or Swagger 2.0 document in JSON or YAML";

/// About five times the size of GitHub's document.
pub(super) const BYTES_MAX: usize = 64 << 20;

/// Tiny objects take a hundred times more memory than text, so [`BYTES_MAX`] is not enough.
const FOOTPRINT_MAX: usize = 768 << 20;

/// The most values in a YAML file.
const NODES_MAX: usize = 5_000_000;

const SHRINK: &str = "use a version whose \"$ref\"s are not expanded, or split it";

pub(super) fn too_large() -> String {
    format!("the document exceeds the limit of {} MiB; {SHRINK}", BYTES_MAX >> 20)
}

/// Parses the files of one document, which share the limits.
#[derive(Default)]
pub(super) struct Parser {
    bytes: usize,
    footprint: usize,
}

impl Parser {
    pub(super) fn parse(&mut self, text: &str) -> Result<Value, String> {
        self.bytes += text.len();
        if self.bytes > BYTES_MAX {
            return Err(too_large());
        }
        self.footprint += deserialize::<Footprint>(text)?.0;
        if self.footprint > FOOTPRINT_MAX {
            let limit = FOOTPRINT_MAX >> 20;
            return Err(format!(
                "the document has too many values to fit in {limit} MiB; {SHRINK}"
            ));
        }
        let root = deserialize(text)?;
        // YAML takes such indentation for part of a name, and would silently misplace a route.
        match indented_name(&root).filter(|_| !text.trim_start().starts_with('{')) {
            Some(name) => {
                Err(format!("{name:?} is indented with non-breaking spaces; replace them"))
            }
            None => Ok(root),
        }
    }
}

fn deserialize<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    match text.trim_start().as_bytes() {
        [] => Err(format!("the file is empty; {EXPECTED}")),
        [b'<', next, ..] if *next != b'<' => Err(format!("the file is HTML or XML; {EXPECTED}")),
        [b'/', b'/' | b'*', ..] => Err("JSON allows no comments; remove the first line".to_owned()),
        [b'{', ..] => serde_json::from_str(text)
            .map_err(|it| syntax_error(text, it.line(), format!("invalid JSON: {it}"))),
        _ => yaml(text),
    }
}

fn yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let options = serde_saphyr::options! {
        // In YAML 1.2, which OpenAPI uses, a parameter can be called `y` or `on`.
        strict_booleans: true,
        strict_indentation: false,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_nodes: NODES_MAX,
            max_events: 2 * NODES_MAX,
            // Every route may use one anchor. The other limits still bound what aliases expand to.
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let line = error.location().map_or(0, |it| it.line() as usize);
        let message = error.render_with_formatter(&UserMessageFormatter);
        syntax_error(text, line, format!("invalid YAML: {message}"))
    })
}

fn indented_name(value: &Value) -> Option<&str> {
    value.as_object()?.iter().find_map(|(name, value)| match name.starts_with('\u{a0}') {
        true => Some(name.trim()),
        false => indented_name(value),
    })
}

/// Adds the likely cause to the message of an error on this 1-based line.
fn syntax_error(text: &str, line: usize, message: String) -> String {
    // A YAML parser may notice the error only on the next line.
    let mut lines = text.lines().zip(1_usize..).take(line).skip(line.saturating_sub(2));
    match lines.find_map(|(text, number)| pasted::explain(text).zip(Some(number))) {
        Some(((_, cause), number)) => format!("{message}; see line {number}: {cause}"),
        None => message,
    }
}

/// An estimate of the bytes that a [`Value`] would take, which is made without building it.
struct Footprint(usize);

impl Footprint {
    /// A place in a list or map, with the spare capacity that growth leaves.
    const SLOT: usize = 3 * size_of::<Value>();
    /// The first node of a B-tree, which has eleven entries.
    const MAP: usize = 12 * size_of::<(String, Value)>();
}

impl<'de> Deserialize<'de> for Footprint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(Self::SLOT))
    }
}

macro_rules! visit_scalars {
    ($($method:ident($($type:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $type)?) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Footprint {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    visit_scalars!(visit_unit(), visit_none(), visit_bool(bool), visit_f64(f64));
    visit_scalars!(visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128));

    fn visit_str<E>(self, text: &str) -> Result<Self, E> {
        Ok(Self(self.0 + text.len()))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(Self(item)) = items.next_element()? {
            self.0 += item;
        }
        Ok(Self(self.0 + Self::SLOT))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some((name, Self(value))) = members.next_entry::<String, _>()? {
            self.0 += size_of::<String>() + name.len() + value;
        }
        Ok(Self(self.0 + Self::MAP))
    }
}
