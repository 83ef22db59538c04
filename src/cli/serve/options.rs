//! The options and variables that stand in for a process file.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use cluster::Address;

use crate::cli::listen::parse_socket_addr;
use crate::cli::setting::setting;
use crate::cli::{CliError, variable};
use crate::config::process::upstream::parse_upstream_url;
use crate::config::{API_PORT, is_loopback, parse_peer_address};
use crate::net::object_storage::Location;

/// The values are parsed later, because clap's errors would repeat a secret in a URL.
#[derive(Debug, Args)]
#[group(conflicts_with = "config")]
#[command(
    next_help_heading = "Without --config (each is also a variable, as in ONCEGATE_DATA_DIR)"
)]
pub(super) struct NodeArgs {
    /// URL of the API to protect. For replicas, repeat the option, or separate the URLs in
    /// ONCEGATE_UPSTREAM with commas
    #[arg(long, value_name = "URL")]
    upstream: Vec<String>,
    /// Directory for the keys, on a disk that outlives the process
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Back up continuously to an s3://, gs:// or az:// URL, or to an existing directory
    #[arg(long, value_name = "LOCATION")]
    backup: Option<String>,
    /// For a trial: start without --backup although the data directory will not outlast its
    /// container. Keys that are lost with it can execute again
    #[arg(long)]
    ephemeral: bool,
    /// Gateway address [default: every address of the host, on $PORT or else 8080]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Address of the admin API, the console and the claims API [default: 127.0.0.1:7201]
    #[arg(long, value_name = "ADDR", visible_alias = "api")]
    api_listen: Option<String>,
    /// Accept other nodes, which reach this one at this address; needs ONCEGATE_SECRET
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Wait to be added to the cluster whose first node advertises this address
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
    /// With --join, an ID from 2 that the cluster has never used
    #[arg(long, value_name = "NODE")]
    node_id: Option<String>,
    /// The node's region [default: main]
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Any other setting of a process file, such as gateway.answers_from=proxy. Repeat the option,
    /// or separate the settings in ONCEGATE_SET with semicolons
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

/// The valid options, with their variables and defaults.
pub(super) struct NodeOptions {
    pub(super) upstreams: Vec<String>,
    pub(super) data_dir: PathBuf,
    pub(super) backup: Option<Location>,
    pub(super) is_ephemeral: bool,
    pub(super) listen: SocketAddr,
    pub(super) has_default_listen: bool,
    pub(super) api_listen: SocketAddr,
    pub(super) advertise: Option<Address>,
    pub(super) join: Option<Address>,
    pub(super) node_id: u32,
    pub(super) region: String,
    /// Dotted names and TOML values.
    pub(super) settings: Vec<(String, String)>,
}

impl NodeArgs {
    pub(super) fn resolve(&self) -> Result<NodeOptions, CliError> {
        let text = |it: &str| Ok(it.to_owned());
        let listen = option("listen", &self.listen, parse_socket_addr)?;
        let has_default_listen = listen.is_none();
        let listen = listen.map_or_else(default_listen, Ok)?;
        let upstreams = self.upstreams(listen)?;
        let data_dir = option("data-dir", &self.data_dir, text)?;
        let Some(data_dir) = data_dir.filter(|_| !upstreams.is_empty()) else {
            let usage = "pass --upstream URL and --data-dir DIR, set ONCEGATE_UPSTREAM and \
                         ONCEGATE_DATA_DIR, or pass --config FILE";
            return Err(CliError::Usage(usage));
        };
        let advertise = option("advertise", &self.advertise, parse_peer_address)?;
        let join = option("join", &self.join, parse_peer_address)?;
        let id = |it: &str| it.parse::<u32>().map_err(|_| "must be a number".to_owned());
        let node_id = option("node-id", &self.node_id, id)?.unwrap_or(1);
        if (node_id > 1 || join.is_some()) && (node_id < 2 || join.is_none() || advertise.is_none())
        {
            return Err(CliError::Usage(
                "a further node needs --join, --advertise and a --node-id from 2",
            ));
        }
        let listed = |it: &str| it.split_terminator([';', '\n']).map(setting).collect();
        let mut settings: Vec<_> = option("set", &None, listed)?.unwrap_or_default();
        for given in &self.set {
            settings.extend(option("set", &Some(given.clone()), setting)?);
        }
        let api_listen = option("api-listen", &self.api_listen, parse_socket_addr)?;
        let is_ephemeral = self.ephemeral || switch("ephemeral")?;
        Ok(NodeOptions {
            upstreams,
            data_dir: data_dir.into(),
            backup: option("backup", &self.backup, backup)?,
            is_ephemeral,
            listen,
            has_default_listen,
            api_listen: api_listen.unwrap_or((Ipv4Addr::LOCALHOST, API_PORT).into()),
            advertise,
            join,
            node_id,
            region: option("region", &self.region, text)?.unwrap_or_else(|| "main".to_owned()),
            settings,
        })
    }

