//! Reads the upstreams and timeouts of `[gateway]`.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Address;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Uri, Version};
use protocol::Millis;

use super::tls;
use crate::config::parse_upstream;
use crate::config::policy::services;
use crate::config::syntax::section::Section;
use crate::net::listener::ClientTimeouts;
use crate::net::tls::ClientTls;

const REPLICAS_MAX: usize = 64;
const TIMEOUT_MIN: Millis = Millis::new(10);
const TIMEOUT_MAX: Millis = Millis::from_secs(7 * 86_400);

/// How to reach the replicas of one API.
#[derive(Clone, Debug, Default)]
pub(crate) struct UpstreamSettings {
    /// One URL per replica. Its path is prepended to request paths.
    pub(crate) urls: Vec<Uri>,
    /// The replicas that get a request only while none of `urls` can.
    pub(crate) backups: Vec<Uri>,
    /// Verifies the `https` replicas.
    pub(crate) tls: Option<ClientTls>,
    /// `None` chooses the HTTP version for each request.
    pub(crate) version: Option<Version>,
    pub(crate) host: UpstreamHost,
    /// Whether the headers that describe clients and proxies are removed.
    pub(crate) hides_addresses: bool,
    /// Removed from request paths. It has no trailing slash, and may be empty.
    pub(crate) strip_prefix: String,
    pub(crate) health_check: Option<HealthCheck>,
}

/// The `Host` header sent upstream.
#[derive(Clone, Debug, Default)]
pub(crate) enum UpstreamHost {
    #[default]
    Client,
    /// The authority of the replica's URL.
    Replica,
    Fixed(HeaderValue),
}

/// A periodic `GET` to each replica.
#[derive(Clone, Debug)]
pub(crate) struct HealthCheck {
    pub(crate) path: Uri,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    /// Consecutive failures after which a replica is unhealthy.
    pub(crate) failures: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct UpstreamTimeouts {
    /// Covers DNS, TLS, and all replicas and addresses together.
    pub(crate) connect: Duration,
    /// How long an unused connection is kept.
    pub(crate) idle: Duration,
    /// From the last request data to the response head, for unprotected requests.
    pub(crate) response: Duration,
}

impl Default for UpstreamTimeouts {
    fn default() -> Self {
        Self {
            // Half of a typical lease.
            connect: Duration::from_secs(5),
            // A request that races with the server's close has an unknown outcome, so the gateway
            // closes first (gunicorn: 2 s; Node.js and uvicorn: 5 s).
            idle: Duration::from_millis(1500),
            // Longer than typical long polls.
            response: Duration::from_secs(300),
        }
    }
}

/// Reads the upstreams by service name. Like the timeouts, it reports invalid settings, which fails
/// the whole file, and continues with their defaults.
pub(super) fn by_service(
    gateway: &Section<'_>,
    listen: Option<&Address>,
) -> BTreeMap<String, UpstreamSettings> {
    let mut upstreams = BTreeMap::new();
    let tables = gateway.tables("service", "[[gateway.service]]", None).unwrap_or_default();
    if gateway.has("upstream") || tables.is_empty() {
        upstreams.insert(String::new(), UpstreamSettings::read(gateway, listen));
    }
    for table in tables {
        let name = table.require("name", services::name(&table, "name"));
        let settings = UpstreamSettings::read(&table, listen);
        if name.is_some_and(|name| upstreams.insert(name.to_owned(), settings).is_some()) {
            table.wrong_value("name", "is already used by another service");
        }
        table.finish();
    }
    upstreams
}

pub(super) fn upstream_timeouts(gateway: &Section<'_>) -> UpstreamTimeouts {
    let default = UpstreamTimeouts::default();
    let idle = gateway.duration("upstream_idle_timeout", Millis::new(0)..=TIMEOUT_MAX);
    UpstreamTimeouts {
        connect: duration(gateway, "upstream_connect_timeout", default.connect),
        idle: idle.map_or(default.idle, |idle| idle.value.to_std()),
        response: duration(gateway, "upstream_response_timeout", default.response),
    }
}

pub(super) fn client_timeouts(gateway: &Section<'_>) -> ClientTimeouts {
    let default = ClientTimeouts::default();
    ClientTimeouts {
        idle: duration(gateway, "client_idle_timeout", default.idle),
        body: duration(gateway, "client_body_timeout", default.body),
        send: duration(gateway, "client_send_timeout", default.send),
        websocket: duration(gateway, "websocket_idle_timeout", default.websocket),
    }
}

impl UpstreamSettings {
    /// One replica with default settings.
    pub(crate) fn single(url: &Uri, tls: Option<&ClientTls>) -> Self {
        Self { urls: vec![url.clone()], tls: tls.cloned(), ..Self::default() }
    }

