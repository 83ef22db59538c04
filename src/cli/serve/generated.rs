//! Prepares a node that has no process file. Its options become one, so the same rules validate
//! both kinds, and every command that takes `--config` works with it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster::{Address, remembered_peers};
use sha2::{Digest, Sha256};

use super::options::{NodeOptions, option};
use super::redeploy::Deployment;
use super::{Edits, Setup};
use crate::cli::data_dir::{ADMIN_TOKEN, DataDir, GENERATED, NODE_DATA, PROCESS_FILE};
use crate::cli::listen::bind_both_families;
use crate::cli::{CliError, DEFAULT_POLICY, InitialPolicy, bind, folder, read_policy, variable};
use crate::config::keyring::{FROM_VARIABLE, Keyring, SecretList};
use crate::config::{ConfigError, Policy, Process, Severity, is_loopback};
use crate::net::object_storage::Location;
use crate::policy::refuse_empty;
use crate::server::ephemeral;
use crate::server::runtime::STARTUP_WAIT;

/// The encryption key, which is also the cluster secret. It is never written to the disk.
const SECRET: &str = "ONCEGATE_SECRET";

const SET_SECRET: &str = "set ONCEGATE_SECRET to the output of `openssl rand -hex 32`, and keep it";

/// The cluster secret of a node without [`SECRET`]. A restore does not need it.
const LOCAL_SECRET: &str = "cluster.secret";

/// The ID of the key that last encrypted records.
pub(super) const KEY_ID: &str = "key-id";

const PEER_PORT: &str = "peer-port";

/// Marks a directory whose gateway also listens on IPv6 by default. One from an earlier release
/// lacks it, because its firewall may cover only IPv4.
const BOTH_FAMILIES: &str = "both-families";

/// One for each node of the cluster that this one may grow into. Directories depend on it.
const SHARDS: u16 = 3;

pub(super) fn prepare(node: &NodeOptions, policy: Option<PathBuf>) -> Result<Setup, CliError> {
    let file = match policy {
        None => option("policy", &None, |it| Ok(PathBuf::from(it)))?,
        given => given,
    };
    let (policy, text) = match &file {
        Some(file) => read_policy(file)?,
        None => (Policy::parse(Path::new(""), DEFAULT_POLICY)?.0, DEFAULT_POLICY.to_owned()),
    };
    refuse_empty(file.as_deref().unwrap_or(Path::new("")), &text).map_err(ConfigError::from)?;
    let key_ids = key_ids()?;
    let dir = DataDir::open(&node.data_dir)?;
    dir.lock_until_exit()?;
    if let Some(reason) = obstacle(node, &dir, &key_ids)? {
        return Err(CliError::Message(reason));
    }
    let (peers, peer_listen) = bind_peers(node, &dir)?;
    let listen = gateway_address(node, &dir)?;
    dir.write(PROCESS_FILE, &process_file(node, &dir, listen, peer_listen, !key_ids.is_empty())?)?;
    let (mut process, warnings) = Process::load(&dir.path(PROCESS_FILE)).map_err(|refused| {
        let errors = refused.findings.into_iter().filter(|it| it.severity == Severity::Error);
        CliError::Message(Vec::from_iter(errors.map(|it| it.message)).join("; "))
    })?;
    for warning in warnings.iter().filter(|it| it.rule != "not-a-peer") {
        tracing::warn!("{}", warning.message);
    }
    if policy.stores_requests() && process.runtime.encryption.is_none() {
        return Err(CliError::Message(format!(
            "resume_for stores requests encrypted; {SET_SECRET}"
        )));
    }
    let api = bind(node.api_listen, "--api-listen")?;
    let both = (listen != node.listen).then(|| bind_both_families(listen).ok()).flatten();
    let gateway = both.map_or_else(|| bind(node.listen, "--listen or PORT"), Ok)?;
    dir.publish_api(api.local_addr().unwrap_or(node.api_listen))?;
    process.runtime.startup_wait = STARTUP_WAIT;
    if let Some(settings) = &mut process.node {
        settings.advertised.clone_from(&node.advertise);
    }
    process.runtime.local_admin = Some(Sha256::digest(dir.secret(ADMIN_TOKEN)?).into());
    // A node that may await a restore or its admission leaves this to `Deployment::remember_key`.
    let may_wait = (node.backup.is_some() || node.join.is_some()) && dir.read(KEY_ID)?.is_none();
    if let Some(id) = key_ids.first().filter(|_| !may_wait) {
        dir.write(KEY_ID, id)?;
    }
    describe(node, &dir, process.runtime.encryption.is_some());
    let folder = file.as_deref().map(folder).unwrap_or_default();
    let deployment = Deployment::new(dir, &text, file.is_some(), key_ids.first().cloned())?;
    let edits = Edits::BeforeServing(deployment);
    let first = Some(InitialPolicy::of(&policy, text));
    Ok(Setup { process, first, folder, peers, api, gateway: Some(gateway), edits })
}

