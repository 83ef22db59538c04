//! Header rewriting for proxied requests and responses.
//!
//! Request headers, including `Host`, are preserved so that signatures, `Origin` checks and
//! absolute `Location`s keep working behind the gateway. Hop-by-hop headers (RFC 9110, 7.6.1),
//! headers listed in `Connection` and headers reserved for the gateway are removed.

use std::net::IpAddr;

use bytes::Bytes;
use http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, Entry,
    FORWARDED, HOST, TRANSFER_ENCODING, VIA,
};
use http::{HeaderMap, HeaderName, HeaderValue, request, response};
use protocol::Fence;
use protocol::derived::{derived_key, scoped_key};
use protocol::journal::is_marker;

use crate::auth::tenant::Tenants;
use crate::claim::replay::{EXPIRES, REPLAYED, STALE};
use crate::config::{AuthSettings, Policy};
use crate::net::header_case::HeaderCase;
use crate::problem::PROBLEM;
use crate::protocols::effect::OUTCOME;
use crate::protocols::effect::journal::JOURNAL;
pub(crate) use crate::request::naming::ForwardedKey;
use crate::request::naming::GRANT;

/// The grant's fencing token. An upstream that tracks the highest can reject stale attempts.
pub(crate) const FENCE: HeaderName = HeaderName::from_static("idempotency-fence");

/// 1 for the first execution of a key, 2 for the first one after a takeover, …
pub(crate) const ATTEMPT: HeaderName = HeaderName::from_static("idempotency-attempt");

/// The key: the client's, or a derived one.
pub(crate) const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Reports that a key was ignored.
pub(crate) const STATUS: HeaderName = HeaderName::from_static("idempotency-status");

/// The value of [`STATUS`].
pub(crate) const IGNORED: HeaderValue = HeaderValue::from_static("ignored");

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Hop-by-hop headers, removed even if `Connection` does not list them. Proxy authentication
/// headers concern only the previous proxy.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "transfer-encoding",
    "te",
    "trailer",
    "upgrade",
    "proxy-authenticate",
    "proxy-authorization",
    "keep-alive",
    "proxy-connection",
];

/// Request headers that the gateway sets or answers itself.
static NOT_FROM_CLIENTS: [HeaderName; 4] = [FENCE, ATTEMPT, GRANT, EXPECT];

/// Response headers that the gateway sets, or that are meant for it.
static NOT_FOR_CLIENTS: [HeaderName; 6] = [REPLAYED, OUTCOME, STATUS, EXPIRES, STALE, PROBLEM];

/// The gateway's `Via` entry.
const VIA_US: &str = "1.1 oncegate";

/// How many headers the gateway usually adds to those of a client.
const ADDED_HEADERS: usize = 12;

/// The sender of a request and the forwarding settings that apply to it.
#[derive(Clone, Debug)]
pub(crate) struct Caller<'a> {
    /// The client's IP address.
    pub(crate) address: IpAddr,
    /// Whether the client connected over TLS.
    pub(crate) secure: bool,
    /// The verified names in the client's certificate.
    pub(crate) names: &'a [String],
    /// The tenant, if the request is protected.
    pub(crate) tenant: Option<&'a str>,
    /// The header in which to forward the tenant.
    pub(crate) tenant_header: Option<&'a HeaderName>,
    /// The tenant headers of all operations. They are stripped from every request, because the
    /// upstream may trust them on any route.
    pub(crate) tenant_headers: &'a [HeaderName],
    /// Whether the client's `Authorization` is forwarded.
    pub(crate) authorization: bool,
    /// Recognizes API keys and the trusted proxy.
    pub(crate) tenants: &'a Tenants,
    /// Names the trusted gateway's headers, which are never forwarded.
    pub(crate) auth: &'a AuthSettings,
    /// Shows whether any handler keeps a journal.
    pub(crate) policy: &'a Policy,
    /// The key and sub-account headers. Their aliases are removed so that the upstream reads the
    /// same values as the gateway.
    pub(crate) read: Vec<&'a HeaderName>,
}

/// Values forwarded only with protected requests.
#[derive(Clone, Debug)]
pub(crate) struct ProtectionHeaders {
    /// The key.
    pub(crate) key: ForwardedKey,
    /// The current attempt.
    pub(crate) attempt: Attempt,
}

/// One attempt at an execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The grant's fence.
    pub(crate) fence: Fence,
    /// The first fence of the generation.
    pub(crate) generation: Fence,
    /// Its number within the generation, from 1.
    pub(crate) attempt_no: u32,
}

