//! The argument of `--set`.

/// Parses `NAME=VALUE`. A value that is not TOML is a string.
pub(super) fn setting(text: &str) -> Result<(String, String), String> {
    let is_word = |it: &str| {
        !it.is_empty() && it.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it))
    };
    let parts = text.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    let parts = parts.filter(|(name, _)| name.split('.').all(is_word));
    let (name, value) = parts.ok_or("must be NAME=VALUE, as in gateway.answers_from=proxy")?;
    let value = match value.parse::<toml::Value>() {
        Ok(_) => value.to_owned(),
        Err(_) => serde_json::Value::from(value).to_string(),
    };
    Ok((name.to_owned(), value))
}
