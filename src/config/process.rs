//! Reads `oncegate.toml`.

pub(super) mod address;
pub(crate) mod edge;
pub(super) mod environment;
pub(super) mod network;
pub(crate) mod regions;
pub(super) mod resources;
pub(super) mod runtime;
mod secret;
pub(super) mod tls;
pub(crate) mod upstream;
pub(crate) mod webhook;

use std::collections::HashMap;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use cluster::meta::Zones;
use cluster::placement::SLOTS;
use cluster::{Address, Addresses, NodeId, Peer, PeerTls, RemoteConfig};
use protocol::Millis;
use protocol::policy::ResponseSource;

use self::address::{distinct, host_and_port, unreachable_address};
use self::upstream::UpstreamSettings;
use super::operation::lint;
use super::syntax::diagnostic::{ConfigError, Diagnostic, Diagnostics};
use super::syntax::file::document;
use super::syntax::limits::{NODE_IDS, invalid_region, invalid_zone, read_file};
use super::syntax::section::{Located, Section};
use super::{
    ApiSettings, ClusterSettings, GatewaySettings, NodeSettings, Process, RuntimeSettings,
};
use crate::net::tls::ServerFiles;

/// The shard count of a file that names none. Existing clusters depend on it.
const SHARDS_DEFAULT: u64 = 16;

/// Default API port.
pub(crate) const API_PORT: u16 = 7201;

/// Upper bound on `max_request_body`. Bodies are fully buffered.
pub(crate) const REQUEST_BODY_MAX: ByteSize = ByteSize::mib(64);

/// The default of `max_request_body`, for which every process has the memory.
pub(crate) const REQUEST_BODY: ByteSize = ByteSize::mib(1);

/// The default for requests with a key header. Client libraries put one on every `POST`, so it
/// must admit ordinary uploads.
pub(crate) const KEYED_BODY: ByteSize = ByteSize::mib(16);

/// Default drain timeout. It covers the default `max_execution`.
pub(crate) const FINISH_WITHIN: Millis = Millis::from_secs(60);

/// Maximum drain timeout, for long executions.
const FINISH_WITHIN_MAX: Millis = Millis::from_secs(15 * 60);

/// Maximum body memory limit.
const BODY_MEMORY_MAX: ByteSize = ByteSize::gib(64);

/// Minimum body memory limit; enough for a few maximum-size claims API requests.
const BODY_MEMORY_MIN: ByteSize = ByteSize::mib(16);

/// The number of maximum-size request bodies that must fit in body memory.
const BODIES_MIN: u64 = 4;

/// The read permission bit for other users.
const WORLD_READABLE: u32 = 0o004;

impl Process {
    /// Loads a process file and its secret, and returns any warnings. Paths are relative to the
    /// file, and environment variables are expanded. Host names are not resolved.
    ///
    /// # Errors
    ///
    /// If the file is unreadable or invalid.
    pub fn load(file: &Path) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        Self::load_and(file, |_| {})
    }

    /// Validates a process file. The warnings include settings that are valid but risky.
    pub(crate) fn check(file: &Path) -> Result<Vec<Diagnostic>, ConfigError> {
        let audit = |root: &Section<'_>| {
            network::audit(root);
            regions::audit(root);
        };
        let (process, mut findings) = Self::load_and(file, audit)?;

        // Only this check fails. At a start, the clock may be wrong, and nothing better is at hand.
        let flaws = process.certificate_flaws();
        if flaws.is_empty() {
            return Ok(findings);
        }
        let finding = |flaw| Diagnostic::of_file(file, "certificate-unusable", flaw);
        findings.extend(flaws.into_iter().map(finding));
        Err(ConfigError { findings })
    }

    fn load_and(
        file: &Path,
        audit: fn(&Section<'_>),
    ) -> Result<(Self, Vec<Diagnostic>), ConfigError> {
        let text = read_file(file)?;
        let diagnostics = Diagnostics::new(file, &text).of_kind(super::Kind::Process);
        let process = document(&diagnostics, &text).and_then(|(mut table, at)| {
            environment::expand_all(&diagnostics, &mut table)?;
            let section = Section::new(&diagnostics, "the file", at, &table, None);
            audit(&section);
            super::certificates::warn_of_expiry(&section);
            read(&section)
        });
        diagnostics.conclude(process)
    }
}

