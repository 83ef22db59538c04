//! Cluster topology: IDs, regions, addresses and configuration files of the initial nodes, spare
//! nodes and standalone gateways.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use tokio::net::TcpListener;

use crate::client::Endpoint;
use crate::dialer::Running;
use crate::proxy::Links;

/// The regions, to which processes are assigned round-robin.
pub const REGIONS: [&str; 3] = ["eu-west", "us-east", "ap-south"];

/// Number of nodes in a cluster with fixed membership.
pub const NODES: u8 = 3;

/// ID of the first standalone gateway.
pub const FIRST_GATEWAY: u8 = 100;

/// ID shared by CLI commands that connect over the peer protocol, one at a time.
pub const VISITOR: u8 = 120;

/// The number of processes of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Initial nodes.
    pub first: u8,
    /// Nodes that can be added later.
    pub spare: u8,
    /// Standalone gateways.
    pub gateways: u8,
}

impl Size {
    /// A node in each region.
    pub const SMALL: Self = Self { first: NODES, spare: 0, gateways: 0 };
    /// A production topology: five nodes, a gateway in each region, and spare nodes.
    pub const LARGE: Self = Self { first: 5, spare: 15, gateways: 3 };

    /// The IDs of the initial nodes and the gateways.
    pub fn begins_with(self) -> impl Iterator<Item = u8> {
        (1..=self.first).chain(FIRST_GATEWAY..FIRST_GATEWAY + self.gateways)
    }

    /// All IDs, including those of spare nodes.
    pub fn everybody(self) -> impl Iterator<Item = u8> {
        let gateways = FIRST_GATEWAY..FIRST_GATEWAY + self.gateways;
        let visitor = (self.gateways > 0).then_some(VISITOR);
        (1..=self.first + self.spare).chain(gateways).chain(visitor)
    }
}

/// Whether `id` is a standalone gateway.
pub fn is_gateway(id: u8) -> bool {
    id >= FIRST_GATEWAY
}

/// The region of a process.
pub fn region(id: u8) -> &'static str {
    REGIONS[usize::from(id.saturating_sub(1)) % REGIONS.len()]
}

/// The zone of a node. The nodes of a region take turns among its three zones.
pub(crate) fn zone(id: u8) -> String {
    let turn = usize::from(id.saturating_sub(1)) / REGIONS.len();
    format!("{}-{}", region(id), turn % 3 + 1)
}

/// Settings shared by all configuration files.
pub struct Common<'a> {
    /// The cluster's directory.
    pub folder: &'a Path,
    /// Number of nodes and gateways.
    pub size: Size,
    /// Number of shards.
    pub shards: u16,
    /// Address of the upstream.
    pub upstream: SocketAddr,
    /// Whether nodes run in network namespaces instead of behind proxies.
    pub namespaces: bool,
}

/// The addresses of all processes.
pub struct Addresses {
    /// Client addresses.
    pub endpoints: BTreeMap<u8, Endpoint>,
    /// Proxy addresses through which peers reach the spare nodes.
    pub doors: BTreeMap<u8, SocketAddr>,
}