/// Builds the upstream headers for a protected or passthrough request.
pub(crate) fn request_headers(client: &HeaderMap, caller: &Caller<'_>) -> HeaderMap {
    let mut headers = copy_with_room(client);
    drop_connection_fields(&mut headers);
    remove_all(&mut headers, |name| NOT_FROM_CLIENTS.contains(name));
    // A handler may read its journal before the policy says so, but accepts none without `since`.
    remove_journal_if(&mut headers, |value| value.contains("since") || has_journals(caller));
    if !caller.authorization {
        caller.tenants.remove_credentials(&mut headers);
    }
    let not_theirs = || caller.tenant_headers.iter().chain(caller.auth.headers());
    drop_twins(&mut headers, not_theirs().chain(caller.read.iter().copied()));
    for name in not_theirs() {
        headers.remove(name);
    }
    if let Some((name, user)) = caller.tenants.trusted_caller(client, caller.names) {
        headers.insert(name, user.clone());
    }
    let tenant = caller.tenant.and_then(|it| HeaderValue::from_bytes(it.as_bytes()).ok());
    if let Some((name, tenant)) = caller.tenant_header.zip(tenant) {
        headers.insert(name, tenant);
    }
    add_forwarding_headers(&mut headers, caller);
    headers
}

/// The spelling of the client's names, for a protected request.
///
/// A header that only the gateway may set stays in lower case, even if the client has sent one of
/// that name. Otherwise a client could hide its tenant from an API that compares names exactly.
pub(super) fn client_case(head: &request::Parts, caller: &Caller<'_>) -> HeaderCase {
    static ADDED: [HeaderName; 4] = [FENCE, ATTEMPT, GRANT, JOURNAL];
    let ours = || ADDED.iter().chain(caller.tenant_header);
    let case = HeaderCase::of(head);
    if !ours().any(|name| head.headers.contains_key(name)) {
        return case;
    }

    // Applications that predate journals may have a header of that name.
    let is_ours = |name: &str| {
        let mut owned = ours().filter(|own| **own != JOURNAL || has_journals(caller));
        owned.any(|own| own.as_str().eq_ignore_ascii_case(name))
    };
    HeaderCase::from_names(case.names(&head.headers).iter().filter(|name| !is_ours(name)))
}

fn has_journals(caller: &Caller<'_>) -> bool {
    caller.policy.listed().any(|operation| operation.resume().is_some())
}

/// Copies `headers` into a map that has room for the gateway's. A clone would have to grow.
fn copy_with_room(headers: &HeaderMap) -> HeaderMap {
    let mut copy = HeaderMap::with_capacity(headers.keys_len() + ADDED_HEADERS);
    for (name, value) in headers {
        copy.append(name, value.clone());
    }
    copy
}

/// Adds the headers specific to a protected request with a body of `body_bytes` bytes.
pub(crate) fn protect(headers: &mut HeaderMap, protected: &ProtectionHeaders, body_bytes: usize) {
    let attempt = protected.attempt;
    match &protected.key {
        ForwardedKey::Raw(key) => {
            headers.insert(KEY, key.clone());
        }
        ForwardedKey::Derived { name, headers: brought_in } => {
            replace_key(headers, brought_in, &derived_key(name, attempt.generation));
        }
        ForwardedKey::Scoped { name, headers: brought_in } => {
            replace_key(headers, brought_in, &scoped_key(name));
        }
    }
    headers.insert(FENCE, HeaderValue::from(attempt.fence.as_number()));
    let number = match attempt.attempt_no {
        1 => HeaderValue::from_static("1"),
        later => HeaderValue::from(later),
    };
    headers.insert(ATTEMPT, number);
    // A compressed response could be replayed only to clients that accept its encoding.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(body_bytes));
}

/// Puts a derived key in every header in which the client may have sent its own.
fn replace_key(headers: &mut HeaderMap, brought_in: &[HeaderName], key: &str) {
    let key = HeaderValue::from_str(key).expect("a derived key is hexadecimal digits");
    for name in brought_in.iter().filter(|name| **name != KEY) {
        if headers.contains_key(name) {
            headers.insert(name, key.clone());
        }
    }
    headers.insert(KEY, key);
}

/// Removes `Idempotency-Journal` if any of its lines, in lower case, `is_ours`. Applications that
/// predate journals may have a header of that name.
fn remove_journal_if(headers: &mut HeaderMap, is_ours: impl Fn(&str) -> bool) {
    let text = |line: &HeaderValue| String::from_utf8_lossy(line.as_bytes()).to_ascii_lowercase();
    if headers.get_all(JOURNAL).iter().any(|line| is_ours(&text(line))) {
        headers.remove(JOURNAL);
    }
}

/// Filters upstream response headers for the client.
pub(crate) fn response_headers(mut headers: HeaderMap) -> HeaderMap {
    // `Transfer-Encoding` overrides `Content-Length` (RFC 9112, 6.3).
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    drop_connection_fields(&mut headers);
    remove_all(&mut headers, |name| NOT_FOR_CLIENTS.contains(name));
    remove_journal_if(&mut headers, |value| {
        value.contains("complete") || value.contains("blocked") || is_marker(value)
    });
    drop_unclear_length(&mut headers);
    headers
}

/// Removes a `Content-Length` that is not a single number. Any body is already framed, and clients
/// would fail to parse the value in a HEAD response.
fn drop_unclear_length(headers: &mut HeaderMap) {
    let mut lines = headers.get_all(CONTENT_LENGTH).iter();
    let is_number = |line: &HeaderValue| line.as_bytes().iter().all(u8::is_ascii_digit);
    if !lines.next().is_some_and(|line| !line.is_empty() && is_number(line))
        || lines.next().is_some()
    {
        headers.remove(CONTENT_LENGTH);
    }
}

