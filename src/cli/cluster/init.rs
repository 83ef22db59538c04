//! `oncegate cluster init`: writes the files of a new cluster.

mod balancer;
mod certificates;
mod unit;

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, RangedI64ValueParser};
use cluster::Address;
use cluster::placement::SLOTS;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::cli::{CliError, DEFAULT_POLICY, hash_key, print_warnings, read_text};
use crate::config::keyring::Keyring;
use crate::config::process::regions::two_regions_warning;
use crate::config::process::upstream::parse_upstream_url;
use crate::config::syntax::limits::{invalid_region, invalid_zone};
use crate::config::{API_PORT, ConfigError, Kind, Policy, is_loopback, parse_peer_address};
use crate::net::object_storage::Location;
use crate::policy::refuse_empty;

const UNIT: &str = include_str!("../../../deploy/systemd/oncegate.service");
const RETRY_UNIT: &str = include_str!("../../../deploy/systemd/oncegate-retry.service");
const SYSCTLS: &str = include_str!("../../../deploy/sysctl/90-oncegate.conf");
const MODULES: &str = include_str!("../../../deploy/sysctl/oncegate-bbr.conf");
const RENEWAL: &str = include_str!("../../../deploy/certificate.sh");
const INSTALLER: &str = include_str!("init/install.sh");

const HAPROXY_FILE: &str = "haproxy.cfg";

/// Relative paths and their contents.
type Files = Vec<(String, String)>;

/// The gateway port in generated process files.
const GATEWAY_PORT: u16 = 8080;

#[derive(Clone, Debug, Args)]
pub(super) struct InitArgs {
    /// The cluster's name
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Peer address (HOST:PORT) and region of an initial member, optionally followed by
    /// ",zone=ZONE"; pass one, three or five times
    #[arg(long = "node", value_name = "ADDR=REGION", value_parser = parse_member, required = true)]
    nodes: Vec<FirstMember>,
    /// Number of shards; `oncegate cluster reshard` changes it later [default: one per node]
    #[arg(long, value_parser = shard_count())]
    shards: Option<u16>,
    /// Run a gateway on every node in front of this API
    #[arg(long, value_name = "URL")]
    upstream: Option<String>,
    /// Write a folder for each host, with certificates, a systemd unit and install.sh, and with
    /// --upstream also haproxy.cfg. Implies --tls and --data-dir /var/lib/oncegate
    #[arg(long)]
    folders: bool,
    /// Start with this policy. An admin is added if it has none
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// Back up continuously to an s3://, gs:// or az:// URL, or to a directory that all nodes share
    #[arg(long, value_name = "LOCATION")]
    backup: Option<String>,
    /// Configure TLS on every listener, with ca.pem, node-N.pem and node-N.key, which you provide.
    /// The API then listens on all interfaces
    #[arg(long, default_value_if("folders", "true", "true"))]
    tls: bool,
    /// Has no effect: every new cluster gets encryption.key
    #[arg(long = "encrypt", hide = true)]
    _encrypt: bool,
    /// Parent of each node's data directory; absolute, or relative to the process file
    #[arg(long, value_name = "DIR", default_value = "data")]
    #[arg(default_value_if("folders", "true", "/var/lib/oncegate"))]
    data_dir: String,
    /// Output directory; existing files are never overwritten
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Debug)]
struct FirstMember {
    addr: Address,
    region: String,
    zone: Option<String>,
}

fn check(args: &InitArgs) -> Result<(), CliError> {
    if !matches!(args.nodes.len(), 1 | 3 | 5) {
        let rule = "pass --node one, three or five times: an even count adds no fault tolerance";
        return Err(CliError::Message(rule.to_owned()));
    }
    let mut taken = HashSet::new();
    for FirstMember { addr, .. } in &args.nodes {
        let listens = match addr.socket_or_unspecified().port() {
            API_PORT if args.tls || is_loopback(addr) || addr.host_name().is_some() => {
                Some("its API")
            }
            GATEWAY_PORT if args.upstream.is_some() => Some("its gateway"),
            _ => None,
        };
        if let Some(what) = listens {
            return Err(CliError::Message(format!("{addr}: the node needs this port for {what}")));
        }
        if !taken.insert(addr) {
            return Err(CliError::Message(format!("{addr}: two nodes have this address")));
        }
    }
    let wrong = |name: &str, error: &str| CliError::Message(format!("{name} {error}"));
    args.upstream
        .as_deref()
        .map(parse_upstream_url)
        .transpose()
        .map_err(|it| wrong("--upstream", it))?;
    backup(args).map_err(|it| wrong("--backup", &it))?;
    if args.folders && !writable(args).iter().all(|it| it.is_absolute()) {
        return Err(wrong("--folders", "needs absolute paths in --data-dir and --backup"));
    }
    Ok(())
}

