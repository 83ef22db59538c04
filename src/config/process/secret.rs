//! Reads the secrets with which a process admits its peers.

use std::fs;

use cluster::Secret;

use super::{beside, warn_if_readable};
use crate::config::keyring::SecretList;
use crate::config::syntax::section::Section;
use crate::net::text_file;

/// The secret of the table `[cluster]`, with its fallbacks.
pub(super) fn read(section: &Section<'_>) -> Option<Secret> {
    let mut secret = section.require("secret_file", secret_file(section, "secret_file"));
    if let Some(previous) = secret_file(section, "previous_secret_file") {
        secret = secret.map(|secret| secret.with_fallback(&previous));
    }
    secret.inspect(|secret| check_variable(section, secret))
}

/// Reports the values of a variable that admit peers although its owner may not expect that.
fn check_variable(section: &Section<'_>, secret: &Secret) {
    let Some(name) = section.text("secret_file") else { return };
    let Some(Ok(list)) = SecretList::read(name.value) else { return };

    let count = list.admitting().count();
    if count > 1 {
        let message = format!(
            "{count} values of {} admit nodes and can add operators; once every process has the \
             new one, write NEW,decrypt:OLD",
            name.value
        );
        section.findings.warn(&name.at, "previous-secret", message);
    }

    // Adding a fallback changes nothing if it is accepted already.
    let is_accepted = |old: Secret| secret.clone().with_fallback(&old) == *secret;
    if list.shut_out().filter_map(|old| Secret::new(old.into())).any(is_accepted) {
        let message = format!("admits a value that has \"decrypt:\" in {}; remove it", name.value);
        section.wrong_value("previous_secret_file", &message);
    }
}

/// Reads the cluster secret, trimming surrounding whitespace.
fn secret_file(section: &Section<'_>, setting: &'static str) -> Option<Secret> {
    let name = section.text(setting)?;
    if let Some(list) = SecretList::read(name.value) {
        let wrong = |error| section.wrong_value(setting, &format!("({}): {error}", name.value));
        return list.and_then(|list| listed_secrets(&list)).map_err(wrong).ok();
    }
    let path = beside(section.findings.file(), name.value);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) => {
            section.wrong_value(setting, &format!("({}): {error}", path.display()));
            return None;
        }
    };
    warn_if_readable(section.findings, &name.at, &path);
    let secret = from_contents(&bytes);
    if secret.is_none() {
        let message =
            format!("({}) must hold at least {} bytes", path.display(), Secret::BYTES_MIN);
        section.wrong_value(setting, &message);
    }
    secret
}

/// The secret is the file's text, whichever editor has saved it. Random bytes are not text, even if
/// they start like a byte order mark, and count as they are.
fn from_contents(bytes: &[u8]) -> Option<Secret> {
    let secret = |bytes: &[u8]| Secret::new(bytes.trim_ascii().to_vec());
    let text = text_file::decode(bytes, usize::MAX).ok();
    let text = text.filter(|text| !text.contains(char::REPLACEMENT_CHARACTER));
    text.and_then(|text| secret(text.as_bytes())).or_else(|| secret(bytes))
}

/// The first value, with the others that admit peers as fallbacks.
fn listed_secrets(list: &SecretList) -> Result<Secret, String> {
    let secrets = list.admitting().map(|value| Secret::new(value.into()));
    let secret = secrets.reduce(|first, next| Some(first?.with_fallback(&next?))).flatten();
    secret.ok_or_else(|| format!("each secret needs at least {} bytes", Secret::BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::text_file::tests::accepted_forms;

    #[test]
    fn text_is_one_secret_in_every_encoding() {
        for bytes in accepted_forms("0123456789abcdef\r\n") {
            assert_eq!(from_contents(&bytes), Secret::new(b"0123456789abcdef".to_vec()));
        }
    }

    #[test]
    fn binary_secret_keeps_its_bytes() {
        // After a mark, the bytes 0xdc 0xdc are a lone surrogate, or invalid UTF-8.
        for start in [&b"\0"[..], b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf"] {
            let bytes = [start, &[0xdc; 30]].concat();
            assert_eq!(from_contents(&bytes).unwrap().as_bytes(), bytes);
        }
    }
}
