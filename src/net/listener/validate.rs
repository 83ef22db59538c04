//! Strict validation of request heads, applied first on every listener.
//!
//! A proxy and its upstream must agree on a request's boundaries and destination, so this rejects
//! ambiguous input that HTTP libraries tolerate for legacy clients.

use http::header::{AUTHORIZATION, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, Scheme};
use http::{HeaderMap, Method, Version};

use crate::problem::{Code, Problem};

/// Maximum request target length, matching common servers. Also bounds record names, because
/// unlisted routes are named by path.
pub(crate) const TARGET_BYTES_MAX: usize = 8 * 1024;

/// Maximum target length of an unprotected request. It leaves room for a path prefix within the
/// 64 KiB that a URI can hold.
const PROXIED_TARGET_BYTES_MAX: usize = 60 * 1024;

/// Default ports.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The `Allow` value of a 405 response.
const METHODS: &str = "GET, HEAD, OPTIONS, POST, PUT, PATCH, DELETE";

/// Validates a request head. `secure` is true for TLS connections.
///
/// # Errors
///
/// The 4xx or 501 problem to respond with.
pub(crate) fn check(head: &Parts, secure: bool) -> Result<(), Problem> {
    method(&head.method)?;
    // HTTP/2 always sends a scheme, and a proxy may have terminated TLS.
    let own = if secure { Scheme::HTTPS } else { Scheme::HTTP };
    if head.version != Version::HTTP_2 && head.uri.scheme().is_some_and(|it| *it != own) {
        return Err(Problem::invalid(format!(
            "the request's target has a scheme other than {own}"
        )));
    }
    target(head, TARGET_BYTES_MAX)?;
    host(head)?;
    transfer_encoding(&head.headers)?;
    single_authorization(&head.headers)?;
    if !only_offers_http2(&head.headers) {
        let detail = "protocol upgrades are not supported; for HTTP/2, use ALPN or prior knowledge";
        return Err(Problem::new(Code::UpgradeRefused, detail));
    }
    Ok(())
}

/// Rejects only a request whose method, destination or length the upstream could read differently.
pub(super) fn check_proxied(head: &Parts) -> Result<(), Problem> {
    method(&head.method)?;
    target(head, PROXIED_TARGET_BYTES_MAX)?;
    let mut hosts = head.headers.get_all(HOST).iter();
    let is_clear = match (hosts.next(), hosts.next(), head.uri.authority()) {
        // RFC 3986 also allows an empty host, an empty port and percent-encoding.
        (Some(host), None, None) => {
            let name = host.as_bytes().strip_suffix(b":").unwrap_or(host.as_bytes());
            name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~%".contains(byte))
        }
        (None, _, Some(authority)) => plain(authority),
        _ => false,
    };
    if !is_clear {
        host(head)?;
    }
    transfer_encoding(&head.headers)
}

/// The further checks for a request that the gateway authenticates and records.
pub(crate) fn check_protected(head: &Parts) -> Result<(), Problem> {
    target(head, TARGET_BYTES_MAX)?;
    single_authorization(&head.headers)
}

/// Rejects a request whose caller is ambiguous.
pub(crate) fn single_authorization(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get_all(AUTHORIZATION).iter().nth(1) {
        Some(_) => Err(Problem::invalid("more than one Authorization header")),
        None => Ok(()),
    }
}

/// `CONNECT` would bypass the gateway, and `TRACE` would reveal the headers that proxies add.
pub(crate) fn method(method: &Method) -> Result<(), Problem> {
    if matches!(*method, Method::CONNECT | Method::TRACE) {
        let detail = format!("{method} is not supported");
        return Err(Problem::new(Code::MethodNotAllowed, detail).allow(METHODS));
    }
    spelled_as_known(method)
}

/// Whether `Upgrade` is absent or offers only `h2c`. Some clients offer it on every plaintext
/// request and continue in HTTP/1.1 when it is ignored (RFC 9110, 7.8).
fn only_offers_http2(headers: &HeaderMap) -> bool {
    let offered = headers.get_all(UPGRADE).iter();
    let mut offered = offered.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    offered.all(|protocol| protocol.trim_ascii().eq_ignore_ascii_case(b"h2c"))
}

/// Requires uppercase methods. Some servers normalize case, so `post` would bypass protection here
/// and then execute as a POST.
fn spelled_as_known(method: &Method) -> Result<(), Problem> {
    if method.as_str().bytes().any(|byte| byte.is_ascii_lowercase()) {
        let detail = format!("invalid method {method}; methods must be uppercase");
        return Err(Problem::new(Code::MethodNotAllowed, detail).allow(METHODS));
    }
    Ok(())
}

