//! Parses JSON input without building collections whose size the sender chooses.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::{fmt, iter};

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The most elements of a [`short_list`]. Each list also has a lower limit with a better message.
const LIST_MAX: usize = 4096;

/// Like [`serde_json::from_slice`], with errors that name the field. Only a failure pays for that.
pub(crate) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| {
        let mut source = serde_json::Deserializer::from_slice(json);
        match serde_path_to_error::deserialize::<_, T>(&mut source) {
            Err(located) if error.is_data() && located.path().iter().len() > 0 => {
                format!("\"{}\": {error}", located.path())
            }
            _ => error.to_string(),
        }
    })
}

/// The elements of an array. Any other value has none.
pub(crate) fn elements(array: &RawValue) -> impl Iterator<Item = &RawValue> {
    children(array, '[')
}

/// The members of an object, in their written order. Any other value has none.
pub(crate) fn members(object: &RawValue) -> impl Iterator<Item = (Cow<'_, str>, &RawValue)> {
    let mut children = children(object, '{');
    iter::from_fn(move || Some((string(children.next()?).unwrap_or_default(), children.next()?)))
}

/// The first member of an object that has this name.
pub(crate) fn member<'a>(object: &'a RawValue, name: &str) -> Option<&'a RawValue> {
    members(object).find(|(found, _)| found == name).map(|(_, value)| value)
}

/// The content of a string.
pub(crate) fn string(value: &RawValue) -> Option<Cow<'_, str>> {
    let content = value.get().strip_prefix('"')?.strip_suffix('"')?;
    match content.contains('\\') {
        true => serde_json::from_str(value.get()).ok().map(Cow::Owned),
        false => Some(Cow::Borrowed(content)),
    }
}

pub(crate) fn is_array(value: &RawValue) -> bool {
    value.get().starts_with('[')
}

pub(crate) fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}

/// The names and values in a container. A `RawValue` is valid, so separators need no check.
fn children(container: &RawValue, opening: char) -> impl Iterator<Item = &RawValue> {
    let mut rest = container.get().strip_prefix(opening).unwrap_or("]");
    iter::from_fn(move || {
        rest = rest.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']);
        if rest.starts_with([']', '}']) {
            return None;
        }
        let child = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest)).ok()?;
        rest = &rest[child.get().len()..];
        Some(child)
    })
}

/// Deserializes a list of bounded length. Short elements take many times their text in memory.
pub(crate) fn short_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    list: D,
) -> Result<Vec<T>, D::Error> {
    list.deserialize_seq(ShortList(PhantomData))
}

/// Like [`short_list`], but also accepts `null`.
pub(crate) fn optional_short_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    list: D,
) -> Result<Option<Vec<T>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent, bound = "T: Deserialize<'de>")]
    struct List<T>(#[serde(deserialize_with = "short_list")] Vec<T>);
    Ok(Option::<List<T>>::deserialize(list)?.map(|list| list.0))
}

struct ShortList<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ShortList<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element()? {
            if list.len() == LIST_MAX {
                return Err(A::Error::custom("the list has too many elements"));
            }
            list.push(element);
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_keep_their_spelling() {
        let text = "{ \"\\u0061\" : [ 1.0,\"],\" ,\n{\"b\":[]},null ] , \"\":-2}";
        let document: &RawValue = serde_json::from_str(text).unwrap();
        let list: Vec<_> = elements(member(document, "a").unwrap()).map(RawValue::get).collect();
        assert_eq!(list, ["1.0", "\"],\"", "{\"b\":[]}", "null"]);
        assert_eq!(member(document, "").unwrap().get(), "-2");
        assert_eq!((members(document).count(), elements(document).count()), (2, 0));
    }

    #[test]
    fn long_list_is_rejected() {
        for (length, is_accepted) in [(LIST_MAX, true), (LIST_MAX + 1, false)] {
            let list = optional_short_list::<_, u8>(serde_json::json!(vec![0; length]));
            assert_eq!(list.is_ok(), is_accepted);
        }
    }
}