/// `--listen`, or else the default of this directory.
fn gateway_address(node: &NodeOptions, dir: &DataDir) -> Result<SocketAddr, CliError> {
    if dir.is_new() {
        dir.write(BOTH_FAMILIES, "")?;
    }
    if node.has_default_listen && dir.read(BOTH_FAMILIES)?.is_some() {
        return Ok((Ipv6Addr::UNSPECIFIED, node.listen.port()).into());
    }
    Ok(node.listen)
}

/// Without `--advertise`, only local commands connect. Reusing their port leaves the directory's
/// files unchanged, so that the node also starts on a full disk.
fn bind_peers(node: &NodeOptions, dir: &DataDir) -> Result<(TcpListener, SocketAddr), CliError> {
    if let Some(address) = &node.advertise {
        let mut listen = address.socket_or_unspecified();
        if address.host_name().is_some() && is_loopback(address) {
            listen.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        // The name may resolve to either family, and perhaps not before this node has started.
        let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, listen.port()));
        if listen.ip().is_unspecified()
            && let Ok(listener) = bind_both_families(any)
        {
            return Ok((listener, any));
        }
        return Ok((bind(listen, "--advertise")?, listen));
    }
    let local = |port: u16| bind((Ipv4Addr::LOCALHOST, port).into(), "local commands");
    let previous = dir.read(PEER_PORT)?.and_then(|it| it.parse().ok());
    let listener = local(previous.unwrap_or(0)).or_else(|_| local(0))?;
    let listen = listener.local_addr().map_err(|error| CliError::Message(error.to_string()))?;
    dir.write(PEER_PORT, &listen.port().to_string())?;
    Ok((listener, listen))
}

/// The IDs of the keys in [`SECRET`], starting with the one that encrypts.
fn key_ids() -> Result<Vec<String>, CliError> {
    if variable(SECRET).is_none() {
        return Ok(Vec::new());
    }
    let source = format!("{FROM_VARIABLE}{SECRET}");
    if let Some(Err(error)) = SecretList::read(&source) {
        return Err(CliError::Message(format!("{SECRET}: {error}")));
    }

    let rule = format!(
        "{SECRET} must be 32 bytes in hex or Base64, or a list of such values, as in \
         NEW,decrypt:OLD; run `openssl rand -hex 32`"
    );
    Keyring::read(Path::new(&source)).map(|keys| keys.ids()).map_err(|_| CliError::Message(rule))
}

/// Why starting with these options would forget keys, or leave the node unable to serve them.
fn obstacle(
    node: &NodeOptions,
    dir: &DataDir,
    key_ids: &[String],
) -> Result<Option<String>, CliError> {
    let has_peers = node.advertise.is_some();
    let reason = if dir.read(KEY_ID)?.is_some_and(|id| !key_ids.contains(&id)) {
        format!(
            "{SECRET} lacks the key that encrypts this node's records; set it as before, or to \
             NEW,OLD to rotate it. If that key is lost, delete {}. Its responses are then \
             not replayed, and passthrough callers get 503 until you restore a backup into an \
             empty directory with --allow-missing-keys",
            dir.path(KEY_ID).display()
        )
    } else if has_peers && key_ids.is_empty() {
        format!("--advertise needs the same {SECRET} on every node; run `openssl rand -hex 32`")
    } else if !has_peers && remembered_peers(&dir.path(NODE_DATA)).len() > 1 {
        "this node belongs to a cluster of several nodes; pass --advertise again".to_owned()
    } else if has_peers && dir.is_new() && node.join.is_none() && node.backup.is_none() {
        "the data directory is empty, so this node would found a second cluster if it has lost its \
         disk. To rejoin, pass --join and a new --node-id. To found a cluster, pass --backup, or \
         start once without --advertise"
            .to_owned()
    } else if let Some(Location::Directory(path)) = &node.backup
        && dir.is_new()
        && !path.is_dir()
    {
        format!("the backup directory {} does not exist; mount or create it", path.display())
    } else if dir.is_new()
        && node.join.is_none()
        && node.backup.is_none()
        && !node.is_ephemeral
        && let Some(storage) = ephemeral::storage(&node.data_dir)
    {
        format!(
            "the data directory {} is on {}, so the next deploy would lose its keys and run them \
             again. Put it on a persistent volume, or pass --backup. For a trial, pass --ephemeral",
            node.data_dir.display(),
            storage.description()
        )
    } else {
        return Ok(None);
    };
    Ok(Some(reason))
}