    /// The URL of each replica, with the backups last.
    pub(crate) fn all_urls(&self) -> impl Iterator<Item = &Uri> {
        self.urls.iter().chain(&self.backups)
    }

    fn read(section: &Section<'_>, listen: Option<&Address>) -> Self {
        let urls = section.require("upstream", replicas(section, "upstream", listen, &[]));
        let urls = urls.unwrap_or_default();
        let backups = replicas(section, "upstream_backup", listen, &urls).unwrap_or_default();
        let secure = urls.iter().chain(&backups).find(|url| url.scheme() == Some(&Scheme::HTTPS));
        let trusted = tls::of_upstream(section, secure.or(urls.first()));
        Self {
            tls: tls::with_client_cert(section, trusted.flatten()),
            hides_addresses: section.flag("forwarded_headers").is_some_and(|it| !it.value),
            version: version(section),
            host: host(section).unwrap_or_default(),
            strip_prefix: services::prefix(section, "strip_prefix").to_owned(),
            health_check: section.table("health_check").and_then(|table| health_check(&table)),
            urls,
            backups,
        }
    }
}

/// Like [`parse_upstream`], but allows a path prefix.
pub(crate) fn parse_upstream_url(text: &str) -> Result<Uri, &'static str> {
    const PATH: &str = "must have a plain path: no query, fragment, \"//\" or dot segments";
    let path_start = text.match_indices('/').nth(2).map_or(text.len(), |(at, _)| at);
    let (origin, path) = text.split_at(path_start);
    parse_upstream(origin)?;
    text.parse().ok().filter(|_| path.is_empty() || services::is_prefix(path)).ok_or(PATH)
}

/// Reads the URLs of `setting`, which must not repeat those of `ordinary`.
fn replicas(
    section: &Section<'_>,
    setting: &'static str,
    listen: Option<&Address>,
    ordinary: &[Uri],
) -> Option<Vec<Uri>> {
    let texts = section.text_or_texts(setting)?;
    if !(1..=REPLICAS_MAX).contains(&texts.len()) {
        section.wrong_value(setting, &format!("must list 1 to {REPLICAS_MAX} URLs"));
    }
    let listen = listen.map(|address| address.to_string());
    let mut urls = Vec::new();
    for text in texts {
        let error = |rule, message: &str| {
            section.findings.error(&text.at, rule, format!("\"{setting}\" {message}"));
        };
        match parse_upstream_url(text.value) {
            Ok(url) if url.authority().map(Authority::as_str) == listen.as_deref() => {
                error("upstream-is-gateway", "is this gateway itself");
            }
            Ok(url) if urls.contains(&url) => error("duplicate", "lists this URL twice"),
            Ok(url) if ordinary.contains(&url) => {
                error("duplicate", "repeats a URL of \"upstream\"")
            }
            Ok(url) => urls.push(url),
            Err(message) => error("wrong-value", message),
        }
    }
    Some(urls)
}

fn version(section: &Section<'_>) -> Option<Version> {
    let versions =
        [("auto", None), ("http1", Some(Version::HTTP_11)), ("http2", Some(Version::HTTP_2))];
    section.choice("upstream_protocol", &versions)?.value
}

fn host(section: &Section<'_>) -> Option<UpstreamHost> {
    match section.text("upstream_host")?.value {
        "client" => Some(UpstreamHost::Client),
        "upstream" => Some(UpstreamHost::Replica),
        host if host.parse::<Authority>().is_ok() && !host.contains('@') => {
            host.parse().ok().map(UpstreamHost::Fixed)
        }
        _ => {
            let message = "must be \"client\", \"upstream\", or a host with an optional port";
            section.wrong_value("upstream_host", message);
            None
        }
    }
}

fn health_check(table: &Section<'_>) -> Option<HealthCheck> {
    let text = table.require("path", table.text("path"));
    let interval = duration(table, "interval", Duration::from_secs(1));
    let timeout = duration(table, "timeout", Duration::from_secs(2));
    let failures = table.number("failures", 1..=100).map_or(2, |number| number.value);
    table.finish();
    let path = Some(text?.value).filter(|it| it.starts_with('/')).and_then(|it| it.parse().ok());
    if path.is_none() {
        table.wrong_value("path", "must be a path such as \"/healthz\"");
    }
    Some(HealthCheck { path: path?, interval, timeout, failures })
}

fn duration(section: &Section<'_>, name: &'static str, default: Duration) -> Duration {
    section.duration(name, TIMEOUT_MIN..=TIMEOUT_MAX).map_or(default, |it| it.value.to_std())
}