fn backup(args: &InitArgs) -> Result<Option<Location>, String> {
    args.backup.as_ref().map(|it| Location::parse(it.as_ref())).transpose()
}

fn data_dir(args: &InitArgs, id: usize) -> PathBuf {
    Path::new(&args.data_dir).join(id.to_string())
}

/// The directories that a node writes to.
fn writable(args: &InitArgs) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::from(&args.data_dir)];
    if let Ok(Some(Location::Directory(path))) = backup(args) {
        paths.push(path);
    }
    paths
}

pub(super) fn run(args: &InitArgs) -> Result<(), CliError> {
    check(args)?;
    let key = hex::encode(rand::random::<[u8; 32]>()) + "\n";
    let (policy, token) = policy(args, &key)?;
    let mut files = vec![
        ("cluster.secret".to_owned(), hash_key::generate()),
        ("policy.toml".to_owned(), policy),
        ("encryption.key".to_owned(), key),
    ];
    if args.folders {
        files = folders(args, &files)?;
        files.extend(haproxy(args)?);
        files.extend(token.iter().map(|token| ("admin.token".to_owned(), format!("{token}\n"))));
    } else {
        files.extend(
            (1..=args.nodes.len()).map(|id| (format!("node-{id}.toml"), process(args, id))),
        );
        files.extend(schemas().filter(|(name, _)| !args.dir.join(name).exists()));
    }
    let paths = || files.iter().map(|(name, _)| args.dir.join(name));
    if let Some(taken) = paths().find(|path| path.exists()) {
        let message = format!("{} exists; choose another --dir", taken.display());
        return Err(CliError::Message(message));
    }
    files.iter().try_for_each(|(name, text)| write(&args.dir.join(name), text))?;
    report(args, &Vec::from_iter(paths().map(|path| path.display().to_string())), token);
    Ok(())
}

/// A load balancer for the gateways, unless the user already has one.
fn haproxy(args: &InitArgs) -> Result<Option<(String, String)>, CliError> {
    if args.upstream.is_none() || args.dir.join(HAPROXY_FILE).exists() {
        return Ok(None);
    }
    let host = |node: &FirstMember| Some(node.addr.to_string().rsplit_once(':')?.0.to_owned());
    let hosts = Vec::from_iter(args.nodes.iter().filter_map(host));
    let ca_file = path::absolute(args.dir.join("ca.pem")).map_err(|it| failed(&args.dir, &it))?;
    Ok(Some((HAPROXY_FILE.to_owned(), balancer::configuration(&hosts, &ca_file))))
}

/// Gives each host the `shared` files, and everything else that it needs.
fn folders(args: &InitArgs, shared: &Files) -> Result<Files, CliError> {
    let mut files = certificates::issue(args.nodes.iter().map(|node| &node.addr))
        .map_err(|error| CliError::Message(format!("cannot issue a certificate: {error}")))?;
    // A wheel or an npm package has no other way to bring the script.
    files.push(("certificate.sh".to_owned(), RENEWAL.to_owned()));
    for id in 1..=args.nodes.len() {
        let directories = unit::directories(&data_dir(args, id), &writable(args));
        let own = [
            ("oncegate.toml".to_owned(), process(args, id)),
            // This unit is complete by itself. The package's needs the drop-in.
            ("oncegate.service".to_owned(), format!("{UNIT}\n{directories}")),
            ("directories.conf".to_owned(), directories),
            ("oncegate-retry.service".to_owned(), RETRY_UNIT.to_owned()),
            ("90-oncegate.conf".to_owned(), SYSCTLS.to_owned()),
            ("oncegate-bbr.conf".to_owned(), MODULES.to_owned()),
            ("install.sh".to_owned(), INSTALLER.to_owned()),
        ];
        let all = own.into_iter().chain(shared.clone()).chain(schemas());
        files.extend(all.map(|(name, text)| (format!("node-{id}/{name}"), text)));
    }
    Ok(files)
}