fn process_file(
    node: &NodeOptions,
    dir: &DataDir,
    listen: SocketAddr,
    peer_listen: SocketAddr,
    has_secret: bool,
) -> Result<String, CliError> {
    let first = node.join.clone().or(node.advertise.clone()).unwrap_or(Address::from(peer_listen));
    let (first, region) = (string(first), string(&node.region));
    let upstream = match &node.upstreams[..] {
        [url] => string(url),
        urls => format!("[{}]", Vec::from_iter(urls.iter().map(string)).join(", ")),
    };
    let mut settings = BTreeMap::from([
        ("cluster.name", string("oncegate")),
        ("cluster.shards", SHARDS.to_string()),
        ("cluster.peers", format!("[{{ id = 1, addr = {first}, region = {region} }}]")),
        ("node.id", node.node_id.to_string()),
        ("node.data_dir", string(dir.path(NODE_DATA).display())),
        ("node.peer_listen", string(peer_listen)),
        ("api.listen", string(node.api_listen)),
        ("gateway.listen", string(listen)),
        ("gateway.region", region),
        ("gateway.upstream", upstream),
    ]);
    if has_secret {
        let source = string(format!("{FROM_VARIABLE}{SECRET}"));
        settings.extend([("cluster.secret_file", source.clone()), ("encryption.key_file", source)]);
    } else {
        dir.secret(LOCAL_SECRET)?;
        settings.insert("cluster.secret_file", string(dir.path(LOCAL_SECRET).display()));
    }
    if let Some(location) = &node.backup {
        settings.insert("backup.url", string(location));
    }
    let is_taken = |name: &str| {
        settings.contains_key(name) || name.starts_with("backup") || name == "cluster.policy"
    };
    if let Some((name, _)) = node.settings.iter().find(|(name, _)| is_taken(name)) {
        let message = format!("--set cannot change {name}; see `oncegate serve --help`");
        return Err(CliError::Message(message));
    }
    settings.extend(node.settings.iter().map(|(name, value)| (name.as_str(), value.clone())));
    let lines = settings.iter().map(|(name, value)| format!("{name} = {value}\n"));
    Ok(GENERATED.to_owned() + &lines.collect::<String>())
}

/// A TOML string in which no variable is expanded.
fn string(value: impl Display) -> String {
    serde_json::Value::from(value.to_string().replace("${", "$${")).to_string()
}

/// Logs what the node would not survive, and what its operator has to do.
fn describe(node: &NodeOptions, dir: &DataDir, is_encrypted: bool) {
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    let is_alone = node.join.is_none() && remembered_peers(&dir.path(NODE_DATA)).len() <= 1;
    match &node.backup {
        None if is_alone => tracing::warn!(
            "this node has no backup: a lost disk forgets its keys, and their retries execute \
             again; pass --backup"
        ),
        Some(Location::Directory(path)) if device(path) == device(&node.data_dir) => {
            tracing::warn!("the backup is on the same disk as the data; is its volume mounted?");
        }
        _ => {}
    }
    if !is_encrypted {
        tracing::warn!("responses are stored without encryption; {SET_SECRET}");
    }
    match node.join.as_ref().and(node.advertise.as_ref()) {
        _ if !dir.is_new() => {}
        Some(address) => tracing::info!(
            "to add this node, run on a member: oncegate cluster add-node --id {} --addr {address} \
             --region {}",
            node.node_id,
            node.region
        ),
        None => tracing::warn!(
            "the data directory is new and has no keys; if this is not the first start, check \
             that it is on a persistent volume"
        ),
    }
    tracing::info!(
        "admin commands take --data-dir; the token is in {}",
        dir.path(ADMIN_TOKEN).display()
    );
}