impl ClusterSettings {
    /// How a process without replicas reaches this cluster.
    pub fn remote_config(&self, tls: Option<PeerTls>) -> RemoteConfig {
        RemoteConfig {
            cluster: self.name.clone(),
            peers: self.peers.clone(),
            addresses: self.addresses.clone(),
            shards: self.shards,
            secret: self.secret.clone(),
            tls,
        }
    }
}

/// Reads the root table.
pub(super) fn read(section: &Section<'_>) -> Option<Process> {
    let cluster = section.require("cluster", section.table("cluster"));
    let cluster = cluster.and_then(|table| cluster_settings(&table));
    if !section.has("node") && !section.has("gateway") {
        let message = "a process needs [node], [gateway] or both";
        section.findings.error_of_file("nothing-to-run", message);
    }
    let peer_tls = tls::of_peers(section);
    let node = section.table("node").map(|table| node_settings(&table, cluster.as_ref()));
    let api = match section.table("api") {
        Some(table) => api_settings(&table),
        None => (!section.has("api")).then(|| default_api(section)),
    };
    let region = match (&cluster, &node) {
        (Some(cluster), Some(Some(node))) => {
            let own = cluster.peers.iter().find(|peer| peer.id == node.settings.id);
            own.map_or_else(String::new, |peer| peer.region.clone())
        }
        _ => String::new(),
    };
    let gateway = section.table("gateway").map(|table| gateway_settings(&table, region));
    let largest = gateway.iter().flatten().map(|gateway| gateway.settings.max_request_body).max();
    let runtime = RuntimeSettings::read(section, largest);
    section.finish();
    let listeners = [
        node.as_ref().and_then(|node| node.as_ref()).map(|node| &node.listen),
        api.as_ref().map(|(listen, _)| listen),
        gateway.as_ref().and_then(|gateway| gateway.as_ref()).map(|gateway| &gateway.listen),
    ];
    distinct(section.findings, &listeners);
    let (node, gateway) = (node.flatten(), gateway.flatten());
    let broken = [("node", node.is_none()), ("gateway", gateway.is_none())];
    if broken.into_iter().any(|(part, is_unread)| is_unread && section.has(part)) {
        return None;
    }
    let (listen, tls) = api?;
    Some(Process {
        cluster: cluster?,
        node: node.map(|node| node.settings),
        api: ApiSettings { listen: listen.value, tls },
        gateway: gateway.map(|gateway| gateway.settings),
        peer_tls: peer_tls?,
        runtime: runtime?,
    })
}

fn cluster_settings(section: &Section<'_>) -> Option<ClusterSettings> {
    let name = section.require("name", section.text("name"));
    if name.as_ref().is_some_and(|name| {
        name.value.is_empty() || name.value.len() > lint::NAME_MAX || !lint::is_plain(name.value)
    }) {
        section.wrong_value("name", &lint::name_rule());
    }
    let shards = section.number("shards", 1..=u64::from(SLOTS));
    let shards = section.effective("shards", shards, SHARDS_DEFAULT);
    let secret = secret::read(section);
    let peers = section.require("peers", section.tables("peers", "peer", None));
    let peers = peers.and_then(|tables| peers_settings(section, &tables));
    let policy = section.text("policy");
    let unread = policy.is_none() && section.has("policy");
    section.finish();
    if unread {
        return None;
    }
    let (peers, addresses, zones) = peers?;
    Some(ClusterSettings {
        name: name?.value.to_owned(),
        shards: shards?.value as u16,
        secret: secret?,
        peers,
        addresses,
        zones,
        policy: policy.map(|path| beside(section.findings.file(), path.value)),
    })
}

