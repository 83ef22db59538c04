//! Reads `[auth.passthrough]` and `[auth.forward]`, which leave verification to the user's API.

use std::net::IpAddr;
use std::path::Path;

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderName, Uri};
use protocol::Millis;

use super::settings::{
    CredentialSource, Endpoint, ForwardAuth, ForwardCaller, ForwardTarget, ForwardTenant,
    Passthrough, Rotation,
};
use super::{TEXT_MAX, exactly_one, if_set, text};
use crate::config::certificates::warn_of_expiry;
use crate::config::operation::callers::tenant_name;
use crate::config::operation::is_free_header;
use crate::config::operation::scope_by::one_member;
use crate::config::syntax::section::Section;
use crate::net::tls::ClientTls;

const SOURCES_MAX: usize = 16;

const CALLER_MEMBERS_MAX: usize = 8;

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
    let target = target(section);
    let from = sources(section);
    exactly_one(section, "tenant_header", "tenant");
    let named = if_set(section, "tenant_header", response_header).map(ForwardTenant::Header);
    let tenant = named.or(tenant_name(section).map(ForwardTenant::Fixed));
    exactly_one(section, "caller", "caller_header");
    let named = if_set(section, "caller_header", response_header).map(ForwardCaller::Header);
    let caller = if_set(section, "caller", json_caller).or(named);
    let cache = section.duration("cache", Millis::new(0)..=CACHE_MAX);
    let timeout = section.duration("timeout", Millis::new(1)..=TIMEOUT_MAX);
    section.finish();
    Some(ForwardAuth {
        target: target?,
        from: from?,
        tenant: tenant?,
        caller: caller?,
        cache: section.effective("cache", cache, Millis::new(0))?.value.to_std(),
        timeout: section.effective("timeout", timeout, Millis::from_secs(2))?.value.to_std(),
    })
}

/// Reads `url`, which is a whole URL or a path of the upstream.
fn target(section: &Section<'_>) -> Option<ForwardTarget> {
    let Some(path) = section.text("url").filter(|url| url.value.starts_with('/')) else {
        return endpoint(section, "url").map(ForwardTarget::Url);
    };
    if section.has("ca_file") {
        let message = "has no effect with a path in \"url\", which uses the upstream's settings";
        section.wrong_value("ca_file", message);
    }

    let is_plain = !path.value.starts_with("//") && !path.value.contains('#');
    let parsed = text(section, "url")?.value.parse().ok().filter(|_| is_plain);
    if parsed.is_none() {
        section.wrong_value("url", "must be a path such as \"/v1/me\", or an http(s):// URL");
    }
    parsed.map(ForwardTarget::Path)
}

/// Reads `caller` and sorts it, so that its order does not affect record names.
fn json_caller(section: &Section<'_>, setting: &'static str) -> Option<ForwardCaller> {
    let members = section.text_or_texts(setting)?;
    if !(1..=CALLER_MEMBERS_MAX).contains(&members.len()) {
        section.wrong_value(setting, &format!("must list 1 to {CALLER_MEMBERS_MAX} members"));
        return None;
    }

    let pointers: Result<Vec<_>, _> = members.iter().map(|member| pointer(member.value)).collect();
    let mut pointers = pointers.map_err(|why| section.wrong_value(setting, &why)).ok()?;
    pointers.sort();
    if pointers.windows(2).any(|pair| pair[0] == pair[1]) {
        section.wrong_value(setting, "lists a member twice");
        return None;
    }
    Some(ForwardCaller::Json(pointers))
}

fn pointer(member: &str) -> Result<String, String> {
    if member.len() > TEXT_MAX {
        return Err(format!("must name each member in at most {TEXT_MAX} bytes"));
    }
    let pointer = member.strip_prefix("json:").ok_or(
        "must name a member of the response, such as \"json:/id\"; for a header, use \
         \"caller_header\"",
    )?;
    one_member(pointer)?;
    Ok(pointer.to_owned())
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
    let texts = section.exact_names("from")?;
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