/// Requires a path, an absolute HTTP URL, or `*` for OPTIONS, of at most `limit` bytes.
fn target(head: &Parts, limit: usize) -> Result<(), Problem> {
    let (method, uri) = (&head.method, &head.uri);
    if uri.scheme().is_some_and(|scheme| !is_http(scheme)) {
        return Err(Problem::invalid("the request's target has a scheme other than http or https"));
    }
    let path = uri.path();
    if path.len() + uri.query().map_or(0, str::len) > limit {
        let detail = format!("the request's target is longer than {limit} bytes");
        return Err(Problem::new(Code::TargetTooLong, detail));
    }
    let whole_server = *method == Method::OPTIONS && path == "*";
    // A target such as `example.com` is read as an authority without a path.
    let bare_authority = uri.authority().is_some() && uri.scheme().is_none();
    if bare_authority || !(path.starts_with('/') || whole_server) {
        return Err(Problem::invalid("the request's target is not a path"));
    }
    Ok(())
}

fn is_http(scheme: &Scheme) -> bool {
    *scheme == Scheme::HTTP || *scheme == Scheme::HTTPS
}

/// Requires a single valid `Host` that matches the authority of an absolute target.
fn host(head: &Parts) -> Result<(), Problem> {
    let mut lines = head.headers.get_all(HOST).iter();
    let Some(line) = lines.next() else {
        // HTTP/2 uses `:authority` instead.
        if head.version == Version::HTTP_2
            && let Some(authority) = head.uri.authority()
        {
            return plain(authority).then_some(()).ok_or_else(no_host);
        }
        // `Host` is optional in HTTP/1.0, which older load balancers use for health checks.
        if head.version == Version::HTTP_10 && head.uri.authority().is_none() {
            return Ok(());
        }
        return Err(Problem::invalid("no Host header"));
    };
    if lines.next().is_some() {
        return Err(Problem::invalid("more than one Host header"));
    }
    if head.uri.authority().is_none() && is_simple_host(line.as_bytes()) {
        return Ok(());
    }
    let host = line
        .to_str()
        .ok()
        .and_then(|text| text.parse::<Authority>().ok())
        .filter(plain)
        .ok_or_else(no_host)?;
    let default_port = match head.uri.scheme() {
        Some(scheme) if *scheme == Scheme::HTTPS => HTTPS_PORT,
        _ => HTTP_PORT,
    };
    match head.uri.authority() {
        Some(named) if !same_authority(named, &host, default_port) => {
            Err(Problem::invalid("the request target does not match the Host header"))
        }
        _ => Ok(()),
    }
}

/// Recognizes the usual `Host`, a name or IPv4 address with an optional port, without allocating.
fn is_simple_host(host: &[u8]) -> bool {
    let is_in_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"-.".contains(byte);
    match host.split_at(host.iter().take_while(is_in_name).count()) {
        ([], _) => false,
        (_, [b':', port @ ..]) => str::from_utf8(port).is_ok_and(|it| it.parse::<u16>().is_ok()),
        (_, rest) => rest.is_empty(),
    }
}

/// Whether `authority` is only a host and an optional port. A comma indicates that a proxy joined
/// several headers.
fn plain(authority: &Authority) -> bool {
    let text = authority.as_str();
    let whole = authority.host().len() == text.len() || authority.port_u16().is_some();
    whole && !text.contains(['@', ','])
}

fn no_host() -> Problem {
    Problem::invalid("invalid Host header")
}

/// Compares authorities, ignoring case and an omitted default port.
pub(crate) fn same_authority(left: &Authority, right: &Authority, default_port: u16) -> bool {
    !left.as_str().contains('@')
        && left.host().eq_ignore_ascii_case(right.host())
        && left.port_u16().unwrap_or(default_port) == right.port_u16().unwrap_or(default_port)
}

/// Allows only a single `chunked` transfer coding.
fn transfer_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    let mut lines = headers.get_all(TRANSFER_ENCODING).iter();
    let Some(line) = lines.next() else { return Ok(()) };
    if lines.next().is_some() || !line.as_bytes().eq_ignore_ascii_case(b"chunked") {
        return Err(Problem::invalid("only a single Transfer-Encoding: chunked is supported"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