/// Warns if a secret file is world-readable.
pub(super) fn warn_if_readable(diagnostics: &Diagnostics<'_>, at: &Range<usize>, path: &Path) {
    let mode = fs::metadata(path).map(|metadata| metadata.permissions().mode());
    if mode.is_ok_and(|mode| mode & WORLD_READABLE != 0) {
        let message = format!("{} is world-readable; run chmod 600 on it", path.display());
        diagnostics.warn(at, "secret-world-readable", message);
    }
}

fn peers_settings(
    section: &Section<'_>,
    tables: &[Section<'_>],
) -> Option<(Vec<Peer>, Addresses, Zones)> {
    let mut ids = HashMap::new();
    let mut addrs = HashMap::new();
    let mut peers = Vec::with_capacity(tables.len());
    let (mut addresses, mut zones) = (Addresses::new(), Zones::new());
    for table in tables {
        let id = table.require("id", table.number("id", NODE_IDS));
        let addr = table.require("addr", host_and_port(table, "addr"));
        let region = table.effective("region", table.text("region"), "");
        if let Some(rule) = region.as_ref().and_then(|region| invalid_region(region.value)) {
            table.wrong_value("region", &rule);
        }
        let zone = table.text("zone");
        if let Some(rule) = zone.as_ref().and_then(|zone| invalid_zone(zone.value)) {
            table.wrong_value("zone", &rule);
        }
        table.finish();
        if let Some(id) = &id
            && ids.insert(id.value, ()).is_some()
        {
            let message = format!("two peers have the id {}", id.value);
            section.findings.error(&id.at, "duplicate", message);
        }
        if let Some(addr) = &addr
            && addrs.insert(addr.value.clone(), ()).is_some()
        {
            let message = format!("two peers have the address {}", addr.value);
            section.findings.error(&addr.at, "duplicate", message);
        }
        if let Some(addr) = &addr
            && let Some(wrong) = unreachable_address(&addr.value)
        {
            table.wrong_value("addr", wrong);
        }
        if let (Some(id), Some(addr)) = (&id, &addr) {
            addresses.insert(NodeId(id.value), addr.value.clone());
            zones.extend(zone.map(|zone| (NodeId(id.value), zone.value.to_owned())));
        }
        peers.push(id.zip(addr).zip(region).map(|((id, addr), region)| Peer {
            id: NodeId(id.value),
            addr: addr.value.socket_or_unspecified(),
            region: region.value.to_owned(),
        }));
    }
    if !matches!(tables.len(), 1 | 3 | 5) {
        section.wrong_value("peers", "must be one, three or five: an even number adds no safety");
        return None;
    }
    Some((peers.into_iter().collect::<Option<_>>()?, addresses, zones))
}

/// Node settings and the source span of the listen address.
struct NodeSection {
    settings: NodeSettings,
    listen: Located<Address>,
}

fn node_settings(section: &Section<'_>, cluster: Option<&ClusterSettings>) -> Option<NodeSection> {
    let id = node_id(section);
    let data_dir = section.require("data_dir", section.text("data_dir"));
    let listen = section.require("peer_listen", host_and_port(section, "peer_listen"));
    let engine_threads = resources::engine_threads(section);
    let block_cache = resources::block_cache(section);
    section.finish();
    if let (Some(id), Some(cluster)) = (&id, cluster)
        && !cluster.peers.iter().any(|peer| peer.id.0 == id.value)
    {
        let message = format!(
            "node {} is not listed in \"peers\" of [cluster]: it waits until `oncegate cluster \
             add-node` adds it",
            id.value
        );
        section.findings.warn(&id.at, "not-a-peer", message);
    }
    let listen = listen?;
    Some(NodeSection {
        settings: NodeSettings {
            id: NodeId(id?.value),
            data_dir: beside(section.findings.file(), data_dir?.value),
            peer_listen: listen.value.clone(),
            advertised: None,
            engine_threads,
            block_cache,
        },
        listen,
    })
}

/// Reads `id`, or derives it from the name of a StatefulSet's pod, whose ordinals start at 0.
fn node_id(section: &Section<'_>) -> Option<Located<u64>> {
    const ORDINAL: &str = "id_from_ordinal";
    if !section.has(ORDINAL) {
        return section.require("id", section.number("id", NODE_IDS));
    }
    if section.has("id") {
        section.wrong_value(ORDINAL, "cannot be combined with \"id\"");
        return None;
    }
    let name = section.text(ORDINAL)?;
    let ordinal = name.value.split('.').next().and_then(|pod| pod.rsplit('-').next());
    let Some(ordinal) = ordinal.and_then(|ordinal| ordinal.parse::<u32>().ok()) else {
        let message =
            format!("must end in an ordinal, as in \"oncegate-0\", but is {:?}", name.value);
        section.wrong_value(ORDINAL, &message);
        return None;
    };
    Some(name.map(|_| u64::from(ordinal) + 1))
}

/// The API listen address, with its source span, and TLS files.
type ApiSection = (Located<Address>, Option<ServerFiles>);

fn api_settings(section: &Section<'_>) -> Option<ApiSection> {
    let listen = section.require("listen", host_and_port(section, "listen"));
    let tls = tls::of_listener(section);
    section.finish();
    listen.zip(tls)
}

/// The smallest `memory.bodies` for a gateway whose request body limit is `largest`.
pub(crate) fn least_body_memory(largest: Option<ByteSize>) -> ByteSize {
    BODY_MEMORY_MIN.max(ByteSize::b(BODIES_MIN * largest.unwrap_or_default().as_u64()))
}

fn default_api(section: &Section<'_>) -> ApiSection {
    let value = SocketAddr::from(([127, 0, 0, 1], API_PORT)).into();
    (Located { value, at: section.at.clone(), own: false }, None)
}

/// Gateway settings and the source span of the listen address.
struct GatewaySection {
    settings: GatewaySettings,
    listen: Located<Address>,
}

fn gateway_settings(section: &Section<'_>, region: String) -> Option<GatewaySection> {
    let listen = section.require("listen", host_and_port(section, "listen"));
    let upstreams = upstream::by_service(section, listen.as_ref().map(|it| &it.value));
    let upstream_timeouts = upstream::upstream_timeouts(section);
    let client_timeouts = upstream::client_timeouts(section);
    let tls = tls::of_listener(section);
    let own_region = section.text("region");
    let choices = [("application", ResponseSource::Application), ("proxy", ResponseSource::Proxy)];
    let answers_from = section.choice("answers_from", &choices);
    let answers_from = section.effective("answers_from", answers_from, ResponseSource::Application);
    let body = section.size("max_request_body", REQUEST_BODY_MAX);
    let max_keyed_body = body.as_ref().map_or(KEYED_BODY, |written| written.value);
    let body = section.effective("max_request_body", body, REQUEST_BODY);
    let finish = section.duration("finish_within", Millis::new(0)..=FINISH_WITHIN_MAX);
    let finish = section.effective("finish_within", finish, FINISH_WITHIN);
    section.finish();
    let listen = listen?;
    Some(GatewaySection {
        settings: GatewaySettings {
            listen: listen.value.clone(),
            upstreams,
            fallback_upstream: UpstreamSettings::default(),
            upstream_timeouts,
            client_timeouts,
            tls: tls?,
            region: own_region.map_or(region, |own| own.value.to_owned()),
            answers_from: answers_from?.value,
            max_request_body: body?.value,
            max_keyed_body,
            finish_within: finish?.value.to_std(),
        },
        listen,
    })
}

/// Resolves `path` relative to the directory of `file`.
pub(super) fn beside(file: &Path, path: &str) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}