impl Common<'_> {
    /// Writes all configuration files and starts the proxies.
    ///
    /// # Errors
    /// Fails if a file cannot be written or a port cannot be bound.
    pub async fn lay_out(&self, links: &Links, running: &Running) -> io::Result<Addresses> {
        let address = |id| if self.namespaces { Ok(in_namespace(id)) } else { reserve() };
        let addresses = self.size.everybody().map(|id| Ok((id, address(id)?)));
        let addresses = addresses.collect::<io::Result<BTreeMap<_, _>>>()?;
        let mut doors = BTreeMap::new();
        for (id, own) in &addresses {
            let links = (!self.namespaces).then_some(links);
            let peers = self.peers(*id, &addresses, links).await?;
            fs::write(self.folder.join(format!("{id}.toml")), self.file(*id, own, &peers))?;
            if let Some(links) = links.filter(|_| *id > self.size.first && !is_gateway(*id)) {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
                doors.insert(*id, listener.local_addr()?);
                tokio::spawn(links.clone().serve_all(listener, running.clone(), *id, own[0]));
            }
        }
        let endpoint =
            |(id, own): (&u8, &[SocketAddr; 3])| (*id, Endpoint { api: own[1], gateway: own[2] });
        Ok(Addresses { endpoints: addresses.iter().map(endpoint).collect(), doors })
    }

    fn file(&self, id: u8, [peer, api, gateway]: &[SocketAddr; 3], peers: &str) -> String {
        let Self { shards, upstream, .. } = self;
        let mut text = format!(
            "[cluster]\nname = \"faults\"\nshards = {shards}\n\
             secret_file = \"cluster.secret\"\npeers = [{peers}]\n\
             [api]\nlisten = \"{api}\"\n\
             [gateway]\nlisten = \"{gateway}\"\nupstream = \"http://{upstream}\"\n"
        );
        if is_gateway(id) {
            text += &format!("region = \"{}\"\n", region(id));
        } else {
            text +=
                &format!("[node]\nid = {id}\ndata_dir = \"data/{id}\"\npeer_listen = \"{peer}\"\n");
            // Several threads whatever the machine, so that every run can expose thread races.
            text += "engine_threads = 3\n[http]\nthreads = 2\n";
        }
        text
    }

    /// The `cluster.peers` list for `id`. With `links`, every other node is behind a proxy.
    async fn peers(
        &self,
        id: u8,
        addresses: &BTreeMap<u8, [SocketAddr; 3]>,
        links: Option<&Links>,
    ) -> io::Result<String> {
        let mut text = String::new();
        for (peer, [target, ..]) in addresses.range(..=self.size.first) {
            let mut address = *target;
            if let Some(links) = links.filter(|_| *peer != id) {
                // Avoid the node's own IP address, whose reserved ports are not bound yet.
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
                address = listener.local_addr()?;
                tokio::spawn(links.clone().serve(listener, id, *peer, *target));
            }
            let place = format!("region = \"{}\", zone = \"{}\"", region(*peer), zone(*peer));
            text += &format!("{{ id = {peer}, addr = \"{address}\", {place} }}, ");
        }
        Ok(text)
    }
}

/// Returns a node's configuration with its own peer address replaced by an unused one.
pub(crate) fn with_new_peer_address(config: &str) -> io::Result<String> {
    let old = config.lines().find_map(|line| line.strip_prefix("peer_listen = "));
    let old = old.ok_or_else(|| io::Error::other("node.peer_listen is not set"))?;
    let [new, ..] = reserve()?;
    Ok(config.replace(old, &format!("\"{new}\"")))
}

/// Picks three ports on a random loopback address, so that no outgoing connection takes one of them
/// while the node is down.
pub(crate) fn reserve() -> io::Result<[SocketAddr; 3]> {
    let [a, b, c] = rand::random::<[u8; 3]>();
    let ip = IpAddr::V4(Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254)));
    let port = || std::net::TcpListener::bind((ip, 0));
    let listeners = [port()?, port()?, port()?];
    let [peer, api, gateway] = &listeners;
    Ok([peer.local_addr()?, api.local_addr()?, gateway.local_addr()?])
}

/// The IP address that `netns.sh` gives to a node.
pub(crate) fn namespace_ip(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, node)
}

/// The addresses of a node in its network namespace.
fn in_namespace(node: u8) -> [SocketAddr; 3] {
    let ip = namespace_ip(node);
    [7100, 7200, 7300].map(|port| SocketAddr::from((ip, port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_large_cluster_has_nodes_and_a_gateway_in_every_region() {
        let regions = |ids: &[u8]| ids.iter().map(|id| region(*id)).collect::<Vec<_>>();
        let [eu, us, ap] = REGIONS;
        assert_eq!(regions(&[1, 2, 3, 4, 5]), [eu, us, ap, eu, us]);
        assert_eq!(regions(&[100, 101, 102]), [eu, us, ap]);
        assert_eq!(Size::LARGE.begins_with().count(), 8);
        assert_eq!(Size::SMALL.everybody().collect::<Vec<_>>(), [1, 2, 3]);
    }
}
