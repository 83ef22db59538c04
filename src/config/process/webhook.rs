//! Reads `[webhook]`, which announces growth of the indeterminate queue.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::Uri;
use protocol::Millis;
use ring::hmac;

use super::{beside, warn_if_readable};
use crate::config::syntax::section::Section;
use crate::net::text_file;
use crate::net::tls::ClientTls;

const SECRET_BYTES_MIN: usize = 24;
const MIN_INTERVAL_DEFAULT: Millis = Millis::from_secs(30);

#[derive(Clone, Debug)]
pub(crate) struct WebhookSettings {
    /// Never logged: many receivers put a token in the path.
    pub(crate) url: Uri,
    pub(crate) key: hmac::Key,
    pub(crate) tls: Option<ClientTls>,
    pub(crate) min_interval: Duration,
}

/// Returns `Some(None)` if the table is absent.
pub(crate) fn read(root: &Section<'_>) -> Option<Option<WebhookSettings>> {
    let Some(section) = root.table("webhook") else {
        return (!root.has("webhook")).then_some(None);
    };
    if !root.has("node") {
        root.wrong_value("webhook", "needs [node]; set it on the nodes, not on gateways");
    }
    let url = section.require("url", section.text("url")).and_then(|text| {
        parse_url(text.value).map_err(|error| section.wrong_value("url", &error)).ok()
    });
    let key = read_key(&section);
    let ca_file = section.text("ca_file").map(|it| beside(section.findings.file(), it.value));
    let range = Millis::from_secs(1)..=Millis::from_secs(24 * 3600);
    let interval = section.duration("min_interval", range);
    let interval = section.effective("min_interval", interval, MIN_INTERVAL_DEFAULT);
    section.finish();
    let url = url?;
    let tls = (url.scheme_str() == Some("https")).then(|| ClientTls::new(ca_file.as_deref(), None));
    if tls.is_none() && ca_file.is_some() {
        section.wrong_value("ca_file", "needs a \"url\" with https");
    }
    let tls = tls.transpose().map_err(|error| section.wrong_value("ca_file", &error.to_string()));
    let min_interval = interval?.value.to_std();
    Some(Some(WebhookSettings { url, key: key?, tls: tls.ok()?, min_interval }))
}

fn read_key(section: &Section<'_>) -> Option<hmac::Key> {
    let setting = section.require("secret_file", section.text("secret_file"))?;
    let file = beside(section.findings.file(), setting.value);
    warn_if_readable(section.findings, &setting.at, &file);
    text_file::read_secret(&file)
        .map_err(|error| format!("cannot be read: {}: {error}", file.display()))
        .and_then(|text| parse_key(&text))
        .map_err(|error| section.wrong_value("secret_file", &error))
        .ok()
}

/// Parses a Standard Webhooks secret: base64, optionally prefixed with `whsec_`.
fn parse_key(text: &str) -> Result<hmac::Key, String> {
    let encoded: String = text.trim_start_matches("whsec_").split_whitespace().collect();
    match STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')) {
        Ok(key) if key.len() >= SECRET_BYTES_MIN => Ok(hmac::Key::new(hmac::HMAC_SHA256, &key)),
        _ => Err(format!(
            "must hold at least {SECRET_BYTES_MIN} bytes in base64; use `openssl rand -base64 32`"
        )),
    }
}

/// Parses an absolute HTTP or HTTPS URL. The error does not repeat it.
pub(crate) fn parse_url(text: &str) -> Result<Uri, String> {
    let is_valid = |url: &Uri| {
        let Some(authority) = url.authority() else { return false };
        matches!(url.scheme_str(), Some("http" | "https"))
            && !authority.host().is_empty()
            && !authority.as_str().contains('@')
            && (authority.port().is_some() || authority.as_str() == authority.host())
    };
    let expected = "must be an http:// or https:// URL without a user name or password";
    text.parse().ok().filter(is_valid).ok_or_else(|| expected.to_owned())
}