fn report(args: &InitArgs, files: &[String], token: Option<String>) {
    if let Some(warning) = two_regions_warning(args.nodes.iter().map(|node| &*node.region)) {
        eprintln!("warning: {warning}");
    }
    if args.json {
        println!("{}", json!({ "files": files, "admin_token": token }));
        return;
    }
    if let Some(original) = &args.policy {
        let copy = if args.folders { "node-1/policy.toml" } else { "policy.toml" };
        let reason = if token.is_some() { ", which lacks the admin" } else { "" };
        println!(
            "from now on, edit and apply {}, and not {}{reason}",
            args.dir.join(copy).display(),
            original.display()
        );
    }
    if args.folders {
        let token = if token.is_some() { "admin.token, " } else { "" };
        println!(
            "wrote {token}ca.pem, ca.key and a folder for each node to {}\n\
             keep them safe: a restore needs encryption.key, which is in each folder\n\
             next: copy node-N to host N, and run node-N/install.sh there as root",
            args.dir.display()
        );
        if files.iter().any(|file| file.ends_with(HAPROXY_FILE)) {
            println!("{HAPROXY_FILE} configures a load balancer for the gateways");
        } else if args.upstream.is_some() {
            println!("{HAPROXY_FILE} exists and was kept; check that it lists these hosts");
        }
        return;
    }
    println!("wrote {}", files.join(", "));
    if let Some(token) = token {
        println!("token for admin \"ops\" (save it now, it is not stored): {token}");
    }
    let tls = if args.tls { "node-N.pem, node-N.key, ca.pem, " } else { "" };
    println!(
        "keep a copy of encryption.key: a restore needs it\n\
         next: copy node-N.toml, {tls}encryption.key, cluster.secret and policy.toml to node N \
         and run\n  \
         oncegate serve --config node-N.toml --policy policy.toml\n\
         the cluster forms once all nodes are running; then add tenants to policy.toml and run\n  \
         ONCEGATE_TOKEN=... oncegate policy apply policy.toml"
    );
}

/// The schemas that the generated files refer to.
fn schemas() -> impl Iterator<Item = (String, String)> {
    let file = |kind: Kind| (kind.schema_file().to_owned(), format!("{:#}\n", kind.schema()));
    [Kind::Policy, Kind::Process].into_iter().map(file)
}

const ANSWERS_FROM: &str = "# Set this if a sidecar, mesh or load balancer is between the gateway \
                            and your API.\n# answers_from = \"proxy\"\n";

/// Generates the process file of an initial member.
fn process(args: &InitArgs, id: usize) -> String {
    let InitArgs { name, shards, nodes, .. } = args;
    let shards = shards.map_or(nodes.len(), usize::from);
    let peer = |(member, id): (&FirstMember, usize)| {
        let FirstMember { addr, region, zone } = member;
        // A JSON string is also a TOML string.
        let zone = zone.as_ref().map(|zone| format!(", zone = {}", json!(zone)));
        let (region, zone) = (json!(region), zone.unwrap_or_default());
        format!("    {{ id = {id}, addr = \"{addr}\", region = {region}{zone} }},\n")
    };
    let peers: String = nodes.iter().zip(1..).map(peer).collect();
    let own = &nodes[id - 1].addr;
    let data_dir = data_dir(args, id);
    // Many hosts resolve their own name to a loopback address, which peers could not reach.
    let listen = match own.host_name() {
        Some(_) if !is_loopback(own) => format!("[::]:{}", own.socket_or_unspecified().port()),
        _ => own.to_string(),
    };
    let mut text = format!(
        "[cluster]\nname = {name:?}\nshards = {shards}\nsecret_file = \"cluster.secret\"\n\
         peers = [\n{peers}]\n\n\
         [node]\nid = {id}\ndata_dir = {data_dir:?}\npeer_listen = \"{listen}\"\n"
    );
    let mut tls = String::new();
    if args.tls {
        let cert = format!("cert_file = \"node-{id}.pem\"");
        let key = format!("key_file = \"node-{id}.key\"");
        tls = format!("tls = {{ {cert}, {key} }}\n");
        text += &format!("\n[peer_tls]\n{cert}\n{key}\nca_file = \"ca.pem\"\n");
        text += &format!("\n[api]\nlisten = \"[::]:{API_PORT}\"\n{tls}");
    }
    text += "\n[encryption]\nkey_file = \"encryption.key\"\n";
    if let Some(location) = &args.backup {
        text += &format!("\n[backup]\nurl = {}\n", json!(location));
    }
    if let Some(upstream) = &args.upstream {
        text += &format!("\n[gateway]\nlisten = \"[::]:{GATEWAY_PORT}\"\n");
        text += &format!("upstream = {upstream:?}\n{ANSWERS_FROM}{tls}");
    }
    Kind::Process.schema_directive() + &text
}

