//! The secrets that an environment variable lists, such as `NEW,decrypt:OLD`.
//!
//! One variable can be both the key file and the cluster secret, so each value decrypts records and
//! admits peers. A leaked value cannot simply be removed, because records still need it. The prefix
//! `decrypt:` keeps it as a key, and takes it out of the cluster secret.

use super::{FROM_VARIABLE, decode};

const DECRYPT: &str = "decrypt:";

/// The values of a variable, in order.
pub(crate) struct SecretList(Vec<Entry>);

struct Entry {
    value: String,
    admits: bool,
}

impl SecretList {
    /// Reads `env:NAME`. `None` if `source` names a file. Errors never quote a value.
    pub(crate) fn read(source: &str) -> Option<Result<Self, String>> {
        Some(match std::env::var_os(source.strip_prefix(FROM_VARIABLE)?) {
            Some(text) => Self::parse(&text.to_string_lossy()),
            None => Err("the variable is not set".to_owned()),
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.replace('\u{feff}', "");
        let list = Self(text.split([',', '\n']).filter_map(Entry::parse).collect());

        if list.0.first().is_some_and(|first| !first.admits) {
            return Err(format!(
                "the first value encrypts, so it cannot have \"{DECRYPT}\"; write NEW,{DECRYPT}OLD"
            ));
        }
        if list.shut_out().any(|old| list.admitting().any(|value| is_same(old, value))) {
            return Err(format!(
                "a value is listed both with and without \"{DECRYPT}\", so it would still admit \
                 nodes; list it once"
            ));
        }
        Ok(list)
    }

    /// All values, as a key file has them.
    pub(super) fn key_lines(&self) -> String {
        Vec::from_iter(self.0.iter().map(|entry| entry.value.as_str())).join("\n")
    }

    /// The values that authenticate peers.
    pub(crate) fn admitting(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|entry| entry.admits).map(|entry| entry.value.as_str())
    }

    /// The values that must not authenticate peers.
    pub(crate) fn shut_out(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|entry| !entry.admits).map(|entry| entry.value.as_str())
    }
}

impl Entry {
    /// A comment is never a secret.
    fn parse(text: &str) -> Option<Self> {
        let text = text.split_once('#').map_or(text, |(value, _comment)| value).trim();
        let marked = text.strip_prefix(DECRYPT);
        let value = marked.unwrap_or(text).trim().to_owned();
        (!value.is_empty()).then_some(Self { value, admits: marked.is_none() })
    }
}

/// Whoever knows one spelling of a key knows them all.
fn is_same(one: &str, other: &str) -> bool {
    one == other || decode(one).is_some_and(|key| Some(key) == decode(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_value_is_a_key_that_admits_nobody() {
        for (text, admitting, keys) in [
            ("new,old", "new,old", "new\nold"),
            ("new,decrypt:old", "new", "new\nold"),
            ("\u{feff}new , decrypt: old # leaked\r\nnext,", "new,next", "new\nold\nnext"),
            ("new,decrypt:old,decrypt:older", "new", "new\nold\nolder"),
        ] {
            let list = SecretList::parse(text).unwrap();
            assert_eq!(Vec::from_iter(list.admitting()).join(","), admitting);
            assert_eq!(list.key_lines(), keys);
        }
    }

    #[test]
    fn marked_value_may_neither_encrypt_nor_admit() {
        let old = "ab".repeat(32);
        for (text, words) in [
            (format!("decrypt:{old},new"), "the first value"),
            (format!(",decrypt:{old}"), "the first value"),
            (format!("{old},decrypt:{old}"), "list it once"),
            (format!("new,decrypt:{old},{}", old.to_uppercase()), "list it once"),
        ] {
            let error = SecretList::parse(&text).err().unwrap();
            assert!(error.contains(words) && !error.contains("abab"), "{error}");
        }
    }
}