/// Why a response can be neither forwarded nor stored, or `None` if it is usable.
pub(crate) fn unusable(response: &response::Parts) -> Option<&'static str> {
    if response.status.is_informational() {
        return Some("the upstream switched protocols unexpectedly");
    }
    let coded = "the upstream response uses an unsupported transfer coding";
    is_coded(&response.headers).then_some(coded)
}

/// Whether a response uses a transfer coding other than `chunked`. The gateway never sends `TE`,
/// and would forward or store the encoded bytes without the header that describes them.
fn is_coded(headers: &HeaderMap) -> bool {
    elements(headers, &TRANSFER_ENCODING).any(|coding| !coding.eq_ignore_ascii_case(b"chunked"))
}

/// The elements of a list header across all its lines, which proxies may join (RFC 9110, 5.3).
pub(crate) fn elements<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
}

/// The names that the `Connection` lines of `headers` list, in lower case.
pub(crate) fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = HeaderName> + '_ {
    elements(headers, &CONNECTION).filter_map(|option| HeaderName::from_bytes(option).ok())
}

fn drop_connection_fields(headers: &mut HeaderMap) {
    // Most messages list only `keep-alive`, which is removed below without parsing its name.
    let others = elements(headers, &CONNECTION).filter(|option| *option != b"keep-alive");
    let named = Vec::from_iter(others.filter_map(|option| HeaderName::from_bytes(option).ok()));
    for name in named {
        headers.remove(name);
    }
    remove_all(headers, |name| HOP_BY_HOP.contains(&name.as_str()));
}

/// Removes a few names that are usually absent. Comparing them is cheaper than hashing each.
fn remove_all(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    while let Some(name) = headers.keys().find(|name| is_unwanted(name)).cloned() {
        headers.remove(name);
    }
}

/// Removes underscore aliases of headers that the gateway sets or reads, and of framing and content
/// headers. Many servers treat `_` and `-` alike, so a client could use an alias to spoof them.
fn drop_twins<'a>(headers: &mut HeaderMap, more: impl Iterator<Item = &'a HeaderName>) {
    if !headers.keys().any(|name| name.as_str().contains('_')) {
        return;
    }
    let own = [KEY, FENCE, ATTEMPT, GRANT, JOURNAL, FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PROTO];
    let of_body = [CONTENT_LENGTH, CONTENT_TYPE, CONTENT_ENCODING, ACCEPT_ENCODING];
    let own = own.into_iter().chain(of_body).chain(HOP_BY_HOP.map(HeaderName::from_static));
    let own: Vec<HeaderName> = own.chain(more.cloned()).collect();
    let folded = |name: &HeaderName| name.as_str().replace('_', "-");
    let is_twin = |name: &&HeaderName| {
        name.as_str().contains('_')
            && own.iter().any(|own| folded(own) == folded(name) && own != name)
    };
    let twins: Vec<HeaderName> = headers.keys().filter(is_twin).cloned().collect();
    for twin in twins {
        headers.remove(twin);
    }
}

/// Adds `X-Forwarded-*`, `Forwarded` (RFC 7239) and `Via`, preserving entries from earlier proxies.
fn add_forwarding_headers(headers: &mut HeaderMap, caller: &Caller<'_>) {
    let scheme = if caller.secure { "https" } else { "http" };
    let address = caller.address.to_string();
    let host = headers.get(HOST).cloned();
    let (open, close) = if caller.address.is_ipv6() { ("\"[", "]\"") } else { ("", "") };
    let quotable = |host: &&str| !host.contains(['"', '\\']);
    let forwarded = match host.as_ref().and_then(|host| host.to_str().ok()).filter(quotable) {
        Some(host) => {
            ["for=", open, &address, close, ";proto=", scheme, ";host=\"", host, "\""].concat()
        }
        None => ["for=", open, &address, close, ";proto=", scheme].concat(),
    };

    append(headers, FORWARDED_FOR, address.into());
    append(headers, FORWARDED, forwarded.into());
    append(headers, VIA, VIA_US.into());

    // Values from an earlier proxy are closer to what the client used.
    if let Some(host) = host {
        headers.entry(FORWARDED_HOST).or_insert(host);
    }
    headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
}

/// Appends to a list header and joins it into one line, since some servers read only the first.
pub(super) fn append(headers: &mut HeaderMap, name: HeaderName, element: Bytes) {
    let Ok(element) = HeaderValue::from_maybe_shared(element) else { return };
    match headers.entry(name) {
        Entry::Vacant(entry) => _ = entry.insert(element),
        Entry::Occupied(mut entry) => {
            let lines = Vec::from_iter(entry.iter().chain([&element]).map(HeaderValue::as_bytes));
            let list = HeaderValue::from_bytes(&lines.join(&b", "[..]));
            entry.insert(list.expect("each of its lines is a valid value"));
        }
    }
}

#[cfg(test)]
mod tests;