/// The first policy, and the token of the admin that was added to it, if any.
fn policy(args: &InitArgs, key: &str) -> Result<(String, Option<String>), CliError> {
    let mut text = match &args.policy {
        Some(file) => {
            let text = read_text(file)?;
            refuse_empty(file, &text).map_err(ConfigError::from)?;
            print_warnings(&Policy::parse(file, &text)?.1);
            text + "\n"
        }
        None if args.folders => Kind::Policy.schema_directive() + DEFAULT_POLICY + "\n",
        None => Kind::Policy.schema_directive(),
    };
    let tables: toml::Table = text.parse().unwrap_or_default();
    if args.folders && !tables.contains_key("encryption") {
        let id = Keyring::parse(key).map_err(CliError::Message)?.primary().id;
        text += &format!("[encryption]\nrequired_key = \"{id}\"\n\n");
    }
    let token = (!tables.contains_key("admin")).then(hash_key::generate);
    if let Some(digest) = token.as_ref().map(|token| hex::encode(Sha256::digest(token))) {
        text += &format!("[[admin]]\nname = \"ops\"\ntoken_sha256 = \"{digest}\"\n");
        text += "role = \"operator\"\n";
    }
    Ok((text, token))
}

/// Writes a new file, readable by its owner only.
fn write(path: &Path, text: &str) -> Result<(), CliError> {
    let mode = if path.extension().is_some_and(|it| it == "sh") { 0o700 } else { 0o600 };
    let create = || {
        path.parent().map(fs::create_dir_all).transpose()?;
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(path)?
            .write_all(text.as_bytes())
    };
    create().map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &io::Error) -> CliError {
    CliError::Message(format!("{}: {error}", path.display()))
}

pub(super) fn shard_count() -> RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=i64::from(SLOTS))
}

fn parse_member(text: &str) -> Result<FirstMember, String> {
    let rule = "must be ADDR=REGION, for example 10.0.0.1:7101=eu-west";
    let (addr, region) = text.split_once('=').ok_or(rule)?;
    let addr = parse_peer_address(addr).map_err(|wrong| format!("{addr} {wrong}"))?;
    let (region, zone) = match region.split_once(",zone=") {
        Some((region, zone)) => (region, Some(zone)),
        None => (region, None),
    };
    if region.is_empty() {
        return Err(rule.to_owned());
    }
    if let Some(rule) = invalid_region(region) {
        return Err(format!("the region {rule}"));
    }
    if let Some(rule) = zone.and_then(invalid_zone) {
        return Err(format!("the zone {rule}"));
    }
    Ok(FirstMember { addr, region: region.to_owned(), zone: zone.map(str::to_owned) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Process;

    #[test]
    fn the_files_of_a_new_cluster_are_sound_and_no_file_is_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let member = |place: &str, port| parse_member(&format!("10.0.0.1:{port}={place}")).unwrap();
        let args = InitArgs {
            name: "payments".to_owned(),
            nodes: vec![member("eu,zone=eu-1a", 7101), member("us", 7102), member("ap", 7103)],
            shards: None,
            folders: false,
            policy: None,
            backup: None,
            upstream: Some("http://127.0.0.1:9999".to_owned()),
            tls: false,
            _encrypt: false,
            data_dir: "data".to_owned(),
            dir: folder.path().to_owned(),
            json: true,
        };
        assert!(run(&args).is_ok());
        for id in 1..=3 {
            let file = folder.path().join(format!("node-{id}.toml"));
            let (process, warnings) = Process::load(&file).unwrap();
            assert_eq!(process.cluster.peers[0].region, "eu");
            assert_eq!(Vec::from_iter(process.cluster.zones.values()), ["eu-1a"]);
            assert!(warnings.is_empty(), "{warnings:?}");
            assert!(process.runtime.encrypts());
            assert_eq!((process.cluster.shards, process.cluster.peers.len()), (3, 3));
            assert_eq!(process.node.unwrap().id.0, id);
        }
        let text = fs::read_to_string(folder.path().join("node-1.toml")).unwrap();
        assert!(text.contains("\n# answers_from = "), "{text}");
        assert!(Policy::load(&folder.path().join("policy.toml")).is_ok());
        assert!(run(&args).is_err());
        assert!(parse_member("10.0.0.1:7101=eu,zone=").is_err());

        // Invalid configurations are not written.
        let unused = folder.path().join("unused");
        for ports in [[7101, 7102, 7201], [7101, 8080, 7102], [7101, 7102, 7101]] {
            let nodes = ports.map(|port| FirstMember {
                addr: format!("127.0.0.1:{port}").parse().unwrap(),
                region: "eu".to_owned(),
                zone: None,
            });
            let nodes = nodes.to_vec();
            let args = InitArgs { nodes, dir: unused.clone(), ..args.clone() };
            assert!(run(&args).is_err() && !unused.exists(), "{ports:?}");
        }
    }
}