    fn upstreams(&self, listen: SocketAddr) -> Result<Vec<String>, CliError> {
        let parse = |list: &str| split_urls(list).map(|url| upstream(url, listen)).collect();
        if self.upstream.is_empty() {
            return Ok(option("upstream", &None, parse)?.unwrap_or_default());
        }
        let lists = self.upstream.iter().map(|list| option("upstream", &Some(list.clone()), parse));
        let lists: Vec<Option<Vec<String>>> = lists.collect::<Result<_, _>>()?;
        Ok(lists.into_iter().flatten().flatten().collect())
    }
}

/// Splits at the commas that a URL follows. A path may contain others.
fn split_urls(list: &str) -> impl Iterator<Item = &str> {
    let starts_url = |rest: &str| {
        ["http://", "https://"].iter().any(|scheme| rest.trim_start().starts_with(scheme))
    };
    let commas = list.match_indices(',').map(|(at, _)| at);
    let ends = commas.filter(move |at| starts_url(&list[at + 1..])).chain([list.len()]);
    ends.scan(0, |start, end| Some(list[std::mem::replace(start, end + 1)..end].trim()))
}

/// Parses the value of `--NAME`, or else that of its variable.
pub(super) fn option<T>(
    name: &str,
    given: &Option<String>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, CliError> {
    let variable_name = format!("ONCEGATE_{}", name.to_uppercase().replace('-', "_"));
    let (source, value) = match (given, variable(&variable_name)) {
        (Some(value), _) => (format!("--{name}"), value.into()),
        (None, Some(value)) => (variable_name, value),
        (None, None) => return Ok(None),
    };
    let parsed = match value.to_str().map(str::trim) {
        None => Err("must be UTF-8".to_owned()),
        Some("") => Err("is empty".to_owned()),
        // An environment file may keep them, and a quoted path would be another, empty directory.
        Some(text) if text.starts_with(['"', '\'']) => Err("must not include quotes".to_owned()),
        Some(text) => parse(text),
    };
    parsed.map(Some).map_err(|error| CliError::Message(format!("{source}: {error}")))
}

/// Whether the variable of the option `name` is `true`.
pub(super) fn switch(name: &str) -> Result<bool, CliError> {
    let parse = |text: &str| text.parse::<bool>().map_err(|_| "must be true or false".to_owned());
    Ok(option(name, &None, parse)?.unwrap_or(false))
}

fn default_listen() -> Result<SocketAddr, CliError> {
    let port = variable("PORT").map_or(Ok(8080), |it| it.to_string_lossy().trim().parse::<u16>());
    let port = port.map_err(|_| CliError::Message("PORT: must be a number up to 65535".into()))?;
    Ok((Ipv4Addr::UNSPECIFIED, port).into())
}

fn upstream(text: &str, listen: SocketAddr) -> Result<String, String> {
    let url = parse_upstream_url(text)?;
    let address = url.authority().and_then(|it| it.as_str().parse::<Address>().ok());
    let is_local = listen.ip().is_unspecified() && address.as_ref().is_some_and(is_loopback);
    if is_local && url.port_u16() == Some(listen.port()) {
        return Err("is this gateway itself; give your API and the gateway different ports".into());
    }
    Ok(text.to_owned())
}

fn backup(text: &str) -> Result<Location, String> {
    match Location::parse(Path::new(text))? {
        Location::Directory(path) => {
            std::path::absolute(path).map(Location::Directory).map_err(|error| error.to_string())
        }
        bucket => Ok(bucket),
    }
}
