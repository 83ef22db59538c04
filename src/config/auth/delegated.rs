//! Reads `[auth.passthrough]` and `[auth.forward]`, which leave verification to the user's API.

use std::net::IpAddr;
use std::path::Path;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderName, Uri};
use protocol::Millis;

use super::options::{
    CredentialSource, Endpoint, ForwardAuth, ForwardTenant, Passthrough, Rotation,
};
use super::{exactly_one, if_set, text};
use crate::config::certificates::warn_of_expiry;
use crate::config::operation::callers::tenant_name;
use crate::config::operation::is_free_header;
use crate::config::syntax::section::Section;
use crate::net::tls::ClientTls;

const SOURCES_MAX: usize = 16;

/// Bounds how long a revoked credential stays usable.
const CACHE_MAX: Millis = Millis::from_secs(300);

const TIMEOUT_MAX: Millis = Millis::from_secs(30);

pub(super) fn passthrough(section: &Section<'_>) -> Option<Passthrough> {
    let tenant = section.require("tenant", tenant_name(section));
    let from = sources(section);
    let modes = [
        ("stable", Rotation::Stable),
        ("rotating", Rotation::Rotating),
        ("mixed", Rotation::Mixed),
    ];
    let rotation = section.choice("credentials", &modes);
    if !section.has("credentials") {
        let message = "[auth.passthrough] needs \"credentials\": \"stable\" if a retry always has \
                       the same credential (API keys), \"rotating\" if it may be refreshed \
                       (tokens, sessions), or \"mixed\" for stable headers and rotating cookies";
        section.findings.error(&section.at, "missing", message);
    }
    section.finish();
    Some(Passthrough { tenant: tenant?, from: from?, rotation: rotation?.value })
}

pub(super) fn forward(section: &Section<'_>) -> Option<ForwardAuth> {
    let endpoint = endpoint(section, "url");
    let from = sources(section);
    exactly_one(section, "tenant_header", "tenant");
    let named = if_set(section, "tenant_header", response_header).map(ForwardTenant::Header);
    let tenant = named.or(tenant_name(section).map(ForwardTenant::Fixed));
    let caller_header = response_header(section, "caller_header");
    let cache = section.duration("cache", Millis::new(0)..=CACHE_MAX);
    let timeout = section.duration("timeout", Millis::new(1)..=TIMEOUT_MAX);
    section.finish();
    Some(ForwardAuth {
        endpoint: endpoint?,
        from: from?,
        tenant: tenant?,
        caller_header: caller_header?,
        cache: section.effective("cache", cache, Millis::from_secs(5))?.value.to_std(),
        timeout: section.effective("timeout", timeout, Millis::from_secs(2))?.value.to_std(),
    })
}

fn response_header(section: &Section<'_>, setting: &'static str) -> Option<HeaderName> {
    let name = text(section, setting)?.value.parse().ok().filter(is_free_header);
    if name.is_none() {
        section.wrong_value(setting, "must be a custom header, such as \"X-User-Id\"");
    }
    name
}

/// Reads `from` and sorts it, so that its order does not affect digests.
fn sources(section: &Section<'_>) -> Option<Vec<CredentialSource>> {
    if !section.has("from") {
        return Some(vec![CredentialSource::Header(AUTHORIZATION.to_string())]);
    }
    let texts = section.texts("from")?;
    if !(1..=SOURCES_MAX).contains(&texts.len()) {
        section.wrong_value("from", &format!("must list 1 to {SOURCES_MAX} headers or cookies"));
    }
    let mut sources = Vec::new();
    for text in texts {
        match source(text.value) {
            Some(source) => sources.push(source),
            None => {
                let message = format!(
                    "\"from\": {:?} cannot hold a credential; name a header or a cookie, such as \
                     \"header:Authorization\" or \"cookie:sessionid\"",
                    text.value
                );
                section.findings.error(&text.at, "wrong-value", message);
            }
        }
    }
    sources.sort();
    sources.dedup();
    Some(sources)
}

fn source(text: &str) -> Option<CredentialSource> {
    let (kind, name) = text.split_once(':')?;
    // Cookie names have the same syntax as header names, but are case-sensitive.
    let header: HeaderName = name.parse().ok()?;
    let is_custom = is_free_header(&header) && !header.as_str().starts_with("idempoten");
    match kind {
        "cookie" => Some(CredentialSource::Cookie(name.to_owned())),
        "header" if header == COOKIE => Some(CredentialSource::AllCookies),
        "header" if header == AUTHORIZATION || is_custom => {
            Some(CredentialSource::Header(header.to_string()))
        }
        _ => None,
    }
}

/// Reads a required URL and the table's `ca_file`.
pub(super) fn endpoint(section: &Section<'_>, setting: &'static str) -> Option<Endpoint> {
    let ca_file = if_set(section, "ca_file", text).map(|file| {
        let path = section.findings.file().parent().unwrap_or(Path::new("")).join(&file.value);
        if let Err(error) = ClientTls::new(Some(&path), None) {
            section.findings.error(&file.at, "auth-ca-file", format!("\"ca_file\": {error}"));
        }
        path
    });
    warn_of_expiry(section);
    let given = text(section, setting)?;
    let Some(url) = given.value.parse().ok().filter(is_http_url) else {
        section.wrong_value(setting, "must be an http:// or https:// URL without a user name");
        return None;
    };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if url.scheme_str() == Some("http") && !is_local {
        let message = format!("\"{setting}\" is plaintext, so responses can be forged; use https");
        section.findings.warn(&given.at, "auth-plaintext", message);
    }
    Some(Endpoint { url, ca_file })
}

fn is_http_url(url: &Uri) -> bool {
    matches!(url.scheme_str(), Some("http" | "https"))
        && url.authority().is_some_and(|it| {
            let has_valid_port = it.as_str() == it.host() || it.port_u16().is_some();
            !it.host().is_empty() && !it.as_str().contains('@') && has_valid_port
        })
}
